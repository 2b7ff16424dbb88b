//! The syntax that Breccia adds gives the results of equivalent plain SQL, on both executors.

use breccia_postgres_dialect::write::Host;
use breccia_postgres_dialect::{QuerySyntax, analyze, local};

use crate::cluster::{Client, node, show};

/// No symbol has two quotes with the same time, so each trade has one nearest quote.
const TABLES: &str = r#"
    create table trades (id int primary key, symbol text, t int, size text);
    create table quotes (id int primary key, symbol varchar(3), t bigint, price numeric(6, 2), doc jsonb, day date);
    insert into trades select n, (array['a', 'b', 'c'])[n % 4], nullif(n * 7 % 23, 5),
        (array['42', 'XL', '2.5', '99999999999'])[n % 5] from generate_series(1, 30) n;
    insert into quotes select n, (array['a', 'b'])[n % 3], nullif(n * 5 % 19, 10), nullif(n % 7, 3) * 1.25,
        (array['1', '"x"', '[2]'])[n % 4]::jsonb, date '2026-01-01' + n from generate_series(1, 18) n"#;

async fn market() -> Client {
    let client = Client::new(&node().await);
    for statement in TABLES.split(';') {
        client.run(statement.trim()).await.unwrap();
    }
    client
}

async fn on_row_executor(client: &Client, sql: &str) -> Result<String, String> {
    let host = client.host().await;
    let analyzed = QuerySyntax::parse(sql).and_then(|it| analyze(&it, &[], &host.scope()));
    let analyzed = analyzed.map_err(|error| error.to_string())?;
    let mut reader =
        client.statements.reader(&analyzed.tables, client.request(&host, sql)).unwrap();
    let executed = local::execute(&analyzed, &client.parameters, &host, &mut *reader).await;
    let executed = executed.map_err(|error| error.to_string())?.ok_or("it retreats")?;
    Ok(show(&executed.rows, &analyzed.query.outputs).join("; "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additions_give_the_results_of_plain_queries() {
    let client = market().await;
    let mut analytical = client.clone();
    analytical.options.is_analytical = true;
    let mut failures = Vec::new();
    for case in include_str!("extensions.txt").trim_end().split("\n\n").skip(1) {
        let (sql, plain) = case.split_once('\n').unwrap();
        let expected = client.run(plain).await.map_err(|error| error.to_string());
        let by_rows = on_row_executor(&client, sql).await;
        let by_batches = analytical.run(sql).await.map_err(|error| error.to_string());
        let has_rows = expected.as_ref().is_ok_and(|rows| !rows.is_empty());
        if !has_rows || by_rows != expected || by_batches != expected {
            failures.push(format!("{case}\n{expected:?}\n{by_rows:?}\n{by_batches:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_plans_have_the_additions_too() {
    let client = market().await;
    let mut failures = Vec::new();
    for (sql, expected) in [
        (
            "create table u (id int primary key, x double default try_cast('x' as int), y int)",
            "CREATE TABLE",
        ),
        (
            "insert into u (id) select id from trades qualify rank() over (order by id) <= 2",
            "INSERT 0 2",
        ),
        (
            "update u set y = q.id from trades asof join quotes q match_condition (trades.t > q.t) \
             using (symbol) where u.id = trades.id and u.id = 1 returning u.* exclude (x)",
            "1|1; UPDATE 1",
        ),
        (
            "update u set x = try_cast(id || '.5' as double) where id = 2 returning * exclude y",
            "2|2.5; UPDATE 1",
        ),
        ("select id from u qualify true for update", "error 0A000"),
    ] {
        let found = client.run(sql).await;
        let shown = found.clone().unwrap_or_else(|error| format!("error {}", error.state()));
        failures.extend((shown != expected).then(|| format!("{sql}\n{found:?}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    let plan = client.explain("select from trades where try_cast(size as numeric(3)) > 1").await;
    assert!(plan.contains("TRY_CAST(size AS numeric(3,0))"), "{plan}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_asof_join_of_large_tables_compares_no_pairs() {
    let client = Client::new(&node().await);
    client.run("create table ticks (n int primary key)").await.unwrap();
    client.run("insert into ticks select generate_series(1, 6000)").await.unwrap();
    let sql = "select count(*), count(b.n), sum(b.n) \
        from ticks a asof join ticks b match_condition (a.n > 3 * b.n)";
    let sum: i32 = (1..=6000).map(|n| (n - 1) / 3).sum();
    assert_eq!(client.run(sql).await, Ok(format!("6000|5997|{sum}")));
    let plan = client.explain(sql).await;
    assert!(!plan.contains("Join") && !plan.contains("Nested Loop"), "{plan}");
}
