//! The plans of queries in both executors, and of writes.

use breccia_postgres_dialect::explain::{Format, Options};
use serde_json::Value as Json;

use crate::cluster::{Client, node};

const JOIN: &str = "select c.name, sum(o.total) from customers c join orders o on o.customer = c.id
                    where c.id = 2 and o.total % 2 = 0 group by c.name order by 2 desc limit 3";

async fn shop() -> Client {
    let client = Client::new(&node().await);
    for sql in [
        "create table customers (id int primary key, name text, mail text unique)",
        "create table orders (customer int, id int, total int, primary key (customer, id))",
        "insert into customers select i, 'n' || i, 'm' || i from generate_series(1, 5) i",
        "insert into orders select i % 5 + 1, i, i from generate_series(1, 40) i",
    ] {
        client.run(sql).await.unwrap();
    }
    client
}

fn analytical(client: &Client) -> Client {
    let mut client = client.clone();
    client.options.is_analytical = true;
    client
}

async fn measured(client: &Client, sql: &str) -> Json {
    let options = Options { analyzes: true, format: Format::Json, ..Options::default() };
    serde_json::from_str::<Json>(&client.explain_with(sql, options).await).unwrap()[0].take()
}

/// Finds the scan with this alias.
fn scan<'a>(node: &'a Json, alias: &str) -> Option<&'a Json> {
    if node["Alias"] == alias && node["Node Type"] != "ModifyTable" {
        return Some(node);
    }
    node["Plans"].as_array()?.iter().find_map(|child| scan(child, alias))
}

#[tokio::test]
async fn both_executors_show_the_names_and_the_access_paths_of_a_join() {
    let client = shop().await;
    for (client, executor) in [(analytical(&client), "analytical"), (client, "rows")] {
        let plan = client.explain(JOIN).await;
        for expected in [
            "Limit\n  Count: 3\n  ->  Sort\n",
            "Sort Key: sum(o.total) DESC",
            "Group Key: c.name",
            "Index Scan using customers_pkey on customers c  (rows=1 shards=1)",
            "on orders o",
            "((o.total % 2) = 0)",
            &format!("Executor: {executor}"),
        ] {
            assert!(plan.contains(expected), "{expected}\n{plan}");
        }
    }
}

#[tokio::test]
async fn both_executors_report_the_rows_and_shards_of_each_reference_to_a_table() {
    let client = shop().await;
    let sql = "select a.total, b.total from orders a, orders b
               where a.customer = 1 and b.customer = 2 and b.id = 6";
    for (client, executor) in [(analytical(&client), "analytical"), (client, "rows")] {
        let output = measured(&client, sql).await;
        assert_eq!(output["Executor"], executor);
        for (alias, rows) in [("a", 8), ("b", 1)] {
            let scan = scan(&output["Plan"], alias).unwrap();
            assert_eq!(scan["Relation Name"], "orders", "{output:#}");
            assert_eq!(scan["Index Name"], "orders_pkey", "{output:#}");
            for (field, expected) in
                [("Actual Rows", rows), ("Rows Read", rows), ("Actual Loops", 1), ("Shards", 1)]
            {
                assert_eq!(scan[field], expected, "{field}: {output:#}");
            }
        }
    }
}

#[tokio::test]
async fn a_lookup_join_counts_a_loop_for_each_outer_row() {
    let client = shop().await;
    let sql = "select c.name from orders o left join customers c on c.id = o.id / 10 + 1
               where o.customer = 1 and o.id < 30";
    let output = measured(&client, sql).await;
    assert_eq!(output["Plan"]["Join Type"], "Left", "{output:#}");
    assert_eq!(output["Plan"]["Actual Rows"], 5, "{output:#}");
    let inner = scan(&output["Plan"], "c").unwrap();
    assert_eq!(inner["Index Cond"], "(c.id = ((o.id / 10) + 1))", "{output:#}");
    assert_eq!([&inner["Actual Loops"], &inner["Rows Read"]], [5, 3], "{output:#}");
}

#[tokio::test]
async fn a_list_of_keys_expects_a_shard_for_each() {
    let plan = shop().await.explain("select name from customers where id in (1, 2)").await;
    assert!(plan.contains("(shards=2)"), "{plan}");
}

#[tokio::test]
async fn no_plan_has_a_generated_name() {
    let client = shop().await;
    for sql in [
        JOIN,
        "select id, (select max(total) from orders o where o.customer = c.id) from customers c",
        "select (select id from orders o where o.total < c.id order by 1 limit 1) from customers c",
        "select id from customers where id > (select avg(total) from orders) or mail = 'm1'",
        "select id from customers where id not in (select total from orders where id < 3)",
        "select id from customers c where exists (select from orders where customer > c.id)",
        "select id from customers where id > all (select total from orders)",
        "select rank() over (partition by customer order by total), sum(total) over () from orders",
        "select distinct on (customer) id from orders order by customer, total desc",
        "select customer, count(distinct total), string_agg(id::text, ',' order by id) from orders
         group by rollup (customer) having count(*) filter (where id > 3) > 1",
        "select id from customers intersect all select id from orders order by 1 offset 1",
        "with top as (select id from orders order by total limit 2) select * from top a, top b",
        "with recursive r as (select id from customers where id = 1 union all
         select c.id from r join customers c on c.id = r.id + 1) select * from r",
        "select name, n from customers, generate_series(1, id) n where n > 1",
        "select * from customers c full join (values (1), (9)) v (n) on n = id where random() < 2",
        "select relname from pg_class where oid = 1259",
    ] {
        for client in [&client, &analytical(&client)] {
            for analyzes in [false, true] {
                let plan =
                    client.explain_with(sql, Options { analyzes, ..Options::default() }).await;
                for generated in ["_c1", "_c2", "_c3", "__", "@", "pg_program", "?column?", "…"] {
                    assert!(!plan.contains(generated), "{generated} in {sql}\n{plan}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_write_shows_its_method_and_its_search_and_runs_only_with_analyze() {
    let client = shop().await;
    let by_key = client.explain("update customers set name = 'x' where id = 1").await;
    let expected = "Update on customers  (shards=1)
  Method: one command, which the key's shard evaluates
Executor: rows";
    assert_eq!(by_key, expected);

    let sql = "delete from orders o where customer = 1";
    assert!(client.explain(sql).await.contains("->  Index Scan using orders_pkey on orders o"));
    assert_eq!(client.answer("select count(*) from orders").await, "40");
    let output = measured(&client, sql).await;
    assert_eq!(output["Plan"]["Operation"], "Delete");
    assert_eq!(output["Plan"]["Actual Rows"], 8);
    assert_eq!(scan(&output["Plan"], "o").unwrap()["Rows Read"], 8);
    assert!(output["Execution Time"].is_f64());
    assert_eq!(client.answer("select count(*) from orders").await, "32");
}
