//! Queries that exceed their memory, their disk space, or the default deadline.

use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_sql::{Asked, Limits};
use breccia_testkit::waiting::wait_until;
use serde_json::json;

use crate::support::{
    Engine, disk_config, loaded, on_disk, rows, run_with, scratch_files, sql, sql_with, text,
};

const LIMITS: Limits = Limits { memory_bytes: 4 << 20, queries_at_once: 4 };
const NUMBERS: &str =
    "with numbers as not materialized (select generate_series(0::bigint, 299999) as value)";
const SORT: &str = "select sum(rank * (value % 7)) from (select value, row_number() over \
                    (order by value * 7919 % 300007) as rank from numbers)";
const GROUPS: &str = "select count(*), sum(total) from (select value % 150000 as g, \
                      sum(value * 0.5::float8) as total from numbers group by g)";
const JOIN: &str = "select count(*) from numbers a join numbers b on a.value = b.value * 2";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sorts_groups_and_joins_spill_within_the_disk_budget_and_fail_clearly_beyond_it() {
    let data = tempfile::tempdir().unwrap();
    for query_disk_bytes in [1 << 30, 256 << 10] {
        let config = NodeConfig { query_disk_bytes, ..disk_config(data.path(), 1) };
        let node = Node::open(config).await.unwrap();
        let (short, ample) = (sql_with(&node, LIMITS), sql(&node));
        for query in [SORT, GROUPS, JOIN] {
            let query = &format!("{NUMBERS} {query}");
            let (found, expected) = tokio::join!(text(&short, query), text(&ample, query));
            let expected = expected.expect("another query is not harmed");
            match found {
                Ok(found) => assert!(found == expected && query_disk_bytes == 1 << 30, "{query}"),
                Err(error) => {
                    let is_clear = error.to_string().contains("more --query-disk");
                    assert!(is_clear && query_disk_bytes == 256 << 10, "{query}: {error}");
                }
            }
        }
        wait_until("the files are removed", async || scratch_files(data.path()).is_empty()).await;
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_window_over_two_joined_rows_does_not_reserve_a_full_batch() {
    let (node, _data) = on_disk(1).await;
    loaded(&node, "t", "n:integer", (0..2).map(|n| json!({ "n": n }))).await;
    // A full batch of these columns fits in memory, but leaves no room for the sort.
    let columns: Vec<_> = (0..62).map(|at| format!("n + {at} as c{at}")).collect();
    let query = format!(
        "select a.*, count(*) over (partition by c1 / 1000) \
         from (select {}, _key from t) a join t b on a._key = b._key",
        columns.join(", ")
    );
    assert_eq!(rows(&sql_with(&node, LIMITS), &query).await.len(), 2);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aggregation_with_too_many_groups_for_one_response_is_read_in_pages() {
    let (node, _data) = on_disk(2).await;
    let row = |n: usize| json!({ "name": format!("{:04}", n % 5_000).repeat(1_000), "n": n });
    loaded(&node, "t", "name:text n:integer", (0..6_000).map(row)).await;
    let query = "select count(*), sum(rows), max(rows), sum(total) \
                 from (select count(*) as rows, sum(n) as total from t group by name)";
    assert_eq!(text(&sql(&node), query).await.as_deref(), Ok("5000,6000,2,17997000"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_groups_of_all_shards_are_merged_in_files_if_they_do_not_fit_in_memory() {
    let (node, data) = on_disk(2).await;
    let name =
        |n: usize| (!n.is_multiple_of(1_000)).then(|| format!("{:05}", n % 50_000).repeat(100));
    let row = |n: usize| json!({ "name": name(n), "n": n });
    loaded(&node, "t", "name:text n:integer", (0..60_000).map(row)).await;
    let query = "select count(*), count(name), sum(rows), max(rows), sum(total) \
                 from (select name, count(*) as rows, sum(n) as total from t group by name)";
    let short = sql_with(&node, Limits { memory_bytes: 16 << 20, ..LIMITS });
    for sql in [&sql(&node), &short] {
        assert_eq!(text(sql, query).await.as_deref(), Ok("49951,49950,60000,60,1799970000"));
    }
    let plan = text(&short, &format!("explain analyze {query}")).await;
    assert!(plan.as_ref().is_ok_and(|plan| plan.contains("Spilled Bytes")), "{plan:?}");
    let plan = text(&sql(&node), &format!("explain analyze {query}")).await;
    assert!(plan.as_ref().is_ok_and(|plan| !plan.contains("Spilled Bytes")), "{plan:?}");
    wait_until("the files are removed", async || scratch_files(data.path()).is_empty()).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_without_a_deadline_runs_for_as_long_as_it_makes_progress() {
    let (node, _data) = on_disk(1).await;
    loaded(&node, "t", "n:integer", (0..60).map(|n| json!({ "n": n, "pad": "x".repeat(1 << 20) })))
        .await;
    // A segment has two of these rows, and this takes a few milliseconds for each.
    let slow =
        |rounds: u32| format!("length(translate(repeat('a', {rounds} + n::int), 'ab', 'cd'))");
    let within = Duration::from_secs(2);
    let run = async |sql: &Engine, query: &str| {
        run_with(sql, query, Asked { within, ..Asked::default() }).await.map(|it| it.json())
    };
    // Finds a query that takes longer than the timeout on this machine.
    let (mut length, sql) = (16_000, sql(&node));
    rows(&sql, "select sum(n) from t").await;
    while run(&sql, &format!("select sum({}) from t", slow(length))).await.is_ok() {
        length *= 2;
    }
    let (sql, slow) = (sql.without_deadline(), slow(length));
    let sum = run(&sql, &format!("select sum({slow}) as a from t")).await;
    assert_eq!(sum, Ok(vec![json!({ "a": 60 * length + 1_770 })]));
    let top = run(&sql, &format!("select n from t order by {slow} desc limit 2")).await;
    assert_eq!(top, Ok(vec![json!({ "n": 59 }), json!({ "n": 58 })]));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_rows_and_distinct_values_that_exceed_one_response_are_read_in_pages() {
    // The result of one shard is too large; with two shards, only their combination is.
    for shards in [1, 2] {
        let (node, _data) = on_disk(shards).await;
        let row = |n: usize| json!({ "s": format!("{:04}", n * 7 % 1_000).repeat(5_000), "k": n });
        loaded(&node, "t", "s:text k:integer", (0..1_000).map(row)).await;
        for (query, expected) in [
            ("select k from t order by s limit 2 offset 994", "142 285"),
            ("select count(distinct s), count(distinct k) from t", "1000,1000"),
            ("select count(distinct s), count(distinct k) from t group by k < 0", "1000,1000"),
            ("select cardinality(array_agg(s)) from t group by k % 2", "500 500"),
            ("select count(distinct s) from (select s from t limit 990)", "990"),
        ] {
            assert_eq!(text(&sql(&node), query).await.as_deref(), Ok(expected), "{query}");
        }
        node.shutdown().await;
    }
}
