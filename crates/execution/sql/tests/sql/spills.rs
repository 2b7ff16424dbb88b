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
async fn operators_that_spill_at_the_same_time_do_not_starve_each_other() {
    let (node, data) = on_disk(4).await;
    let row = |n: usize| json!({ "s": format!("{:x<150}", n * 7_919 % 27_011), "n": n });
    loaded(&node, "t", "s:text n:integer", (0..30_000).map(row)).await;
    let (short, ample) = (sql_with(&node, LIMITS), sql(&node));
    for rows in [
        // Two sorts side by side, below a window and an aggregation.
        "select s, n % 3 as v from t except all select s, n % 3 from t where n % 9 > 0",
        "select s, n % 3 as v from t intersect all select s, n % 3 from t where n % 9 > 0",
        // Sorts above each other.
        "select s, row_number() over (partition by s order by n) + rank() over (order by n % 7, s) \
         * 3 + rank() over (order by n % 5, s) * 5 as v from t",
        // An aggregation between two sorts.
        "select s, rank() over (order by s, r) * r as v from (select r, max(s) as s from \
         (select s, row_number() over (order by s, n) as r from t) group by r)",
        // A join between three sorts.
        "with r as not materialized (select s, row_number() over (order by s, n) as r from t) \
         select a.s, row_number() over (order by b.r desc, a.r, b.s) * a.r as v \
         from r a join r b on a.s = b.s",
        // One batch of these rows exceeds the memory.
        "select left(w, 150) as s, row_number() over (order by w, n) * n as v \
         from (select repeat(s, 8) as w, n from t)",
    ] {
        let query = format!("select count(*), sum(v), min(s), max(s) from ({rows})");
        let expected = text(&ample, &query).await.expect(&query);
        assert_eq!(text(&short, &query).await, Ok(expected), "{query}");
    }
    wait_until("the files are removed", async || scratch_files(data.path()).is_empty()).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sort_merges_its_files_in_several_passes_if_its_rows_are_wide() {
    let (node, _data) = on_disk(1).await;
    let row = |n: usize| json!({ "s": format!("{:03}", n * 7 % 100).repeat(100_000), "n": n });
    loaded(&node, "t", "s:text n:integer", (0..100).map(row)).await;
    let sql = sql_with(&node, LIMITS);
    let query = "select n from t order by s";
    let expected: Vec<_> = (0..100).map(|rank| (rank * 43 % 100).to_string()).collect();
    assert_eq!(text(&sql, query).await, Ok(expected.join(" ")));
    let plan = text(&sql, &format!("explain analyze {query}")).await;
    assert!(plan.as_ref().is_ok_and(|plan| plan.contains("Spilled Bytes")), "{plan:?}");
    node.shutdown().await;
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
