//! A node returns from an old copy of its data directory, and acknowledged writes are lost.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::check::Verdict;
use breccia_node::{Node, NodeConfig, Severity, ShardRole};
use breccia_testkit::cluster::{Cluster, config, free_address, open_again, shut_down};
use breccia_testkit::files::killed;
use breccia_testkit::waiting::wait_until;
use breccia_types::{ShardId, Table, TableOptions};

use crate::support::{key, put};

const SHARD: ShardId = ShardId::new(0);
const LOST_ROW: u32 = 1;

fn listen_at(config: &mut NodeConfig, address: &str) {
    address.clone_into(&mut config.peering.as_mut().expect("in a cluster").listen);
    config.shards = config.shards.map(|_| 1);
}

async fn restart(directory: &Path, address: &str) -> Node {
    open_again(|| {
        let mut config = config(directory, &[]);
        listen_at(&mut config, address);
        config
    })
    .await
}

/// Loses writes that nodes 0 and 2 have acknowledged, by reverting node 2. Node 0 returns last,
/// either from a kill or from a shutdown.
async fn lose_writes(is_killed: bool) -> (Cluster, Arc<Table>) {
    let cluster = Cluster::start_with(3, |it| listen_at(it, &free_address(&[]))).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    cluster.settled(3, 0).await;
    let Cluster { mut nodes, mut directories } = cluster;
    let addresses: Vec<_> = nodes.iter().map(|node| node.cluster().peer_address()).collect();
    nodes.remove(1).shutdown().await;
    put(&nodes[0], &table, 0).await;
    let old_copy = killed(directories[2].path());
    let began = Instant::now();
    let mut row = LOST_ROW;
    while row < 20 || began.elapsed() < Duration::from_secs(2) {
        put(&nodes[0], &table, row).await;
        row += 1;
    }
    let after_kill = killed(directories[0].path());
    shut_down(&nodes).await;
    drop(nodes);
    directories[2] = old_copy;
    if is_killed {
        directories[0] = after_kill;
    }

    let start = |at: usize| restart(directories[at].path(), &addresses[at]);
    let (second, third) = tokio::join!(start(1), start(2));
    put(&second, &table, 0).await;
    assert_eq!(second.get(&table, &key(LOST_ROW)).await, Ok(None));
    let nodes = vec![start(0).await, second, third];
    (Cluster { nodes, directories }, table)
}

async fn wait_for_finding(node: &Node) {
    wait_until("the loss is reported", async || {
        node.reports().doctor().await.unwrap_or_default().iter().any(|it| {
            it.severity == Severity::Critical
                && it.message.contains("conflicting histories")
                && it.message.contains("s0")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_reports_the_loss_of_writes_that_it_had_not_flushed() {
    let (cluster, table) = lose_writes(true).await;
    wait_for_finding(&cluster.nodes[1]).await;
    put(&cluster.nodes[1], &table, 0).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_applied_lost_writes_stays_out_of_service() {
    let (cluster, table) = lose_writes(false).await;
    let (minority, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let replica = || minority.reports().status().shards.remove(0);
    wait_until("the replica stops", async || replica().role == ShardRole::Stopped).await;
    wait_for_finding(other).await;
    let findings = other.reports().doctor().await.expect("findings");
    let is_advised =
        findings.iter().any(|it| it.subject == "s0" && it.advice.contains("Conflicting histories"));
    assert!(is_advised, "{findings:?}");
    assert!(minority.reports().check_serving().is_err_and(|it| it.contains("conflicting history")));

    let check = other.cluster().check(SHARD, false).await.expect("checks");
    let equal = check.replicas.iter().filter(|it| it.verdict == Verdict::Equal);
    assert_eq!((equal.count(), check.is_equal()), (2, false), "{check:?}");
    // A replica that has merely failed would be restarted during this time.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(2) {
        put(other, &table, 0).await;
        assert!(replica().role == ShardRole::Stopped && replica().quarantined.is_some());
    }
    cluster.shut_down().await;
}
