//! Balancing by load.

use std::collections::BTreeSet;

use breccia_node::{LoadReport, Node, PlanOptions};
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_testkit::waiting::wait_until;
use breccia_types::ShardId;

/// Has a node report a steady load on some slots until the cluster's report meets a condition.
async fn sustain(node: &Node, slots: &[u16], what: &str, is_so: impl Fn(&LoadReport) -> bool) {
    wait_until(what, async || {
        node.activity().slots.backfill(slots, 1_000);
        let plan = node.cluster().plan(PlanOptions::default()).await;
        plan.is_ok_and(|plan| plan.load.as_ref().is_some_and(&is_so))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_shard_is_split_and_spread_once_balancing_is_on_and_hot_slots_are_reported() {
    let cluster = Cluster::start(3).await;
    cluster.at_rest().await;
    let node = &cluster.nodes[1];
    let slots = [100, 200];
    let has_note =
        |load: &LoadReport, text: &str| load.notes.iter().any(|note| note.contains(text));

    node.cluster().set_load_balancing(false).await.expect("turns it off");
    sustain(node, &slots, "the overload is reported", |load| {
        has_note(load, "100 % of the requests (200/s); balancing by load is off")
    })
    .await;
    assert!(!node.placement().has_ended(ShardId::new(0)));

    node.cluster().set_load_balancing(true).await.expect("turns it on");
    sustain(node, &slots, "two nodes have one hot slot each", |load| {
        let rates: BTreeSet<_> = load.nodes.iter().map(|it| it.requests_per_second).collect();
        rates == BTreeSet::from([0, 100])
            && has_note(load, "slot 100 of s4 has 50 %")
            && has_note(load, "slot 200 of s5 has 50 %")
            && has_note(load, "no transfer or split would help")
    })
    .await;
    // A request for a plan first brings the node up to date.
    node.cluster().plan(PlanOptions::default()).await.expect("a plan");
    assert_eq!(node.placement().slot_range(ShardId::new(SHARDS)), Some(0..=149));
    assert_eq!(node.placement().split_count(), 1);
    cluster.shut_down().await;
}
