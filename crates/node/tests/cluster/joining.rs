//! Nodes that join late or together, and the voters of the meta shard.

use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_testkit::cluster::{Cluster, config, open_again, shut_down};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::TableOptions;
use futures::future::join_all;

fn set_zone(config: &mut NodeConfig, zone: &str) {
    config.peering.as_mut().expect("peering").zone = zone.to_owned();
}

async fn meta_replicas(node: &Node) -> usize {
    let overview = node.reports().overview().await.expect("an overview");
    overview.shards.last().expect("the meta shard").replicas.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_crashed_while_joining_joins_after_the_driver_has_given_up_on_it() {
    let cluster = Cluster::start_with(1, |config| config.shards = Some(1)).await;
    let first = &cluster.nodes[0];
    let directory = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let joining = runtime.spawn(Node::open(config(directory.path(), &[first])));
    while first.members().len() < 2 && !joining.is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    drop(joining);
    runtime.shutdown_background();
    wait_until("its replica is placed", async || meta_replicas(first).await == 2).await;
    wait_until("its replica is removed", async || meta_replicas(first).await == 1).await;

    let opening = open_again(|| config(directory.path(), &[first]));
    let second = tokio::time::timeout(PATIENCE, opening).await.expect("joins");
    cluster.settled(1, 1).await;
    shut_down([first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalog_survives_the_loss_of_the_zone_that_was_started_first() {
    let cluster = Cluster::start_with(3, |config| {
        config.shards = Some(1);
        set_zone(config, "a");
    })
    .await;
    cluster.settled(3, 0).await;
    let first = &cluster.nodes[0];
    let directory = tempfile::tempdir().expect("a directory");
    let opening = ["b", "c"].map(|zone| {
        let mut config = config(&directory.path().join(zone), &[first]);
        set_zone(&mut config, zone);
        Node::open(config)
    });
    let opened = join_all(opening).await;
    let others: Vec<_> = opened.into_iter().map(|node| node.expect("joins")).collect();
    wait_until("each zone has one voter of each shard", async || {
        let overview = first.reports().overview().await.expect("an overview");
        // A voter that makes way remains a learner.
        assert_eq!(overview.shards.last().expect("the meta shard").replicas.len(), 5);
        overview.shards.iter().all(|shard| {
            let voters = || shard.replicas.iter().filter(|replica| replica.votes);
            voters().count() == 3 && others.iter().all(|it| voters().any(|at| at.node == it.id()))
        })
    })
    .await;

    cluster.shut_down().await;
    wait_until("the other zones are ready", async || others.iter().all(Node::is_ready)).await;
    let table = others[0].create_table("t", TableOptions::default()).await.expect("creates");
    crate::support::put(&others[0], &table, 0).await;
    shut_down(&others).await;
}
