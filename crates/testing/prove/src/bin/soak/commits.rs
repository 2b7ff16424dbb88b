//! Transactions across shards that end in every way, and the check that they leave nothing behind.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use breccia_client::{Client, Code, Table};
use breccia_prove::gauges::{OPEN_TRANSACTIONS, until_zero};
use futures::TryStreamExt;
use serde_json::Value;
use tokio::time::timeout;

use crate::cluster::{Cluster, row};

const MARKERS: &str = "breccia_transaction_markers";
const RELEASED_WITHIN: Duration = Duration::from_secs(30);
/// A marker stays until its attempt has expired.
const MARKERS_GONE_WITHIN: Duration = Duration::from_secs(300);
/// The number of rows for which the clients compete.
const HOT_ROWS: u64 = 8;
const QUERY_EVERY: u64 = 50;

/// Commits a transaction, fails a guard, and abandons a request. Returns the number of requests.
pub(crate) async fn step(client: &Client, table: &Table, step: u64) -> Result<u64> {
    let writing = |numbers: [u64; 2]| {
        let rows = numbers.into_iter().map(row);
        rows.fold(client.transact(), |request, (key, value)| request.put(table, key, value))
    };
    let began = Instant::now();
    writing([step, step % HOT_ROWS]).await?;
    let took = began.elapsed();

    let (existing, _) = row(step + 3_000);
    let guarded = writing([step + 1_000, step + 2_000]).check(table, &existing, None).await;
    let has_failed = guarded.as_ref().is_err_and(|error| error.code() == Some(Code::GuardFailed));
    ensure!(has_failed, "a guard that expects {existing} to be absent gave {guarded:?}");

    let abandoned = writing([step + 500, step + 1_500]);
    if let Ok(outcome) = timeout(took.mul_f64(rand::random()), abandoned).await {
        outcome?;
    }
    for (key, _) in [step + 500, step + 1_500].map(row) {
        ensure!(table.get(&key).await?.is_some(), "{key} is missing");
    }
    if step.is_multiple_of(QUERY_EVERY) {
        let query = client.sql("select count(*) from prices");
        query.rows::<Value>().try_collect::<Vec<_>>().await?;
    }
    Ok(5)
}

/// Checks that no lock, part or open decision outlasts the clients.
pub(crate) async fn check_released(cluster: &Cluster) -> Result<()> {
    until_zero(&cluster.http_addresses()?, &OPEN_TRANSACTIONS, RELEASED_WITHIN).await
}

/// Like [`check_released`], and also waits until the markers of the idle shards have expired.
pub(crate) async fn check_forgotten(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    check_released(cluster).await?;
    let released = began.elapsed();
    let markers = cluster.sum_of(MARKERS);
    ensure!(markers > 0, "{MARKERS} is 0 right after the load, so it cannot show a leak");
    until_zero(&cluster.http_addresses()?, &[MARKERS], MARKERS_GONE_WITHIN).await?;
    println!(
        "commits: no lock or open decision is left after {released:.1?}, and none of {markers} \
         markers after {:.0?}",
        began.elapsed()
    );
    Ok(())
}
