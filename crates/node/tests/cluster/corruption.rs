//! A damaged data file reaches neither other replicas nor backups, and clients do not notice it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use breccia_node::check::Verdict;
use breccia_node::{Node, Severity};
use breccia_store::{Engine, IfMissing, RocksEngine, RocksOptions};
use breccia_testkit::cluster::{Cluster, config, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Scan;
use breccia_types::{MemberStatus, ShardId, Table, TableOptions};
use bytes::Bytes;

use crate::backups::{back_up, listed, new_key, settings};
use crate::support::{key, put};

const SHARD: ShardId = ShardId::new(0);
const ROWS: u32 = 32;

/// Starts nodes with one shard, whose incompressible rows are in a file on each of them.
async fn cluster_with_rows(nodes: usize) -> (Cluster, Arc<Table>) {
    let cluster = Cluster::start_with(nodes, |it| it.shards = it.shards.map(|_| 1)).await;
    let learners = usize::from(nodes == 2);
    cluster.settled(nodes - learners, learners).await;
    let first = &cluster.nodes[0];
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..ROWS {
        let value: Bytes = (0..8_192).map(|_| rand::random::<u8>()).collect();
        first.write(&table, table.put(key(row), value), None).await.expect("writes");
    }
    cluster.settled(nodes - learners, learners).await;
    first.statistics().compact_table("t", b"", None).await.expect("compacts");
    (cluster, table)
}

/// Inverts a byte in the middle of the rows in a node's data files.
fn damage(data: &Path) {
    let paths = fs::read_dir(data.join("db")).expect("lists").flatten().map(|it| it.path());
    let tables = paths.filter(|path| path.extension().is_some_and(|it| it == "sst"));
    // A compaction's input may not be deleted yet, so all files with the rows are damaged.
    let mut damaged = 0;
    for file in tables.flat_map(|path| File::options().read(true).write(true).open(path)) {
        let (offset, mut byte) = (u64::from(ROWS) * 4_096, [0]);
        if file.read_exact_at(&mut byte, offset).is_ok() {
            file.write_all_at(&byte.map(|it| !it), offset).expect("writes");
            damaged += 1;
        }
    }
    assert!(damaged > 0, "no file has the rows");
}

async fn leader(cluster: &Cluster) -> usize {
    let mut found = None;
    wait_until("the shard has a leader", async || {
        found = cluster.nodes.iter().position(|node| node.leads(SHARD));
        found.is_some()
    })
    .await;
    found.expect("a leader")
}

async fn wait_until_repaired(node: &Node) {
    wait_until("three replicas are intact", async || {
        let check = node.cluster().check(SHARD, false).await;
        check.is_ok_and(|check| check.is_equal() && check.replicas.len() == 3)
    })
    .await;
}

async fn severity_of_damage(node: &Node) -> Option<Severity> {
    let mut findings = node.reports().doctor().await.expect("findings").into_iter();
    findings.find(|it| it.message.contains("is damaged: file")).map(|it| it.severity)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_replicas_are_rebuilt_from_the_third_after_a_plain_check() {
    let (cluster, table) = cluster_with_rows(3).await;
    let leader = leader(&cluster).await;
    for at in [leader, (leader + 1) % 3] {
        damage(cluster.directories[at].path());
    }
    let node = &cluster.nodes[0];
    let check = node.cluster().check(SHARD, false).await.expect("checks");
    let unreadable = check.replicas.iter().filter(|it| it.verdict != Verdict::Undecided);
    assert_eq!(unreadable.count(), 2, "{check:?}");
    wait_until_repaired(node).await;
    assert_eq!(node.count(&table).await, Ok(ROWS.into()));
    cluster.shut_down().await;
}

/// The driver used to remove the learner from the log and add it again, without end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_with_a_damaged_file_is_rebuilt() {
    let (cluster, _) = cluster_with_rows(2).await;
    let learner = 1 - leader(&cluster).await;
    damage(cluster.directories[learner].path());
    let node = &cluster.nodes[0];
    assert!(!node.cluster().check(SHARD, false).await.expect("checks").is_equal());
    wait_until("both replicas are intact", async || {
        let check = node.cluster().check(SHARD, false).await;
        check.is_ok_and(|check| check.is_equal() && check.replicas.len() == 2)
    })
    .await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilding_a_replica_of_the_meta_shard_keeps_the_other_replicas_of_its_node() {
    let (cluster, _) = cluster_with_rows(3).await;
    let (node, data) = (&cluster.nodes[0], cluster.directories[2].path().join("db"));
    let replicas = node.placement().replicas(SHARD).to_vec();
    let family = format!("s{}.g", ShardId::META.get());
    for path in fs::read_dir(data).expect("lists").flatten().map(|it| it.path()) {
        let bytes = fs::read(&path).unwrap_or_default();
        let is_of_meta = bytes.windows(family.len()).any(|it| it == family.as_bytes());
        if is_of_meta && path.extension().is_some_and(|it| it == "sst") {
            let file = File::options().write(true).open(path).expect("opens");
            file.write_all_at(&[!bytes[20]], 20).expect("writes");
        }
    }
    assert!(!node.cluster().check(ShardId::META, false).await.expect("checks").is_equal());
    wait_until("the meta shard has three intact replicas", async || {
        let check = node.cluster().check(ShardId::META, false).await;
        check.is_ok_and(|check| check.is_equal() && check.replicas.len() == 3)
    })
    .await;
    wait_until_repaired(node).await;
    assert_eq!(node.placement().replicas(SHARD), replicas);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_data_directory_has_vanished_does_not_count_as_healthy() {
    let (cluster, _) = cluster_with_rows(3).await;
    let (node, elsewhere) = (&cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    fs::rename(cluster.directories[2].path(), elsewhere.path().join("moved")).expect("moves");
    wait_until("the doctor names the directory", async || {
        let findings = node.reports().doctor().await.unwrap_or_default();
        findings.iter().any(|it| it.message.contains("has been deleted or moved"))
    })
    .await;
    let stop = node.cluster().check_stop(&node.cluster().peer_address()).await.expect("answers");
    assert!(!stop.is_safe(), "{stop:?}");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_keeps_voting_while_another_node_is_down() {
    let (mut cluster, table) = cluster_with_rows(3).await;
    cluster.nodes.pop().expect("a node").shutdown().await;
    let node = &cluster.nodes[0];
    // The intact replica must take over even from a node that the operator prefers.
    let name = node.cluster().peer_address();
    wait_until("the node steps down", async || {
        node.cluster().step_down(&name, false).await.is_ok()
    })
    .await;
    wait_until("the other node leads", async || cluster.nodes[1].leads(SHARD)).await;
    damage(cluster.directories[1].path());
    wait_until("the damage is reported", async || {
        node.cluster().check(SHARD, false).await.is_ok()
            && severity_of_damage(node).await == Some(Severity::Warning)
    })
    .await;
    wait_until("the intact replica leads", async || node.leads(SHARD)).await;
    cluster.at_rest().await;
    assert_eq!(node.placement().replicas(SHARD).len(), 3);
    put(node, &table, ROWS).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_does_not_remove_the_last_intact_copy() {
    let (cluster, _) = cluster_with_rows(2).await;
    let voter = leader(&cluster).await;
    let node = &cluster.nodes[voter];
    damage(cluster.directories[voter].path());
    assert!(!node.cluster().check(SHARD, false).await.expect("checks").is_equal());
    let intact = cluster.nodes[1 - voter].cluster().peer_address();
    node.cluster().mark(&intact, MemberStatus::Draining).await.expect("drains");
    wait_until("the step is blocked", async || {
        cluster.nodes.iter().any(|it| !it.reports().status().stranded.is_empty())
    })
    .await;
    assert_eq!(node.placement().replicas(SHARD).len(), 2);

    // Inverting the byte again restores the file.
    damage(cluster.directories[voter].path());
    node.cluster().check(SHARD, false).await.expect("checks");
    wait_until("one replica is left", async || node.placement().replicas(SHARD).len() == 1).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_that_reads_a_damaged_block_continues_on_another_replica() {
    let (cluster, table) = cluster_with_rows(3).await;
    let leader = leader(&cluster).await;
    damage(cluster.directories[leader].path());
    let (node, epoch) = (&cluster.nodes[leader], cluster.nodes[leader].placement().epoch());
    let page = node.scan(&table, Scan::default()).await.expect("scans");
    assert_eq!(u32::try_from(page.rows.len()), Ok(ROWS));
    wait_until("the replica is removed", async || node.placement().epoch() > epoch).await;
    wait_until_repaired(node).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_is_not_backed_up_while_it_is_damaged_but_keeps_serving() {
    let (cluster, table) = cluster_with_rows(1).await;
    let (node, store) = (&cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    node.backups().enable_backups(settings(store.path(), &new_key()));
    let intact = back_up(node).await.expect("backs up").number;
    damage(cluster.directories[0].path());
    let reason = back_up(node).await.expect_err("fails");
    assert!(reason.contains("does not match its checksums"), "{reason}");
    assert_eq!(listed(node).await, [intact]);
    assert_eq!(severity_of_damage(node).await, Some(Severity::Critical));
    assert!(node.get(&table, &key(0)).await.expect("reads").is_some());

    // Inverting the byte again restores the file.
    damage(cluster.directories[0].path());
    assert!(node.cluster().check(SHARD, false).await.expect("checks").is_equal());
    back_up(node).await.expect("backs up");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_rebuilt_after_a_compaction_has_found_its_damage() {
    let (cluster, table) = cluster_with_rows(3).await;
    let node = &cluster.nodes[1];
    let replica = || {
        let placement = node.placement();
        placement.replicas(SHARD).iter().find(|it| it.node == node.id()).map(|it| it.replica)
    };
    let damaged = replica();
    damage(cluster.directories[1].path());
    let compacted = format!("{:?}", node.statistics().compact_table("t", b"", None).await);
    assert!(compacted.contains("checksum mismatch"), "{compacted}");
    put(node, &table, ROWS).await;
    wait_until("the replica is replaced", async || replica() > damaged).await;
    wait_until_repaired(node).await;
    assert_eq!(node.reports().status().read_only, None);
    assert_eq!(node.count(&table).await, Ok(u64::from(ROWS) + 1));
    cluster.shut_down().await;
}

/// A new replica always begins with a snapshot, so the test need not wait for the log's purge.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unnoticed_damage_on_the_leader_does_not_spread_when_the_other_nodes_are_replaced() {
    let (mut cluster, table) = cluster_with_rows(3).await;
    cluster.at_rest().await;
    let leader = leader(&cluster).await;
    cluster.nodes.swap(0, leader);
    cluster.directories.swap(0, leader);
    let node = cluster.nodes[0].clone();
    damage(cluster.directories[0].path());
    for _ in 0..2 {
        let old = cluster.nodes.remove(1);
        let address = old.cluster().peer_address();
        let is_safe =
            async || node.cluster().check_stop(&address).await.is_ok_and(|it| it.is_safe());
        wait_until("the node is safe to stop", is_safe).await;
        old.shutdown().await;
        drop(old);
        let at_same_address = |config: &mut breccia_node::NodeConfig| {
            config.peering.as_mut().expect("in a cluster").listen.clone_from(&address);
        };
        cluster.join_with(&at_same_address).await;
    }
    wait_until_repaired(&node).await;
    let page = node.scan(&table, Scan::default()).await.expect("scans");
    assert_eq!(u32::try_from(page.rows.len()), Ok(ROWS));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_replica_or_the_log_is_still_reported_after_a_restart() {
    let (Cluster { mut nodes, directories }, _) = cluster_with_rows(1).await;
    let (node, data) = (nodes.remove(0), directories[0].path());
    damage(data);
    assert!(!node.cluster().check(SHARD, false).await.expect("checks").is_equal());
    node.shutdown().await;
    drop(node);
    // The first scrub is minutes away, so the test stores its result for the log.
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Refuse };
    wait_until("the record is stored", async || {
        RocksEngine::open(&data.join("db"), &options, Arc::default())
            .and_then(|it| it.put_node_record("scrubbed-log", br#"{"damage":"7.blob"}"#))
            .is_ok()
    })
    .await;

    let node = open_again(|| breccia_node::NodeConfig { shards: None, ..config(data, &[]) }).await;
    assert_eq!(severity_of_damage(&node).await, Some(Severity::Critical));
    wait_until("the log is reported", async || {
        node.reports()
            .doctor()
            .await
            .expect("findings")
            .iter()
            .any(|it| it.message.ends_with("7.blob"))
    })
    .await;
    node.shutdown().await;
}
