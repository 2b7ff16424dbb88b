//! Plans and stop checks, which predict what the cluster then does.

use std::collections::BTreeSet;

use breccia_node::{MoveAction, PlanOptions};
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_testkit::waiting::wait_until;
use breccia_types::{MemberStatus, RequestError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_ends_in_the_placement_that_was_planned_for_it() {
    let cluster = Cluster::start(4).await;
    let node = &cluster.nodes[1];
    wait_until("no move is ahead", async || {
        node.cluster().plan(PlanOptions::default()).await.is_ok_and(|plan| plan.moves.is_empty())
    })
    .await;
    // The plan comes from the meta shard's leader, which may know of a move before this node does.
    // Each request for a plan first brings the node up to date.
    assert!(node.cluster().plan(PlanOptions::default()).await.expect("a plan").moves.is_empty());
    let replicas = || -> BTreeSet<_> {
        let placement = node.placement();
        let of = |(shard, _)| placement.replicas(shard).iter().map(move |it| (shard, it.node));
        placement.shards().flat_map(of).collect()
    };
    let (before, leaving) = (replicas(), &cluster.nodes[3]);
    let mut options = PlanOptions::default();
    options.drain = vec![leaving.cluster().peer_address()];
    let plan = node.cluster().plan(options.clone()).await.expect("a plan");
    assert_eq!((plan.replicas_min, plan.stuck.len()), (3, 0));
    assert_eq!(replicas(), before, "planning changes nothing");

    let mut expected = before.clone();
    for step in &plan.moves {
        match step.action {
            MoveAction::Copy => assert!(expected.insert((step.shard, step.node))),
            MoveAction::Remove => assert!(expected.remove(&(step.shard, step.node))),
            _ => assert!(expected.contains(&(step.shard, step.node))),
        }
    }
    assert!(expected != before && expected.iter().all(|(_, on)| *on != leaving.id()));
    node.cluster()
        .mark(&leaving.cluster().peer_address(), MemberStatus::Draining)
        .await
        .expect("drains");
    wait_until("the plan is carried out", async || replicas() == expected).await;

    options.replicas = Some(0);
    let rejected = node.cluster().plan(options).await;
    assert!(matches!(rejected, Err(RequestError::InvalidArgument { argument: "replicas", .. })));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_with_two_replicas_copies_before_it_removes_and_ends_with_both_caught_up() {
    let mut cluster = Cluster::start(1).await;
    cluster.nodes[0].cluster().set_replicas(2).await.expect("sets");
    cluster.join().await;
    cluster.join().await;
    let node = &cluster.nodes[0];
    let leaving = &cluster.nodes[1];
    wait_until("the replicas have stopped moving", async || {
        node.placement().held_by(leaving.id()).next().is_some()
            && node.cluster().plan(PlanOptions::default()).await.is_ok_and(|it| it.moves.is_empty())
    })
    .await;
    let mut options = PlanOptions::default();
    options.drain = vec![leaving.cluster().peer_address()];
    let plan = node.cluster().plan(options).await.expect("a plan");
    let mut copied = BTreeSet::new();
    for step in &plan.moves {
        copied.extend((step.action == MoveAction::Copy).then_some(step.shard));
        assert!(step.action != MoveAction::Remove || copied.contains(&step.shard), "{plan:?}");
    }

    let address = leaving.cluster().peer_address();
    node.cluster().mark(&address, MemberStatus::Draining).await.expect("drains");
    wait_until("the node is empty", async || {
        let placement = node.placement();
        assert!(placement.shards().all(|(shard, _)| placement.replicas(shard).len() >= 2));
        placement.held_by(leaving.id()).next().is_none()
    })
    .await;
    for shard in node.reports().overview().await.expect("an overview").shards {
        assert!(shard.replicas.iter().all(|it| it.lag.is_none_or(|lag| lag < 8)), "{shard:?}");
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_for_disk_space_and_says_so() {
    let mut cluster = Cluster::start(1).await;
    cluster.nodes[0].cluster().set_replicas(1).await.expect("sets");
    cluster.join_with(&|config| config.disk_reserve_bytes = Some(u64::MAX)).await;
    let node = &cluster.nodes[0];
    node.cluster()
        .mark(&node.cluster().peer_address(), MemberStatus::Draining)
        .await
        .expect("drains");
    wait_until("the plan and the doctor name the cause", async || {
        let plan = node.cluster().plan(PlanOptions::default()).await.unwrap_or_default();
        let findings = node.reports().doctor().await.unwrap_or_default();
        let blocked = plan.stuck.iter().filter(|(_, reason)| reason.contains("disk space"));
        u32::try_from(blocked.count()) == Ok(SHARDS)
            && plan.moves.is_empty()
            && findings.iter().any(|it| it.message.starts_with("lacks the disk space to drain"))
    })
    .await;

    cluster.join().await;
    let roomy = &cluster.nodes[2];
    wait_until("the node with space has every shard", async || {
        let placement = roomy.placement();
        placement.shards().all(|(shard, _)| placement.voters(shard).eq([roomy.id()]))
    })
    .await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_safe_to_stop_until_another_one_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let second = cluster.nodes[1].cluster().peer_address();
    let check = cluster.nodes[0].cluster().check_stop(&second).await.expect("a check");
    assert_eq!((check.member.node, check.needed_by), (cluster.nodes[1].id(), Vec::new()));

    let down = cluster.nodes.remove(2);
    down.shutdown().await;
    let check = cluster.nodes[0].cluster().check_stop(&second).await.expect("a check");
    assert_eq!(u32::try_from(check.needed_by.len()), Ok(SHARDS + 1));
    assert_eq!(check.unavailable.iter().map(|it| it.node).collect::<Vec<_>>(), [down.id()]);
    let check = cluster.nodes[0]
        .cluster()
        .check_stop(&down.cluster().peer_address())
        .await
        .expect("a check");
    assert_eq!(check.needed_by, []);

    let mut options = PlanOptions::default();
    options.drain = vec![second];
    let cause = format!("it waits for {}", down.cluster().peer_address());
    wait_until("the plan names the node that a drain would wait for", async || {
        let plan = cluster.nodes[0].cluster().plan(options.clone()).await.unwrap_or_default();
        plan.stuck.iter().any(|(_, reason)| reason.starts_with(&cause))
    })
    .await;
    cluster.shut_down().await;
}
