//! Lost replies, dead peers, and machines that do not apply.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_raft::{Append, Ballot, LogId, Message, Moment};
use breccia_transport::{Peer, duplex};
use breccia_types::{LogIndex, NodeId, ShardId};
use bytes::Bytes;
use tokio::time::Instant;

use super::support::{Cluster, Options, SHARD, assert_once, replica, wait_for};
use crate::consensus::{ApplyError, ProposeError};
use crate::raft::freshness::ReplicaStamp;
use crate::raft::peers::PeerMessage;
use crate::raft::wire;
use crate::raft::{GroupHealth, Role, Timing};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_replies_and_broken_streams_lose_nothing_and_repeat_nothing() {
    let cluster = Arc::new(Cluster::with_voters(3).await);
    let load = cluster.load("w");
    for round in 0..10 {
        cluster.net.losing.store(3, Ordering::Relaxed);
        let leader = NodeId::new(cluster.leader().await);
        let other = NodeId::new(round % 3 + 1);
        if other != leader {
            cluster.net.cut(&[leader], &[other]);
        }
        tokio::time::sleep(Duration::from_millis(60)).await;
        cluster.net.heal();
    }
    let acknowledged = load.stop().await;
    assert!(!acknowledged.is_empty());
    cluster.write("last").await;
    assert_once(&cluster.agree(&[1, 2, 3]).await, &acknowledged);
}

