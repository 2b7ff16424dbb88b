//! Replacing tables. Several tests reproduce bugs that other systems have had.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use breccia_node::{Consistency, Named, Node, NodeConfig, PublishOptions};
use breccia_testkit::cluster::{Cluster, alone, open_again, single, split_all, trimmed};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{KvWrite, Scan};
use breccia_types::{Actor, RequestError, RequestId, Table, TableOptions};
use futures::future::join_all;

use crate::support::key;

/// The number of rows in a load.
pub(crate) const ROWS: u32 = 40;

/// Stages the table `t`, with rows whose values are all `number`.
async fn stage(node: &Node, number: u32) -> Arc<Table> {
    let staged = node.replacements().stage("t", None, true).await.expect("stages");
    let writes = (0..ROWS).map(|row| staged.put(key(row), number.to_string().into())).collect();
    assert!(node.write_many(&staged, writes).await.iter().all(Result::is_ok));
    staged
}

pub(crate) async fn load(node: &Node, number: u32) {
    stage(node, number).await;
    node.replacements().publish("t", PublishOptions::default()).await.expect("publishes");
}

/// Returns the number of the load that a scan sees, which must have all its rows and no others.
async fn live_load(node: &Node) -> u32 {
    let page = node.on_table("t", async |on: Named| node.scan(&on.table, Scan::default()).await);
    let rows = page.await.expect("scans").rows;
    assert!(rows.iter().map(|row| &row.key).eq(&(0..ROWS).map(key).collect::<Vec<_>>()));
    assert!(rows.iter().all(|row| row.value == rows[0].value), "{rows:?}");
    String::from_utf8_lossy(&rows[0].value).parse().expect("a number")
}

fn names(node: &Node) -> Vec<String> {
    let live = node.catalog().known_tables().into_iter().map(|table| table.name.clone());
    live.chain(node.replacements().previous_copies().into_iter().map(|(table, _)| table.name))
        .collect()
}

/// ClickHouse#52225 and ClickHouse#67646. `BRECCIA_PUBLISHES` sets the number of publishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_through_all_nodes_never_fail_mix_loads_or_go_back_during_publishes() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    load(&cluster.nodes[0], 0).await;
    let (newest_seen, is_done) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
    let readers = cluster.nodes.iter().cloned().map(|node| {
        let (newest_seen, is_done) = (Arc::clone(&newest_seen), Arc::clone(&is_done));
        tokio::spawn(async move {
            while !is_done.load(Ordering::SeqCst) {
                let before = newest_seen.load(Ordering::SeqCst);
                let seen = live_load(&node).await;
                assert!(seen >= before, "load {seen} was seen after load {before}");
                newest_seen.fetch_max(seen, Ordering::SeqCst);
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    let publishes = std::env::var("BRECCIA_PUBLISHES").map_or(Ok(30), |given| given.parse());
    for (number, node) in (1..=publishes.expect("a number")).zip(cluster.nodes.iter().cycle()) {
        load(node, number).await;
        newest_seen.fetch_max(number, Ordering::SeqCst);
    }
    is_done.store(true, Ordering::SeqCst);
    for reader in readers {
        reader.await.expect("the reader succeeds");
    }
    cluster.shut_down().await;
}

/// A follower that had not applied the rollback yet used to reject the table as dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_through_all_nodes_succeed_right_after_a_rollback() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    load(&cluster.nodes[0], 0).await;
    for node in cluster.nodes.iter().cycle().take(9) {
        load(node, 1).await;
        let table = node.replacements().roll_back("t", None).await.expect("rolls back").table;
        let stale = node.reading(Consistency::Stale { max: Duration::from_secs(60) });
        let keys: Vec<_> = (0..ROWS).map(key).collect();
        for row in join_all(keys.iter().map(|key| stale.get(&table, key))).await {
            assert_eq!(row.expect("reads").map(|row| row.value), Some("0".into()));
        }
    }
    cluster.shut_down().await;
}

/// The shards that had applied the deletion to the replaced table used to reject its request id.
#[tokio::test]
async fn a_range_deletion_with_a_request_id_is_applied_to_the_table_that_was_published_meanwhile() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    load(&node, 1).await;
    let (id, is_first) = (Some(RequestId::new([7; 16])), AtomicBool::new(true));
    let deleted = node.on_table("t", async |on: Named| {
        let delete = KvWrite::DeleteRange { table: on.table.to_ref(), from: key(10), to: None };
        node.write(&on.table, delete, on.request_id(id)).await?;
        if !is_first.swap(false, Ordering::SeqCst) {
            return Ok(on.table);
        }
        // The publish reaches another shard before the deletion does.
        load(&node, 2).await;
        Err(RequestError::TableDropped { id: on.table.id })
    });
    let table = deleted.await.expect("deletes");
    assert_eq!(node.table("t").await.map(|live| live.id), Ok(table.id));
    assert_eq!(node.count(&table).await, Ok(10));
}

/// venice#2173 and venice#1084.
#[tokio::test]
async fn the_good_rows_are_served_after_two_bad_loads_and_no_table_is_left_over() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    load(&node, 1).await;
    for bad in [2, 3] {
        stage(&node, 99).await;
        load(&node, bad).await;
        assert_eq!(names(&node), ["redis", "t", "t:previous"]);
        node.replacements().roll_back("t", None).await.expect("rolls back");
        assert_eq!(live_load(&node).await, 1);
    }
    let again =
        node.replacements().roll_back("t", None).await.expect_err("has nothing to bring back");
    assert!(again.to_string().contains("no previous copy"), "{again}");
    assert_eq!(names(&node), ["redis", "t"]);
    load(&node, 4).await;
    node.drop_table("t").await.expect("drops");
    assert_eq!(names(&node), ["redis"]);
}

#[tokio::test]
async fn a_request_that_spans_a_publish_and_its_rollback_is_retried() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    load(&node, 1).await;
    let is_first = AtomicBool::new(true);
    let counted = node.on_table("t", async |on: Named| {
        if !is_first.swap(false, Ordering::SeqCst) {
            return node.count(&on.table).await;
        }
        load(&node, 2).await;
        let rejected = node.count(&on.table).await;
        assert_eq!(rejected, Err(RequestError::TableDropped { id: on.table.id }));
        node.replacements().roll_back("t", None).await?;
        rejected
    });
    assert_eq!(counted.await, Ok(ROWS.into()));
}

