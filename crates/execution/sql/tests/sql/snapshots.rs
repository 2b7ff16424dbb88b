//! A query reads one snapshot of each shard, whatever happens while it runs.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Consistency, Node};
use breccia_postgres_values::Result;
use breccia_sql::Asked;
use breccia_testkit::cluster::{split_all, trimmed};
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_testkit::waiting::wait_until;
use breccia_types::Actor;
use futures::stream::{self, StreamExt};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::cluster::cluster_with;
use crate::support::{Answer, Engine, Outcome, loaded, on_disk, put, request_error, sql, text};

/// The recursion scans the table for each step, and stays only one batch ahead of the client.
const STEPS: &str = "with recursive r as (select 0 as step, 0::numeric as total union all select step + 1, \
                     s from r, (select sum(n) as s from t) where step < 8) select total from r";

/// Runs a query up to its first rows, which remain part of the answer.
async fn start(sql: &Engine, query: &str) -> Answer {
    let mut answer = sql.query(query, Asked::default()).await.expect("translates");
    let first = answer.events.next().await.expect("has rows").expect("starts");
    Answer { events: stream::iter([Ok(first)]).chain(answer.events).boxed(), ..answer }
}

/// Runs a query that returns no rows for now, and waits until it has read some.
async fn start_silent(sql: &Engine, query: &str) -> JoinHandle<Result<Outcome>> {
    let answer = sql.query(query, Asked::default()).await.expect("translates");
    let report = answer.report.clone();
    let running = tokio::spawn(answer.finish());
    wait_until("the query reads", async || report.coverage().read.rows > 0).await;
    running
}

async fn rest(answer: Answer) -> Result<Vec<Value>> {
    Ok(answer.finish().await?.json())
}

async fn released(nodes: &[Node]) {
    let is_released = async || nodes.iter().all(|node| node.reductions().held_snapshots() == 0);
    // Leases would expire too, but later.
    let waiting = wait_until("the snapshots are released", is_released);
    tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("is released");
}

async fn fill(node: &Node) {
    loaded(node, "t", "n:integer", vec![json!({ "n": 1 }); 40]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_is_being_written_never_differs_from_itself() {
    let (node, _data) = on_disk(2).await;
    let t = loaded(&node, "t", "n:integer", vec![json!({ "n": 0 }); 1_000]).await;
    let (writer, sql) = (node.clone(), sql(&node));
    let writing = tokio::spawn(async move {
        for n in 0..u64::MAX {
            put(&writer, &t, &format!("{:06}", n % 2), json!({ "n": n }).to_string()).await;
        }
    });
    let queries = [
        "with x as (select * from t where _key = '000000') \
         select count(*) - 1 from x where n = (select max(n) from x)",
        "select count(*) from t a join t b on a._key = b._key where a.n <> b.n",
        "select sum(n) - (select sum(n) as s from t where _key in ('000000', '000001')) from t",
    ];
    for query in queries.repeat(10) {
        assert_eq!(text(&sql, query).await.as_deref(), Ok("0"), "{query}");
    }
    writing.abort();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_pages_ignore_writes_and_the_columns_that_newer_queries_have_cached() {
    let (node, _data) = on_disk(1).await;
    let row = json!({ "n": 1, "pad": "x".repeat(20_000) });
    let t = loaded(&node, "t", "n:integer pad:text", vec![row; 800]).await;
    let (sql, sum) = (sql(&node), "select sum(n), count(pad) from t");
    assert_eq!(text(&sql, sum).await.as_deref(), Ok("800,800"));
    let old = start(&sql, "select n, pad from t").await;
    for key in ["000700", "new"] {
        put(&node, &t, key, r#"{"n": 2}"#).await;
    }
    assert_eq!(text(&sql, sum).await.as_deref(), Ok("803,799"));
    let rows = rest(old).await.unwrap();
    assert!(rows.len() == 800 && rows.iter().all(|row| row["n"] == 1));
    assert_eq!(text(&sql, sum).await.as_deref(), Ok("803,799"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_outlast_new_leaders_and_splits_and_end_with_their_queries() {
    let cluster = cluster_with(fill).await;
    let (node, stale) = (&cluster.nodes[1], Consistency::Stale { max: Duration::from_millis(500) });
    let (sql, of_replicas) = (sql(node), sql(&node.reading(stale)));
    wait_until("the replicas have the rows", async || {
        text(&of_replicas, "select sum(n) from t").await.as_deref() == Ok("40")
    })
    .await;
    let answers = [start(&sql, STEPS).await, start(&of_replicas, STEPS).await];
    let canceled = start(&sql, STEPS).await;
    put(node, &node.table("t").await.unwrap(), "new", r#"{"n": 1}"#).await;
    cluster.nodes[0].cluster().hand_over().await;
    split_all(node).await;
    trimmed(node).await;
    assert!(
        cluster.nodes.iter().map(|node| node.reductions().held_snapshots()).sum::<usize>() >= 12
    );
    for answer in answers {
        assert_eq!(rest(answer).await.unwrap()[1..], vec![json!({ "total": 40 }); 8]);
    }
    drop(canceled);
    released(&cluster.nodes).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_loses_a_snapshot_starts_again_unless_it_has_returned_rows() {
    let mut cluster = cluster_with(fill).await;
    let node = cluster.nodes.remove(2);
    let pairs = loaded(&node, "pairs", "n:integer", [json!({ "n": 0 })]).await;
    node.cluster().hand_over().await;
    let sql = sql(&node);
    // With its first snapshots, this query would never end.
    let until_written = "with recursive r as (select 0::numeric as total union all select s from r, \
                         (select sum(n) as s from t) where total < 41) select max(total) as n from r";
    let (begun, silent) = (start(&sql, STEPS).await, start_silent(&sql, until_written).await);
    let until_decided = "with recursive r as (select 0::bigint as total union all select s from r, \
                         (select count(n) as s from pairs) where total < 2) \
                         select max(total) as n from r";
    let whole = start_silent(&sql, until_decided).await;
    let keys = keys_apart(&node, &pairs, "key");
    Phased::prepare(&node, transfer(&[Arc::clone(&pairs), pairs], &keys, 1)).await.decide().await;
    put(&node, &node.table("t").await.unwrap(), "new", r#"{"n": 1}"#).await;
    cluster.nodes.sort_by_key(|node| node.reductions().held_snapshots());
    cluster.nodes.remove(1).shutdown().await;
    let (begun, restarted, whole) = tokio::join!(rest(begun), silent, whole);
    let whole = whole.unwrap().unwrap().text();
    assert_eq!(whole, "3", "a query that restarts has a snapshot again");
    let error = begun.unwrap_err();
    let error = request_error(&error);
    assert!(error.actor() == Actor::Retry && error.to_string().ends_with("run the query again"));
    let restarted = restarted.unwrap().unwrap();
    assert_eq!(restarted.text(), "41");
    assert_eq!(restarted.coverage.read.rows % 41, 0, "only the last attempt is reported");
    cluster.nodes.push(node);
    released(&cluster.nodes).await;
    cluster.shut_down().await;
}
