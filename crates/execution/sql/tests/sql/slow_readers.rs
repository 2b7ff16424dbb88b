//! Results that are not being read hold up no other query.

use std::time::Duration;

use breccia_postgres_values::Result;
use breccia_sql::postgres::error_of;
use breccia_sql::{Asked, Limits, SqlError};
use breccia_testkit::cluster::split_all;
use breccia_testkit::waiting::PATIENCE;
use breccia_types::TableOptions;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join_all;
use serde_json::json;

use crate::support::{Answer, Engine, node, put, rows, sql_with, table, wide_rows};

const ROWS: usize = 200;

/// Starts a query, and reads its first batch. Returns the rest, and how many rows were read.
async fn begin(sql: &Engine, query: &str) -> (Answer, usize) {
    let asked = Asked { within: PATIENCE, ..Asked::default() };
    let mut answer = sql.query(query, asked).await.expect("translates");
    let first = answer.next_rows().await.expect("reads").expect("has rows");
    (answer, first.len())
}

async fn finish((mut answer, mut read): (Answer, usize)) -> Result<usize> {
    while let Some(rows) = answer.next_rows().await? {
        assert!(rows.len() <= 10, "a batch has about 1 MiB");
        read += rows.len();
    }
    Ok(read)
}

async fn assert_others_run(sql: &Engine) {
    assert_eq!(rows(sql, "select 1 as n").await, [json!({ "n": 1 })]);
    assert_eq!(rows(sql, "select count(*) as n from t").await, [json!({ "n": ROWS })]);
    assert_eq!(rows(sql, "select * from t where _key = '0007'").await.len(), 1);
    assert_eq!(rows(sql, "select _key from t order by _key").await.len(), ROWS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_scans_hold_up_no_query_and_can_be_finished_later() {
    let sql = wide_rows(ROWS, 64 << 20).await;
    let mut unread = Vec::new();
    for _ in 0..16 {
        unread.push(begin(&sql, "select * from t").await);
    }
    assert_others_run(&sql).await;
    for result in unread {
        assert_eq!(finish(result).await, Ok(ROWS));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_unread_sort_is_cancelled_when_its_memory_is_needed() {
    let sql = wide_rows(ROWS, 1 << 30).await;
    let mut unread = Vec::new();
    // Together they have more rows than fit in the 307 MiB of all queries.
    for _ in 0..20 {
        unread.push(begin(&sql, "select * from t order by _key desc").await);
    }
    assert_others_run(&sql).await;
    assert_eq!(finish(unread.pop().unwrap()).await, Ok(ROWS));
    assert_eq!(finish(unread.remove(0)).await, Err(error_of(SqlError::Cancelled)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_scans_that_are_being_read_all_finish_in_little_memory() {
    let sql = wide_rows(ROWS, 64 << 20).await;
    let scans = (0..60).map(async |_| finish(begin(&sql, "select * from t").await).await);
    assert_eq!(join_all(scans).await, vec![Ok(ROWS); 60]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_buffer_is_cancelled_when_its_memory_is_needed() {
    let sql = wide_rows(0, 64 << 20).await;
    let chunk = Bytes::from(vec![0; 1 << 20]);
    let mut unread = Vec::new();
    for _ in 0..5 {
        let mut buffer = sql.sql.buffer(Duration::from_secs(60));
        for _ in 0..30 {
            buffer.push(chunk.clone()).await.expect("gets memory");
        }
        unread.push(buffer.into_stream());
    }
    assert_eq!(unread.pop().unwrap().try_collect::<Vec<_>>().await.map(|it| it.len()), Ok(30));
    // A buffer counts as unread once its task has started, and tasks start in any order. The
    // ledger's own tests check that the oldest result is chosen.
    let read = unread.into_iter().map(|chunks| chunks.try_collect::<Vec<_>>());
    let lengths: Vec<_> =
        join_all(read).await.into_iter().map(|it| it.map(|it| it.len())).collect();
    let cancelled = Err(error_of(SqlError::Cancelled));
    assert!(lengths.contains(&cancelled), "{lengths:?}");
    assert!(lengths.iter().all(|it| *it == Ok(30) || *it == cancelled), "{lengths:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_that_is_being_read_continues_in_the_children_of_split_shards() {
    let node = node().await;
    let t = table(&node, "t", TableOptions::default()).await;
    for row in 0..ROWS {
        put(&node, &t, &format!("{row:04}"), format!("{row:04}").repeat(25_000)).await;
    }
    let sql = sql_with(&node, Limits { memory_bytes: 4 << 20, ..Limits::default() });
    let unread = begin(&sql, "select * from t").await;
    split_all(&node).await;
    assert_others_run(&sql).await;
    assert_eq!(finish(unread).await, Ok(ROWS));
}