#[tokio::test]
async fn only_the_intended_copy_is_published_and_only_if_it_has_rows() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    load(&node, 1).await;
    let publish = async |staged: Option<&Table>| {
        let mut options = PublishOptions::default();
        options.staged = staged.map(|staged| staged.id);
        node.replacements().publish("t", options).await.map(drop).map_err(|error| error.to_string())
    };
    assert!(publish(None).await.is_err_and(|error| error.contains("no staged copy")));
    let empty = node.replacements().stage("t", None, false).await.expect("stages");
    assert!(publish(None).await.is_err_and(|error| error.contains("no rows")));
    assert!(node.replacements().stage("t", None, false).await.is_err());
    let full = stage(&node, 2).await;
    assert!(publish(Some(&empty)).await.is_err_and(|error| error.contains("another load")));
    assert_eq!(live_load(&node).await, 1);
    for _ in 0..2 {
        assert_eq!(publish(Some(&full)).await, Ok(()));
    }
    node.replacements().roll_back("t", None).await.expect("rolls back");
    assert_eq!(live_load(&node).await, 1);
    assert!(
        node.replacements().stage("redis", Some(TableOptions::default()), false).await.is_err()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_that_overlaps_its_first_attempt_is_not_rejected() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    load(&node, 0).await;
    for number in 1..=5 {
        let mut options = PublishOptions::default();
        options.staged = Some(stage(&node, number).await.id);
        let attempts = (0..20).map(async |delay| {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            node.replacements().publish("t", options).await
        });
        let results = join_all(attempts).await;
        assert!(results.iter().any(Result::is_ok), "{results:?}");
        for error in results.into_iter().filter_map(Result::err) {
            assert_ne!(error.actor(), Actor::Fix, "{error}");
        }
        assert_eq!(live_load(&node).await, number);
    }
}

/// pegasus#1964.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_previous_copy_survives_splits_and_a_restart_until_its_time_is_up() {
    let (directory, node) = alone().await;
    load(&node, 1).await;
    load(&node, 2).await;
    split_all(&node).await;
    trimmed(&node).await;
    node.shutdown().await;
    drop(node);
    let node = open_again(|| single(directory.path())).await;
    assert_eq!(live_load(&node).await, 2);
    let table = node.replacements().roll_back("t", None).await.expect("rolls back").table;
    assert_eq!((live_load(&node).await, node.count(&table).await), (1, Ok(ROWS.into())));

    stage(&node, 3).await;
    let mut options = PublishOptions::default();
    options.keep_previous = Duration::from_secs(1);
    node.replacements().publish("t", options).await.expect("publishes");
    wait_until("the previous copy is dropped", async || names(&node) == ["redis", "t"]).await;
    node.shutdown().await;
}