/// Whatever becomes of a long entry on its way, it is not missed for as long as it might take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_entry_that_is_lost_is_sent_again_soon() {
    const LONG: usize = 24 << 20;
    let cluster = Cluster::with_voters(3).await;
    let behind = cluster.leader().await % 3 + 1;
    let faults = ["its replica opens late", "the stream breaks", "it crashes meanwhile"];
    for (round, fault) in faults.iter().enumerate() {
        cluster.crash(behind).await;
        cluster.write(&format!("{round}{}", "x".repeat(LONG))).await;
        match round {
            0 => cluster.start_node_slowly(behind, Duration::from_secs(1)).await,
            1 => {
                *cluster.net.bulk_breaks_after.lock() = Some(LONG / 2);
                let sent = cluster.net.bulk_bytes.load(Ordering::Relaxed);
                cluster.start_node(behind).await;
                wait_for("it breaks", async || {
                    cluster.net.bulk_bytes.load(Ordering::Relaxed) > sent
                })
                .await;
                *cluster.net.bulk_breaks_after.lock() = None;
            }
            _ => {
                *cluster.net.bytes_per_second.lock() = Some(LONG);
                cluster.start_node(behind).await;
                tokio::time::sleep(Duration::from_millis(500)).await;
                cluster.crash(behind).await;
                *cluster.net.bytes_per_second.lock() = None;
                cluster.start_node(behind).await;
            }
        }
        let started = Instant::now();
        cluster.agree(&[1, 2, 3]).await;
        assert!(started.elapsed() < Duration::from_secs(5), "{fault}: {:?}", started.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_peer_causes_few_calls() {
    let cluster = Cluster::with_voters(3).await;
    let dead = cluster.leader().await % 3 + 1;
    cluster.crash(dead).await;
    cluster.write("x").await;
    let before = cluster.net.failures.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(2)).await;
    let failures = cluster.net.failures.load(Ordering::Relaxed) - before;
    // Heartbeats every 60 ms, and a few attempts to replicate.
    assert!(failures < 100, "{failures} attempts in 2 s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_appends_but_does_not_apply_gives_up_its_leadership() {
    let cluster = Arc::new(Cluster::with_voters(3).await);
    let frozen = cluster.leader().await;
    cluster.write("before").await;
    cluster.machines(frozen).set(|faults| faults.is_frozen = true);
    let proposing = Arc::clone(&cluster);
    let stuck = tokio::spawn(async move { proposing.propose(frozen, "stuck").await });
    wait_for("another leads", async || cluster.leaders().iter().any(|leader| *leader != frozen))
        .await;
    cluster.write("after").await;
    assert_ne!(cluster.leader().await, frozen);
    cluster.machines(frozen).set(|faults| faults.is_frozen = false);
    let applied = cluster.agree(&[1, 2, 3]).await;
    assert_eq!(applied, ["before", "stuck", "after"]);
    let outcome = stuck.await.expect("no panic");
    assert!(matches!(outcome, Ok(()) | Err(ProposeError::Unknown)), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_replica_of_the_meta_shard_gets_ahead_of_a_leader_that_is_slow_to_apply() {
    let timing = Timing { apply_stall_max: Duration::from_secs(60), ..Timing::default() };
    let options = Options { shard: ShardId::META, timing, ..Options::default() };
    let cluster = Arc::new(Cluster::with_voters_and(3, options).await);
    cluster.write("before").await;
    cluster.agree(&[1, 2, 3]).await;
    let slow = cluster.leader().await;
    let status = |number| cluster.status(number).expect("a replica");
    let propose = |text: &'static str| {
        let cluster = Arc::clone(&cluster);
        tokio::spawn(async move { cluster.propose(slow, text).await })
    };
    let before = status(slow).committed;

    cluster.machines(slow).set(|faults| faults.is_frozen = true);
    let first = propose("first");
    wait_for("the entry is committed", async || status(slow).committed > before).await;
    // The message with the next entry would tell the followers of that commit.
    let second = propose("second");
    wait_for("all replicas have the next entry", async || {
        (1..=3).all(|number| status(number).last_index > before.next())
    })
    .await;
    let followers = (1..=3).filter(|number| *number != slow);
    let announced: Vec<_> = followers.map(|number| status(number).committed).collect();
    let applied = [1, 2, 3].map(|number| cluster.content(number).commands);
    cluster.machines(slow).set(|faults| faults.is_frozen = false);

    assert_eq!(announced, [before; 2]);
    assert_eq!(applied, [["before"]; 3]);
    for proposal in [first, second] {
        proposal.await.expect("no panic").expect("the entry is applied");
    }
    assert_eq!(cluster.agree(&[1, 2, 3]).await, ["before", "first", "second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_machine_fails_is_started_again_and_catches_up() {
    let cluster = Cluster::with_voters(3).await;
    let failing = cluster.leader().await % 3 + 1;
    cluster.machines(failing).set(|faults| faults.delays_restart = true);
    cluster.machines(failing).set(|faults| faults.fails_apply = true);
    cluster.write("one").await;
    wait_for("the replica fails", async || {
        let health = cluster.status(failing).map(|status| status.health);
        matches!(health, Some(GroupHealth::Restarting { .. }))
    })
    .await;
    cluster.machines(failing).set(|faults| faults.delays_restart = false);
    cluster.write("two").await;
    assert_eq!(cluster.agree(&[1, 2, 3]).await, ["one", "two"]);
    wait_for("it is healthy", async || {
        cluster.status(failing).is_some_and(|status| status.health == GroupHealth::Running)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_room_waits_and_goes_on_when_there_is_some() {
    let cluster = Cluster::with_voters(3).await;
    let full = cluster.leader().await % 3 + 1;
    cluster.machines(full).set(|faults| faults.is_disk_full = true);
    cluster.write("one").await;
    wait_for("it says so", async || {
        let health = cluster.status(full).map(|status| status.health);
        matches!(health, Some(GroupHealth::DiskFull { .. }))
    })
    .await;
    assert_eq!(cluster.status(full).map(|status| status.role), Some(Role::Follower));
    cluster.machines(full).set(|faults| faults.is_disk_full = false);
    assert_eq!(cluster.agree(&[1, 2, 3]).await, ["one"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_room_proposals_are_refused_and_those_in_an_entry_are_unknown_but_not_lost() {
    let cluster = Cluster::with_voters(1).await;
    cluster.write("before").await;
    cluster.machines(1).set(|faults| faults.is_disk_full = true);
    assert_eq!(cluster.propose(1, "in an entry").await, Err(ProposeError::Unknown));
    let refused = cluster.propose(1, "refused").await;
    assert!(matches!(refused, Err(ProposeError::Apply(ApplyError::ReadOnly { .. }))));
    cluster.machines(1).set(|faults| faults.is_disk_full = false);
    wait_for("it has room", async || {
        cluster.status(1).is_some_and(|status| status.health == GroupHealth::Running)
    })
    .await;
    cluster.write("after").await;
    assert_eq!(cluster.agree(&[1]).await, ["before", "in an entry", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_fails_again_and_again_is_given_up_and_named() {
    let cluster = Cluster::with_voters(3).await;
    let failing = cluster.leader().await % 3 + 1;
    cluster.write("one").await;
    wait_for("it is given up", async || {
        cluster.machines(failing).set(|faults| faults.fails_apply = true);
        cluster.write("more").await;
        let health = cluster.status(failing).map(|status| status.health);
        matches!(health, Some(GroupHealth::Quarantined { reason }) if reason.contains("broken"))
    })
    .await;
    let refused = cluster.propose(failing, "refused").await;
    assert!(matches!(refused, Err(ProposeError::Failed { .. })), "{refused:?}");
    assert_eq!(cluster.status(failing).map(|status| status.role), Some(Role::Stopped));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transient_storage_errors_never_quarantine_a_replica() {
    let cluster = Cluster::with_voters(3).await;
    let failing = cluster.leader().await % 3 + 1;
    cluster.machines(failing).set(|faults| faults.transient_failures = 8);
    cluster.write("one").await;
    assert_eq!(cluster.agree(&[1, 2, 3]).await, ["one"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_for_another_replica_is_not_taken() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let handler = cluster.replicas(1).expect("a node").handler();
    let peer = Peer { node: NodeId::new(7), incarnation: 1 };
    // From a leader of a much later term.
    let peer_message = |to: u64| PeerMessage {
        shard: SHARD,
        from: replica(7),
        to: replica(to),
        message: Message::Append(Append {
            ballot: Ballot::new(100, replica(7)),
            previous: LogId::default(),
            entries: Vec::new(),
            committed: LogIndex::default(),
            sent: Moment::default(),
        }),
        proof: None,
        stamp: ReplicaStamp::default(),
    };
    let deliver = async |to: u64| {
        let (ours, _sent, incoming) = duplex(1);
        let frame = wire::encode_frame(&[peer_message(to)]);
        incoming.send(Ok(frame)).await.expect("a stream");
        drop(incoming);
        handler.on_open(peer, wire::MESSAGES, Bytes::new(), ours).await;
        cluster.status(1).map(|status| status.term)
    };
    assert_eq!(deliver(2).await, Some(1));
    assert_eq!(deliver(1).await, Some(100));
}
