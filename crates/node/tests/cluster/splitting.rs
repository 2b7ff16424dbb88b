//! Shards that are split while they serve requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::service::{Service, ServiceContext, WriteError};
use breccia_node::{Consistency, Node, NodeConfig, RecoverOptions, SplitPolicy};
use breccia_shard::split::seal;
use breccia_testkit::cluster::{
    Cluster, SHARDS, alone, config, open_again, settled, single, split_all, trimmed, voting,
};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Scan;
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{RequestId, ServiceId, ShardId, Slot, Table, TableOptions};
use bytes::Bytes;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::{assert_rows, key, put};

pub(crate) const ROWS: u32 = 60;

pub(crate) async fn filled(node: &Node) -> Arc<Table> {
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..ROWS {
        put(node, &table, row).await;
    }
    table
}

/// Writes 3 MB that do not compress, in rows whose keys are made by `key`.
async fn put_bulk(node: &Node, table: &Table, key: impl Fn(u32) -> Bytes) {
    let mut random = StdRng::seed_from_u64(1);
    let put = |row| table.put(key(row), (0..10_000).map(|_| random.random::<u8>()).collect());
    let results = node.write_many(table, (0..300).map(put).collect()).await;
    assert!(results.iter().all(Result::is_ok));
}

pub(crate) async fn assert_equal_replicas(node: &Node) {
    for (shard, _) in node.placement().shards() {
        let check = node.cluster().check(shard, false).await.expect("checks");
        assert!(check.is_equal(), "{check:?}");
    }
}

async fn reason(node: &Node, shard: u32, at: Option<u16>) -> String {
    node.splits().split(ShardId::new(shard), at).await.expect_err("is declined").to_string()
}

/// Increments twenty counters in one batch, without request ids. Every reply must be the next number.
async fn keep_counting(node: Node, stop: Arc<AtomicBool>) {
    let name = node.id();
    for round in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let increment = |key| StringWrite::Increment { key: format!("{name}:{key}").into(), by: 1 };
        let replies = node.redis().write_strings((0..20).map(increment).collect()).await;
        assert_eq!(replies, vec![Ok(StringReply::Integer(round)); 20]);
    }
}

