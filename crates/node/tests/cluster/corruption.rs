//! A damaged data file reaches neither other replicas nor backups, and clients do not notice it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use breccia_node::check::Verdict;
use breccia_node::{Node, Severity};
use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Scan;
use breccia_types::{ShardId, Table, TableOptions};
use bytes::Bytes;

use crate::backups::{back_up, listed, new_key, settings};
use crate::support::{key, put};

const SHARD: ShardId = ShardId::new(0);
const ROWS: u32 = 32;

/// Starts nodes with one shard, whose incompressible rows are in a file on each of them.
async fn cluster_with_rows(nodes: usize) -> (Cluster, Arc<Table>) {
    let cluster = Cluster::start_with(nodes, |it| it.shards = it.shards.map(|_| 1)).await;
    cluster.settled(nodes, 0).await;
    let first = &cluster.nodes[0];
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..ROWS {
        let value: Bytes = (0..8_192).map(|_| rand::random::<u8>()).collect();
        first.write(&table, table.put(key(row), value), None).await.expect("writes");
    }
    cluster.settled(nodes, 0).await;
    first.compact_table("t", b"", None).await.expect("compacts");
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
        let check = node.check(SHARD, false).await;
        check.is_ok_and(|check| check.is_equal() && check.replicas.len() == 3)
    })
    .await;
}

async fn severity_of_damage(node: &Node) -> Option<Severity> {
    let mut findings = node.doctor().await.expect("findings").into_iter();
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
    let check = node.check(SHARD, false).await.expect("checks");
    let unreadable = check.replicas.iter().filter(|it| it.verdict != Verdict::Undecided);
    assert_eq!(unreadable.count(), 2, "{check:?}");
    wait_until_repaired(node).await;
    assert_eq!(node.count(&table).await, Ok(ROWS.into()));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_keeps_voting_while_another_node_is_down() {
    let (mut cluster, table) = cluster_with_rows(3).await;
    cluster.nodes.pop().expect("a node").shutdown().await;
    damage(cluster.directories[1].path());
    let node = &cluster.nodes[0];
    wait_until("the damage is reported", async || {
        node.check(SHARD, false).await.is_ok()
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
    node.enable_backups(settings(store.path(), &new_key()));
    let intact = back_up(node).await.expect("backs up").number;
    damage(cluster.directories[0].path());
    let reason = back_up(node).await.expect_err("fails");
    assert!(reason.contains("does not match its checksums"), "{reason}");
    assert_eq!(listed(node).await, [intact]);
    assert_eq!(severity_of_damage(node).await, Some(Severity::Critical));
    assert!(node.get(&table, &key(0)).await.expect("reads").is_some());

    // Inverting the byte again restores the file.
    damage(cluster.directories[0].path());
    assert!(node.check(SHARD, false).await.expect("checks").is_equal());
    back_up(node).await.expect("backs up");
    cluster.shut_down().await;
}
