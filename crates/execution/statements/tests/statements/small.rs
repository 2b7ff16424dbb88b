//! The row executor gives the analytical engine's results, and reads only the rows that it needs.

use breccia_postgres_dialect::local::{self, Executed};
use breccia_postgres_dialect::write::Host;
use breccia_postgres_dialect::{QuerySyntax, analyze};

use crate::cluster::{Client, node, show};

/// Each table has more rows than the row executor's budget, except `countries`.
const TABLES: &str = "
    create table countries (code text primary key, name text);
    create table products (id int primary key, title text, sku text unique, country text, parent int);
    create table offers (product int, seller int, price numeric(8, 2), primary key (product, seller));
    create index on offers (seller, price);
    insert into countries values ('at', 'Austria'), ('nz', 'New Zealand'), ('pe', null);
    insert into products select n, 'p' || n, 's' || n, (array['at', 'nz'])[n % 3], nullif(n / 4, 0)
        from generate_series(1, 4500) n;
    insert into offers select p, (p + s * 7) % 300, nullif((p * s) % 97, 0)
        from generate_series(1, 1500) p, generate_series(1, 3) s;
    insert into offers select 4000, s, s from generate_series(1000, 5999) s";

async fn shop() -> Client {
    let client = Client::new(&node().await);
    for statement in TABLES.split(';') {
        client.run(statement.trim()).await.unwrap();
    }
    client
}

async fn execute(client: &Client, sql: &str) -> Option<(String, Executed)> {
    let host = client.host().await;
    let analyzed = analyze(&QuerySyntax::parse(sql).unwrap(), &[], &host.scope()).unwrap();
    let mut reader =
        client.statements.reader(&analyzed.tables, client.request(&host, sql)).unwrap();
    let executed = local::execute(&analyzed, &client.parameters, &host, &mut *reader).await;
    executed.unwrap().map(|it| (show(&it.rows, &analyzed.query.outputs).join("; "), it))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selective_queries_need_few_rows_and_rounds_and_large_ones_retreat() {
    let client = shop().await;
    let mut analytical = client.clone();
    analytical.options.is_analytical = true;
    let mut failures = Vec::new();
    for line in include_str!("small.txt").lines().filter(|it| !it.starts_with('#')) {
        let (expected, sql) = line.split_once(" | ").unwrap();
        let Some((rows, executed)) = execute(&client, sql).await else {
            failures.extend((expected != "large").then(|| format!("large | {sql}")));
            continue;
        };
        let answers = executed.reads.iter().flat_map(|read| read.found.iter().flatten());
        let received: usize = answers.map(|found| found.rows.len()).sum();
        let actual = format!("{received} {}", executed.rounds);
        if actual != expected || rows != analytical.answer(sql).await {
            failures.push(format!("{actual} | {sql}\n  {rows}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    let volatile = "select title, random() < 2 from offers join products on id = product \
        where product = 5 and seller = 12";
    assert_eq!(execute(&client, volatile).await.unwrap().0, "p5|t");
    for (sql, expected) in [
        ("select 1 / 0 from products where id = 0", "error 22012"),
        ("select case when false then 1 / 0 else id end from products where id = 1", "1"),
        (
            "select 1 from products where id = (select seller from offers where product = 1)",
            "error 21000",
        ),
        (
            "select 6 / (select count(*) from offers where product = id) from products where id = 1",
            "2",
        ),
        ("select count(*) from products", "4500"),
    ] {
        assert_eq!(client.answer(sql).await, expected, "{sql}");
    }
}
