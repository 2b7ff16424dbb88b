//! Splits that overlap with the absence of a node, with other splits and with changes of replicas.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::Node;
use breccia_shard::split::seal;
use breccia_testkit::cluster::{Cluster, config, open_again, settled, trimmed};
use breccia_testkit::waiting::wait_until;
use breccia_types::{MemberStatus, NodeId, ShardId, Slot, Table, TableOptions};
use bytes::Bytes;

use crate::splitting::{ROWS, assert_equal_replicas, filled};
use crate::support::{assert_rows, key, put};

/// Starts three nodes with one shard and its rows, and stops the third, whose id it returns.
async fn with_one_node_away(replace_after: Duration) -> (Cluster, Arc<Table>, NodeId) {
    let mut cluster = Cluster::start_with(3, |config| {
        config.shards = config.shards.map(|_| 1);
        config.replace_after = replace_after;
        config.retained_log_bytes_max = 0;
    })
    .await;
    let table = filled(&cluster.nodes[0]).await;
    cluster.settled(3, 0).await;
    let away = cluster.nodes.pop().expect("a node");
    away.shutdown().await;
    (cluster, table, away.id())
}

/// Seals the only shard directly. The placement driver would wait for the node that is away.
async fn seal_and_write(node: &Node, table: &Table) {
    node.command(Slot::from_crc(0), vec![seal(8_000)]).await.expect("seals");
    for row in ROWS..2 * ROWS {
        put(node, table, row).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_gets_the_sealed_parent_by_snapshot_derives_the_children() {
    let (mut cluster, table, _) = with_one_node_away(Duration::from_secs(3_600)).await;
    let first = cluster.nodes[0].clone();
    // This exceeds the log that a leader keeps for a replica that is behind.
    let bulk = first.create_table("bulk", TableOptions::default()).await.expect("creates");
    let value = Bytes::from(vec![7; 4 << 20]);
    for _ in 0..80 {
        first.write(&bulk, bulk.put(key(0), value.clone()), None).await.expect("writes");
    }
    seal_and_write(&first, &table).await;
    let sent =
        |nodes: &[Node]| nodes.iter().map(|it| it.reports().metrics().snapshots_sent).sum::<u64>();
    let sent_before = sent(&cluster.nodes);

    let back = open_again(|| config(cluster.directories[2].path(), &[&first])).await;
    trimmed(&first).await;
    settled(&first, 3, 0).await;
    assert_eq!(sent(&cluster.nodes), sent_before + 1, "only the parent is copied");
    assert_rows(&back, &table, 0..2 * ROWS).await;
    assert_equal_replicas(&first).await;
    cluster.nodes.push(back);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_the_seal_and_was_replaced_gets_new_replicas_of_the_children() {
    let replace_after = Duration::from_secs(2);
    let (mut cluster, table, away) = with_one_node_away(replace_after).await;
    let first = cluster.nodes[0].clone();
    seal_and_write(&first, &table).await;
    let replicas_on = |node| {
        let placement = first.placement();
        let held = placement.shards().filter_map(|(shard, _)| placement.replica_on(shard, node));
        held.map(|place| place.replica).collect::<Vec<_>>()
    };
    let missed = replicas_on(away);
    assert_eq!(missed.len(), 2);
    cluster.join_with(&|config| config.replace_after = replace_after).await;
    let is_replaced = async || replicas_on(away).is_empty();
    wait_until("the children do without the absent node", is_replaced).await;
    let is_retired = async || first.placement().splits().is_empty();
    wait_until("the split ends although that node has not returned", is_retired).await;
    for row in 2 * ROWS..3 * ROWS {
        put(&first, &table, row).await;
    }

    let back = open_again(|| config(cluster.directories[2].path(), &[&first])).await;
    let substitute = cluster.nodes.pop().expect("a node");
    first
        .cluster()
        .mark(&substitute.cluster().peer_address(), MemberStatus::Draining)
        .await
        .expect("drains");
    let is_back = async || replicas_on(away).len() == 2 && replicas_on(substitute.id()).is_empty();
    wait_until("the children are back on the node", is_back).await;
    substitute.shutdown().await;
    settled(&first, 3, 0).await;
    assert!(replicas_on(away).iter().all(|replica| !missed.contains(replica)));
    assert_rows(&back, &table, 0..3 * ROWS).await;
    assert_equal_replicas(&first).await;
    cluster.nodes.push(back);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_splits_at_different_slots_one_happens_even_while_replicas_are_added() {
    let one_shard = |config: &mut breccia_node::NodeConfig| {
        config.shards = config.shards.map(|_| 1);
    };
    let mut cluster = Cluster::start_with(2, one_shard).await;
    let [first, second] = [0, 1].map(|at| cluster.nodes[at].clone());
    let table = filled(&first).await;
    cluster.settled(1, 1).await;
    let parent = ShardId::new(0);
    let (lower, upper, ()) = tokio::join!(
        first.splits().split(parent, Some(1_000)),
        second.splits().split(parent, Some(9_000)),
        cluster.join()
    );
    let at = match (lower, upper) {
        (Ok(_), Err(_)) => 1_000,
        (Err(_), Ok(_)) => 9_000,
        both => panic!("{both:?}"),
    };
    trimmed(&first).await;
    cluster.settled(3, 0).await;
    let slots: Vec<_> = first.placement().shards().map(|(_, slots)| slots).collect();
    assert_eq!(slots, [0..=at - 1, at..=16_383]);
    assert_rows(&cluster.nodes[2], &table, 0..ROWS).await;
    assert_equal_replicas(&first).await;
    cluster.shut_down().await;
}
