//! The order of joins over typed tables, and their lookups, in the analytical engine.

use breccia_postgres_dialect::explain::Options;
use breccia_postgres_dialect::write::Isolation;

use crate::cluster::{Client, node};

async fn shop() -> Client {
    let mut client = Client::new(&node().await);
    for sql in [
        "create table customers (id int primary key, name text)",
        "create table orders (id int primary key, customer int, code text unique)",
        "create table items (sale int, line int, total int, primary key (sale, line))",
        "insert into customers select i, 'n' || i from generate_series(1, 1000) i",
        "insert into orders select i, i % 1000 + 1, 'c' || i from generate_series(1, 2000) i",
        "insert into items select i / 3 + 1, i % 3, i from generate_series(0, 5999) i",
    ] {
        client.run(sql).await.unwrap();
    }
    client.options.is_analytical = true;
    client
}

/// The tables in the order of the plan, each with the rows that it has read.
async fn reads(client: &Client, sql: &str) -> String {
    let plan = client.explain_with(sql, Options { analyzes: true, ..Options::default() }).await;
    let scans = plan.lines().filter_map(|line| {
        let table = line.split_once(" on ")?.1.split(' ').next()?;
        Some(format!("{table} {}", line.split_once("read=")?.1.split([' ', ')', ',']).next()?))
    });
    Vec::from_iter(scans).join(", ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_write_a_join_reads_the_same_rows() {
    let client = shop().await;
    let both = "o.customer = c.id and i.sale = o.id";
    for from in [
        format!("customers c, orders o, items i where {both} and"),
        format!("items i, customers c, orders o where {both} and"),
        format!("items i cross join customers c join orders o on {both} where"),
        "customers c join (items i join orders o on i.sale = o.id) on o.customer = c.id where"
            .into(),
        "(select sale, total, customer as buyer from items, orders where sale = id) i
         join customers c on buyer = c.id where"
            .into(),
    ] {
        let sql = format!("select count(*), sum(total) from {from} upper(c.name) = 'N8'");
        assert_eq!(client.answer(&sql).await, "6|9114", "{sql}");
        assert_eq!(reads(&client, &sql).await, "customers 1000, orders 2000, items 6", "{sql}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_looks_up_keys_prefixes_and_unique_values() {
    let client = shop().await;
    client.run("create table few (id bigint, line int, code text)").await.unwrap();
    client.run("insert into few values (5, 1, 'c9'), (-5, 0, null), (5e9, 1, 'x')").await.unwrap();
    for (join, result, expected) in [
        ("orders t on t.id = few.id", "1", "orders 1"),
        ("orders t on t.code = few.code", "1", "orders 1"),
        ("items t on t.sale = few.id", "3", "items 3"),
        ("items t on t.sale = few.id and t.line = few.line", "1", "items 2"),
        ("items t on t.line = few.line", "6000", "items 6000"),
        ("(select sale from items group by 1) t on t.sale = few.id", "1", "items 3"),
    ] {
        let sql = format!("select count(*) from few join {join}");
        assert_eq!(client.answer(&sql).await, result, "{sql}");
        assert_eq!(reads(&client, &sql).await, format!("few 3, {expected}"), "{sql}");
    }

    let block = client.begin(Isolation::ReadCommitted);
    block.run("insert into items values (5, 7, 100), (6, 7, 1000)").await.unwrap();
    block.run("delete from items where sale = 5 and line = 0").await.unwrap();
    let sql = "select sum(total) from few join items on sale = few.id";
    assert_eq!(block.answer(sql).await, "127");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_below_an_outer_join_takes_no_partner_from_another_row() {
    let client = shop().await;
    client
        .run("create table few as select 9 * i as id from generate_series(1, 100) i")
        .await
        .unwrap();
    let sql = "select sum(share) from few join (
                   select o.customer, 2 / count(c.id) as share
                   from orders o left join customers c on c.id = o.customer group by 1
               ) shares on shares.customer = few.id";
    assert_eq!(client.answer(sql).await, "100");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn analyze_renews_the_statistics_of_a_table_whose_size_is_unchanged() {
    let client = shop().await;
    let sql = "select count(*) from customers c, orders o, items i
               where o.customer = c.id and i.sale = o.id and c.name = 'n8' and i.total >= 0";
    let first = async || reads(&client, sql).await.split(' ').next().unwrap().to_owned();
    assert_eq!(first().await, "customers");
    client.run("update customers set name = 'n8'").await.unwrap();
    client.run("update items set total = -1 where total <> 7").await.unwrap();
    assert_eq!(client.answer("analyze orders").await, "ANALYZE");
    assert_eq!(first().await, "customers");
    assert_eq!(client.answer("analyze customers, items").await, "ANALYZE");
    assert_eq!(first().await, "items");
}
