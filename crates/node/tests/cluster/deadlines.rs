//! How long requests wait for a majority.

use std::time::Duration;

use breccia_node::RequestContext;
use breccia_testkit::cluster::{Cluster, shut_down};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{History, Scan};
use breccia_types::{RequestError, RequestId, ShardId, TableKind, TableOptions, Timestamp};
use futures::future::{BoxFuture, FutureExt, TryFutureExt, join_all};
use tokio::time::Instant;

use crate::support::key;

const MINUTE: Duration = Duration::from_secs(60);

fn failing<'a, T: 'a>(
    request: impl Future<Output = Result<T, RequestError>> + Send + 'a,
) -> BoxFuture<'a, Result<(), RequestError>> {
    request.map_ok(drop).boxed()
}

/// How long a request with a timeout takes to fail.
async fn fails_after(
    timeout: Duration,
    request: BoxFuture<'_, Result<(), RequestError>>,
) -> Duration {
    let begun = Instant::now();
    let context = RequestContext::default().with_deadline(begun + timeout);
    context.scope(request).await.expect_err("there is no majority");
    begun.elapsed()
}

#[tokio::test]
async fn every_kind_of_request_waits_until_its_deadline_and_a_write_five_minutes_at_most() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let node = cluster.nodes.remove(0);
    let options = TableOptions { kind: TableKind::Versioned, ..TableOptions::default() };
    let table = node.create_table("t", options).await.expect("creates");
    shut_down(&std::mem::take(&mut cluster.nodes)).await;
    wait_until("it leads nothing", async || {
        node.cluster().led_shards().is_empty() && !node.leads(ShardId::META)
    })
    .await;
    // From here on the clock jumps whenever all tasks wait.
    tokio::time::pause();

    let (keys, id) = ([key(1), key(2), key(3)], Some(RequestId::named(b"id")));
    let history = History { key: key(1), from: Timestamp::MIN, to: Timestamp::MAX, limit: 0 };
    let put = || table.put(key(1), key(1));
    let many = async { node.write_many(&table, vec![put()]).await.remove(0) };
    let requests = [
        ("get", failing(node.get(&table, &keys[0]))),
        ("multi-get", failing(node.multi_get(&table, &keys))),
        ("history", failing(node.history(&table, history))),
        ("scan", failing(node.scan(&table, Scan::default()))),
        ("scan of versions", failing(node.scan_versions(&table, Scan::default()))),
        ("count", failing(node.count(&table))),
        ("put", failing(node.write(&table, put(), id))),
        ("import", failing(many)),
        ("list of tables", failing(node.tables())),
        ("create table", failing(node.create_table("u", TableOptions::default()))),
    ];
    let all = join_all(requests.map(async |(kind, request)| {
        let took = fails_after(2 * MINUTE, request).await;
        assert!(took.abs_diff(2 * MINUTE) < Duration::from_secs(2), "{kind} took {took:?}");
    }));
    let capped = fails_after(60 * MINUTE, failing(node.write(&table, put(), id)));
    let (_, took) = tokio::join!(all, capped);
    assert!(took.abs_diff(5 * MINUTE) < Duration::from_secs(2), "{took:?}");
    tokio::time::resume();
    node.shutdown().await;
}
