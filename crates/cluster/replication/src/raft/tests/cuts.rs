//! Holds and pins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::support::{Cluster, Options, SHARD, command, replica, timing, wait_for};
use crate::consensus::ShardConsensus;
use crate::raft::{CutError, CutToken, HOLD_MAX, Held, RaftGroup, Timing};

const ONE: CutToken = CutToken::new(1);
const OTHER: CutToken = CutToken::new(2);

/// Options with which no pin expires during a test.
fn long_pins() -> Options {
    let timing = Timing { apply_stall_max: Duration::from_secs(120), ..timing() };
    Options { timing, ..Options::default() }
}

/// The leader and a follower of a group of three, after all replicas have applied a write.
async fn leader_and_follower(cluster: &Cluster) -> (u64, u64) {
    cluster.write("before").await;
    cluster.agree(&[1, 2, 3]).await;
    let leader = cluster.leader().await;
    (leader, leader % 3 + 1)
}

fn group(cluster: &Cluster, number: u64) -> Arc<RaftGroup> {
    cluster.group(number).expect("a group")
}

/// Starts a hold, and retries if a busy machine lets it expire.
async fn hold(group: &RaftGroup) -> Held {
    let mut held = None;
    wait_for("a hold", async || {
        held = group.hold(ONE).await.ok();
        held.is_some()
    })
    .await;
    held.expect("a hold")
}

async fn transfer(cluster: &Cluster, to: u64) {
    wait_for("the transfer", async || {
        let leader = cluster.leader().await;
        leader == to || group(cluster, leader).transfer_leader(replica(to)).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_hold_has_kept_proposals_out_of_the_log_and_rejected_none() {
    let cluster = Cluster::with_voters(3).await;
    wait_for("a hold is confirmed in time", async || {
        let leader = group(&cluster, cluster.leader().await);
        let held = hold(&leader).await;
        assert!(leader.group_status().applied >= held.index);
        let proposal = leader.propose(vec![command("held")]);
        leader.abandon_cut(OTHER);
        let second = leader.hold(OTHER).await;
        // Without the hold, the proposal would be in the log by now.
        tokio::time::sleep(HOLD_MAX / 10).await;
        let last = leader.group_status().last_index;
        if leader.confirm_hold(ONE, held.term, held.index).await.is_err() {
            return false;
        }
        assert_eq!((second, last), (Err(CutError::Busy), held.index));
        proposal.await.expect("is applied");
        true
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_ends_by_itself_and_cannot_be_confirmed_afterward() {
    let cluster = Cluster::start(1).await;
    cluster.write("before").await;
    let (leader, began) = (group(&cluster, 1), Instant::now());
    let held = hold(&leader).await;
    cluster.propose(1, "held").await.expect("is applied");
    assert!(began.elapsed() >= HOLD_MAX - Duration::from_millis(1));
    assert_eq!(leader.confirm_hold(ONE, held.term, held.index).await, Err(CutError::HoldExpired));
    // A duplicate of the first request starts another hold, which does not revive the first.
    hold(&leader).await;
    assert_eq!(leader.confirm_hold(ONE, held.term, held.index).await, Err(CutError::HoldExpired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_elected_again_or_is_cut_off_confirms_no_hold() {
    let cluster = Cluster::with_voters(3).await;
    let (first, follower) = leader_and_follower(&cluster).await;
    assert_eq!(group(&cluster, follower).hold(ONE).await, Err(CutError::NotLeader));
    let leader = group(&cluster, first);
    let held = hold(&leader).await;
    transfer(&cluster, follower).await;
    transfer(&cluster, first).await;
    assert_eq!(leader.confirm_hold(ONE, held.term, held.index).await, Err(CutError::NotLeader));

    let held = hold(&leader).await;
    cluster.isolate(first);
    assert!(leader.confirm_hold(ONE, held.term, held.index).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pinned_replica_stops_at_exactly_its_index_until_it_is_released() {
    let cluster = Cluster::with_voters_and(3, long_pins()).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let pinned = group(&cluster, follower);
    let index = group(&cluster, leader).group_status().last_index.next();
    let mut pin = pinned.pin(ONE, index).expect("pins");
    assert_eq!(pinned.pin(OTHER, index).err(), Some(CutError::Busy));
    for text in ["at", "after", "later"] {
        cluster.write(text).await;
    }
    pin.reached().await.expect("reaches the index");
    wait_for("later entries are committed", async || {
        pinned.group_status().committed > index.next()
    })
    .await;
    assert_eq!(pinned.group_status().applied, index);
    assert_eq!(pin.release(), Ok(()));
    assert_eq!(cluster.agree(&[1, 2, 3]).await.last().expect("a command"), "later");
    assert_eq!(pinned.pin(OTHER, index).err(), Some(CutError::Passed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_ends_by_itself_and_its_release_says_so() {
    let cluster = Cluster::start(1).await;
    cluster.write("before").await;
    let leader = group(&cluster, 1);
    let mut pin = leader.pin(ONE, leader.group_status().last_index).expect("pins");
    pin.reached().await.expect("is at the index");
    cluster.propose(1, "after").await.expect("is applied");
    assert_eq!(pin.release(), Err(CutError::PinExpired));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pinned_follower_that_is_elected_gives_up_its_pin() {
    let cluster = Cluster::with_voters_and(3, long_pins()).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let index = group(&cluster, leader).group_status().last_index;
    let pin = group(&cluster, follower).pin(ONE, index).expect("pins");
    transfer(&cluster, follower).await;
    cluster.write("after").await;
    assert_eq!(pin.release(), Err(CutError::Elected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pinned_replica_that_installs_a_snapshot_gives_up_its_pin() {
    let cluster = Cluster::start_with(2, Options { log_bytes_max: 32 << 10, ..long_pins() }).await;
    wait_for("the log is purged", async || {
        cluster.write(&"x".repeat(4_000)).await;
        cluster.status(1).is_some_and(|status| status.purged.get() > 1)
    })
    .await;
    let (learner, index) = (group(&cluster, 2), group(&cluster, 1).group_status().last_index);
    let mut pin = learner.pin(ONE, index).expect("pins");
    cluster.add_learner(2).await;
    assert_eq!(pin.reached().await, Err(CutError::Installing));
    cluster.write("after").await;
    cluster.agree(&[1, 2]).await;
    assert!(cluster.machines(2).installs(SHARD, replica(2)) > 0);
    let index = group(&cluster, 1).group_status().last_index;
    learner.pin(OTHER, index).expect("can be pinned again");
}