async fn keep_reading(node: Node, table: Arc<Table>, stop: Arc<AtomicBool>) {
    let keys: Vec<_> = (0..ROWS).map(key).collect();
    let stale = node.reading(Consistency::Stale { max: Duration::from_secs(5) });
    while !stop.load(Ordering::Relaxed) {
        assert_rows(&node, &table, 0..ROWS).await;
        let rows = stale.multi_get(&table, &keys).await.expect("reads");
        assert_eq!(rows.iter().flatten().count(), keys.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_through_every_node_succeed_once_while_all_shards_are_split() {
    let cluster = Cluster::start(3).await;
    let first = &cluster.nodes[0];
    let (table, stop) = (filled(first).await, Arc::new(AtomicBool::new(false)));
    cluster.spread().await;
    cluster.at_rest().await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(tokio::spawn(keep_counting(node.clone(), Arc::clone(&stop))));
        clients.push(tokio::spawn(keep_reading(
            node.clone(),
            Arc::clone(&table),
            Arc::clone(&stop),
        )));
    }
    split_all(first).await;
    trimmed(first).await;
    stop.store(true, Ordering::Relaxed);
    assert!(join_all(clients).await.iter().all(Result::is_ok));
    assert_eq!(first.placement().shard_count(), 2 * SHARDS as usize);
    assert_equal_replicas(first).await;
    let held = async || {
        cluster.nodes.iter().all(|it| it.reports().status().shards.len() == 2 * SHARDS as usize)
    };
    wait_until("the parents are removed", held).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_ids_and_dropped_tables_are_remembered_across_splits_and_a_restart() {
    let (directory, node) = alone().await;
    let options =
        TableOptions { kind: "monoid:sum:i64".parse().expect("a kind"), ..Default::default() };
    let (sums, dropped) =
        (node.create_table("sums", options).await.expect("creates"), filled(&node).await);
    let one: breccia_monoid::Monoid = "sum:i64".parse().expect("a monoid");
    let one = Bytes::from(one.parse_operand(b"1").expect("an operand"));
    let add_once = async |node: &Node| {
        for row in 0..ROWS {
            let id = Some(RequestId::named(&key(row)));
            node.write(&sums, sums.merge(key(row), one.clone()), id).await.expect("merges");
        }
        node.scan(&sums, Scan::default()).await.expect("scans").rows
    };
    let before = add_once(&node).await;
    node.drop_table("t").await.expect("drops");
    let founded = u32::try_from(node.placement().shard_count()).ok();
    split_all(&node).await;
    node.shutdown().await;
    drop(node);

    let node = open_again(|| NodeConfig { shards: founded, ..single(directory.path()) }).await;
    assert_eq!(add_once(&node).await, before);
    let late = node.write(&dropped, dropped.put(key(0), key(0)), None).await;
    assert_eq!(late.map_err(|error| error.code()), Err("table-dropped"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_during_a_split_derives_the_children_without_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    let table = filled(&cluster.nodes[0]).await;
    cluster.settled(3, 0).await;
    let away = cluster.nodes.pop().expect("a node");
    away.shutdown().await;
    drop(away);
    let first = cluster.nodes[0].clone();
    let sent = || cluster.nodes.iter().map(|it| it.reports().metrics().snapshots_sent).sum::<u64>();
    let sent_before = sent();
    // An operator could not do this, because the node is known to be down.
    assert!(reason(&first, 0, None).await.contains("is not responding"));
    first.command(Slot::from_crc(0), vec![seal(2_000)]).await.expect("seals");
    for row in ROWS..2 * ROWS {
        put(&first, &table, row).await;
    }
    assert_eq!(first.placement().splits().len(), 1, "the parent is kept for the absent node");

    let back = open_again(|| config(cluster.directories[2].path(), &[&first])).await;
    trimmed(&first).await;
    settled(&first, 3, 0).await;
    assert_eq!(sent(), sent_before);
    assert_rows(&back, &table, 0..2 * ROWS).await;
    assert_equal_replicas(&first).await;
    cluster.nodes.push(back);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_survivor_recovers_from_a_split_that_it_had_not_finished() {
    let mut cluster = Cluster::start(3).await;
    let table = filled(&cluster.nodes[0]).await;
    cluster.settled(3, 0).await;
    let lost = cluster.nodes.split_off(1);
    let (survivor, mut options) = (&cluster.nodes[0], RecoverOptions::default());
    options.lost = lost.iter().map(|node| node.cluster().peer_address()).collect();
    options.is_confirmed = true;
    lost[1].shutdown().await;
    survivor.command(Slot::from_crc(0), vec![seal(2_000)]).await.expect("seals");
    lost[0].shutdown().await;

    wait_until("the recovery succeeds", async || {
        survivor.cluster().recover(options.clone()).await.is_ok()
    })
    .await;
    assert_rows(survivor, &table, 0..ROWS).await;
    trimmed(survivor).await;
    assert_eq!(survivor.placement().shard_count(), SHARDS as usize + 1);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_growing_cluster_splits_and_spreads_its_shards() {
    let mut cluster = Cluster::start_with(1, |config| config.shards = Some(1)).await;
    let first = cluster.nodes[0].clone();
    let table = filled(&first).await;
    let bulk = first.create_table("bulk", TableOptions::default()).await.expect("creates");
    put_bulk(&first, &bulk, key).await;
    let policy = SplitPolicy { above_bytes: Some(1 << 20), shards_min: 2 };
    first.splits().set_split_policy(policy).await.expect("sets");
    // The requested split flushes the rows, and each half is then too large.
    wait_until("there are four shards", async || first.placement().shard_count() == 4).await;
    trimmed(&first).await;
    let sizes: Vec<_> =
        first.reports().status().shards.iter().map(|shard| shard.disk_bytes).collect();
    assert!(sizes.iter().all(|bytes| (600_000..900_000).contains(bytes)), "{sizes:?}");

    for _ in 0..3 {
        cluster.join().await;
    }
    first.splits().set_split_policy(SplitPolicy { shards_min: 7, ..policy }).await.expect("sets");
    wait_until("there are seven shards", async || first.placement().shard_count() == 7).await;
    trimmed(&first).await;
    cluster.at_rest().await;
    voting(&first, 3).await;
    assert!(cluster.nodes.iter().all(|node| node.placement().held_by(node.id()).count() >= 3));
    assert_rows(&cluster.nodes[3], &table, 0..ROWS).await;
    assert_eq!(cluster.nodes[3].count(&bulk).await, Ok(300));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_that_makes_no_sense_is_declined_with_its_reason() {
    let cluster = Cluster::start_with(1, |config| config.shards = Some(1)).await;
    let node = &cluster.nodes[0];
    put_bulk(node, node.redis_table(), |row| format!("{{foo}}{row}").into()).await;
    assert!(reason(node, 7, None).await.contains("s7 does not exist"));
    assert!(reason(node, 0, Some(0)).await.contains("choose a slot from 1 to 16383"));
    assert!(reason(node, 0, None).await.contains("slot 12182 has about 100 % of its data"));

    let policy = SplitPolicy { above_bytes: Some(1 << 20), shards_min: 0 };
    node.splits().set_split_policy(policy).await.expect("sets");
    wait_until("doctor names the slot", async || {
        let findings = node.reports().doctor().await.expect("findings");
        findings.iter().any(|it| it.subject == "s0" && it.message.contains("slot 12182"))
    })
    .await;
    let split = node.splits().split(ShardId::new(0), Some(16_383)).await.expect("splits");
    assert_eq!(split.slots, [(0, 16_382), (16_383, 16_383)]);
    assert!(reason(node, 2, None).await.contains("has only one slot"));
    assert!(
        node.splits()
            .set_split_policy(SplitPolicy { above_bytes: Some(5), ..policy })
            .await
            .is_err()
    );
    cluster.shut_down().await;
}

struct Unaware;

impl Service for Unaware {
    fn id(&self) -> ServiceId {
        ServiceId::new(1_000)
    }

    fn write(&self, _: &mut ServiceContext<'_, '_>, command: Bytes) -> Result<Bytes, WriteError> {
        Ok(command)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_service_prevents_splits_unless_it_supports_them() {
    let services = vec![Arc::new(Unaware) as Arc<dyn Service>];
    let node = Node::open(NodeConfig { services, ..NodeConfig::in_memory() }).await.expect("opens");
    assert!(reason(&node, 0, None).await.contains("does not support splits"));
    node.shutdown().await;
}
