//! Nodes with weights, and nodes that have stepped down.

use breccia_node::Weight;
use breccia_testkit::cluster::{Cluster, SHARDS, config, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_types::ShardId;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_follow_the_weights_also_when_one_changes() {
    let mut cluster =
        Cluster::start_with(1, |it| (it.shards, it.replicas) = (Some(12), Some(1))).await;
    cluster.join_with(&|it| it.weight = Weight::new(500).expect("a weight")).await;
    let large = cluster.nodes.pop().expect("a node");
    let (first, id) = (&cluster.nodes[0], large.id());
    let held = |node| first.placement().held_by(node).count();
    // The ring keeps each node within a quarter of its share, rounded outward.
    wait_until("the large node has most", async || held(first.id()) <= 3 && held(id) >= 9).await;
    large.shutdown().await;
    drop(large);
    let equal = open_again(|| config(cluster.directories[1].path(), &[first])).await;
    wait_until("the shares are even", async || held(first.id()) >= 4 && held(id) <= 8).await;
    cluster.nodes.push(equal);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_stepped_down_keeps_its_replicas_but_no_leaders() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    let [first, second, last] = &cluster.nodes[..] else { panic!("three nodes") };
    for node in [first, second] {
        last.cluster().step_down(&node.cluster().peer_address(), false).await.expect("steps down");
    }
    let error = first
        .cluster()
        .step_down(&last.cluster().peer_address(), false)
        .await
        .expect_err("is rejected");
    assert!(
        error
            .to_string()
            .starts_with(&format!("{} is the last node", last.cluster().peer_address()))
    );
    let leads_all =
        async || last.leads(ShardId::META) && last.cluster().led_shards().len() == SHARDS as usize;
    wait_until("one node leads everything", leads_all).await;
    cluster.settled(3, 0).await;
    let findings = last.reports().doctor().await.expect("findings");
    assert_eq!(findings.iter().filter(|it| it.message.contains("stepped down")).count(), 2);

    last.cluster().step_down(&first.cluster().peer_address(), true).await.expect("is undone");
    wait_until("it leads again", async || first.cluster().led_shards().len() == 2).await;
    assert_eq!(second.cluster().led_shards(), []);
    cluster.shut_down().await;
}
