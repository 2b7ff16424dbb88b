//! Logs are cut, and replicas that are too far behind get the shard's files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use breccia_types::LogIndex;

use super::support::{Cluster, Options, SHARD, assert_once, replica, wait_for};
use crate::raft::{ChangeError, GroupHealth, ReplicaChange, RetentionLimits};

const LOG_BYTES_MAX: u64 = 32 << 10;

async fn cluster() -> Arc<Cluster> {
    let options = Options { log_bytes_max: LOG_BYTES_MAX, ..Options::default() };
    Arc::new(Cluster::with_voters_and(3, options).await)
}

/// Writes until the leader's log no longer has the entry at `past`. Returns what was written.
async fn outgrow(cluster: &Cluster, past: LogIndex) -> Vec<String> {
    let mut written = Vec::new();
    wait_for("the log is cut", async || {
        for _ in 0..50 {
            let text = format!("{} {:01000}", written.len(), 0);
            cluster.write(&text).await;
            written.push(text);
        }
        let leader = cluster.leader().await;
        cluster.status(leader).is_some_and(|status| status.purged > past)
    })
    .await;
    written
}

/// Crashes a follower and writes until it needs a snapshot.
async fn fall_behind(cluster: &Cluster) -> (u64, Vec<String>) {
    let behind = cluster.leader().await % 3 + 1;
    let last = cluster.status(behind).expect("a status").last_index;
    cluster.crash(behind).await;
    (behind, outgrow(cluster, last).await)
}

fn installs(cluster: &Cluster, node: u64) -> usize {
    cluster.machines(node).installs(SHARD, replica(node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_outgrows_its_budget_is_cut_to_what_is_durable() {
    let cluster = cluster().await;
    let written = outgrow(&cluster, LogIndex::new(20)).await;
    let status = cluster.status(cluster.leader().await).expect("a status");
    assert!(status.purged <= status.durable);
    wait_for("the log is shorter than what was written", async || {
        cluster.log_entries(cluster.leader().await) < u64::try_from(written.len()).expect("few")
    })
    .await;
    cluster.crash(cluster.leader().await).await;
    cluster.write("on").await;
    let leader = cluster.leader().await;
    assert_once(&cluster.agree(&[leader]).await, &written);
}

/// What it held when it was opened again counted as durable, though it had only been in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_failed_and_goes_on_keeps_the_log_that_its_disk_lacks() {
    let cluster = cluster().await;
    outgrow(&cluster, LogIndex::new(20)).await;
    let node = cluster.leader().await % 3 + 1;
    cluster.machines(node).set(|faults| faults.delays_restart = true);
    cluster.machines(node).set(|faults| faults.fails_apply = true);
    cluster.write("this is where it fails").await;
    wait_for("it fails", async || {
        let health = cluster.status(node).map(|status| status.health);
        matches!(health, Some(GroupHealth::Restarting { .. }))
    })
    .await;
    let failed_at = cluster.status(node).expect("a status").applied;
    cluster.machines(node).set(|faults| faults.delays_restart = false);
    wait_for("its log is cut after that", async || {
        for _ in 0..5 {
            cluster.write(&format!("{:01000}", 0)).await;
        }
        let purged = cluster.status(node).map_or(LogIndex::default(), |status| status.purged);
        let durable = cluster.machines(node).durable_index(SHARD, replica(node));
        assert!(purged <= durable, "its log begins after {purged}, its disk ends at {durable}");
        purged > failed_at
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_far_behind_is_caught_up_by_one_snapshot() {
    let cluster = cluster().await;
    let (behind, written) = fall_behind(&cluster).await;
    let before = installs(&cluster, behind);
    cluster.start_node(behind).await;
    cluster.write("after").await;
    assert_once(&cluster.agree(&[1, 2, 3]).await, &written);
    assert_eq!(installs(&cluster, behind), before + 1);
}

fn allow_retention(cluster: &Cluster, node_bytes_max: u64) {
    for replicas in (1..=3).filter_map(|node| cluster.replicas(node)) {
        let limits = RetentionLimits { node_bytes_max, shard_bytes_max: BTreeMap::new() };
        replicas.log_retention().set_limits(limits);
    }
}

/// The bytes that each running node retains.
fn retained(cluster: &Cluster) -> impl Iterator<Item = u64> {
    let running = (1..=3).filter_map(|node| cluster.replicas(node));
    running.map(|replicas| replicas.log_retention().bytes())
}

/// Crashes node 3, and writes until the others retain twice what a leader keeps in any case.
async fn retain_for_node_3(cluster: &Cluster) -> Vec<String> {
    // A new voter may still be waiting for its first snapshot.
    cluster.write("before").await;
    cluster.agree(&[1, 2, 3]).await;
    allow_retention(cluster, u64::MAX);
    cluster.crash(3).await;
    let mut written = Vec::new();
    wait_for("the entries are retained", async || {
        let text = format!("{} {:08000}", written.len(), 0);
        cluster.write(&text).await;
        written.push(text);
        retained(cluster).all(|bytes| bytes > 8 * LOG_BYTES_MAX)
    })
    .await;
    written
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_replica_catches_up_from_the_retained_log_of_a_new_leader() {
    let cluster = cluster().await;
    let written = retain_for_node_3(&cluster).await;
    let before = installs(&cluster, 3);
    let former = cluster.leader().await;
    cluster.crash(former).await;
    cluster.start_node(3).await;
    cluster.write("after").await;
    cluster.start_node(former).await;
    let applied = cluster.agree(&[1, 2, 3]).await;
    assert!(written.iter().all(|text| applied.iter().any(|it| it[..] == *text.as_bytes())));
    assert_eq!(installs(&cluster, 3), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_entries_are_purged_when_the_replica_returns_or_the_space_is_needed() {
    let cluster = cluster().await;
    for is_returning in [true, false] {
        let written = retain_for_node_3(&cluster).await;
        if is_returning {
            cluster.start_node(3).await;
        } else {
            allow_retention(&cluster, LOG_BYTES_MAX);
        }
        wait_for("the leader and the follower purge their logs", async || {
            let is_short = |node| cluster.log_entries(node) < written.len() as u64;
            is_short(1) && is_short(2) && retained(&cluster).all(|bytes| bytes <= LOG_BYTES_MAX)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_space_for_its_backlog_catches_up_once_it_has_applied_it() {
    let cluster = cluster().await;
    retain_for_node_3(&cluster).await;
    cluster.machines(3).set(|faults| faults.is_disk_full = true);
    cluster.start_node(3).await;
    let limits = RetentionLimits { node_bytes_max: 0, shard_bytes_max: BTreeMap::new() };
    cluster.replicas(3).expect("runs").log_retention().set_limits(limits);
    let running = cluster.group(3).and_then(|group| group.shared.replica()).expect("runs");
    let is_backlogged = || running.is_backlogged.load(Ordering::Relaxed);
    wait_for("the backlog is noticed", async || is_backlogged()).await;
    cluster.isolate(3);
    cluster.write("missed").await;
    cluster.net.heal();
    cluster.write("the others continue").await;

    cluster.machines(3).set(|faults| faults.is_disk_full = false);
    cluster.agree(&[1, 2, 3]).await;
    wait_for("the backlog is gone", async || !is_backlogged()).await;
}

/// Nothing was applied until every byte of the shard had been read, and the leader handed over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_serves_while_its_files_are_made_however_long_that_takes() {
    let cluster = cluster().await;
    let (behind, mut written) = fall_behind(&cluster).await;
    for node in 1..=3 {
        cluster.machines(node).set(|faults| faults.exports_take_long = true);
    }
    let (leader, before) = (cluster.leader().await, installs(&cluster, behind));
    cluster.start_node(behind).await;
    let exports = cluster.folder(leader).path().join("outgoing");
    wait_for("an export is begun", async || {
        std::fs::read_dir(&exports).expect("a folder").count() > 0
    })
    .await;
    // More than the log would keep if nobody was to need it.
    for more in 0..200 {
        let text = format!("more {more} {:01000}", 0);
        cluster.write(&text).await;
        written.push(text);
    }
    assert_eq!((cluster.leader().await, installs(&cluster, behind)), (leader, before));
    for node in 1..=3 {
        cluster.machines(node).set(|faults| faults.exports_take_long = false);
    }
    assert_once(&cluster.agree(&[1, 2, 3]).await, &written);
    assert_eq!(installs(&cluster, behind), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_breaks_starts_again_and_leaves_no_files() {
    let cluster = cluster().await;
    let (behind, written) = fall_behind(&cluster).await;
    let before = installs(&cluster, behind);
    *cluster.net.bulk_breaks_after.lock() = Some(20_000);
    let sent = cluster.net.bulk_bytes.load(Ordering::Relaxed);
    cluster.start_node(behind).await;
    wait_for("transfers break", async || {
        cluster.net.bulk_bytes.load(Ordering::Relaxed) > sent + 40_000
    })
    .await;
    assert_eq!(installs(&cluster, behind), before);
    *cluster.net.bulk_breaks_after.lock() = None;
    assert_once(&cluster.agree(&[1, 2, 3]).await, &written);
    let incoming = cluster.folder(behind).path().join("incoming");
    wait_for("no files are left", async || {
        std::fs::read_dir(&incoming).expect("a folder").count() == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_install_leaves_the_old_state_and_is_repeated() {
    let cluster = cluster().await;
    let (behind, written) = fall_behind(&cluster).await;
    cluster.machines(behind).set(|faults| faults.delays_restart = true);
    cluster.machines(behind).set(|faults| faults.fails_install = true);
    cluster.start_node(behind).await;
    wait_for("the install fails", async || {
        let health = cluster.status(behind).map(|status| status.health);
        matches!(health, Some(GroupHealth::Restarting { .. }))
    })
    .await;
    let held = cluster.content(behind).commands;
    cluster.machines(behind).set(|faults| faults.delays_restart = false);
    let applied = cluster.agree(&[1, 2, 3]).await;
    assert!(applied.starts_with(&held), "half a snapshot");
    assert_once(&applied, &written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_earlier_run_left_on_its_way_is_removed_at_the_start() {
    let cluster = cluster().await;
    cluster.crash(2).await;
    let left = cluster.folder(2).path().join("incoming").join("s1-r20-7");
    std::fs::create_dir_all(&left).expect("a folder");
    cluster.start_node(2).await;
    assert!(!left.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_not_promoted_before_its_snapshot_arrives_however_short_the_log_is() {
    let options = Options { log_bytes_max: LOG_BYTES_MAX, ..Options::default() };
    let cluster = Cluster::start_with(2, options).await;
    outgrow(&cluster, LogIndex::new(20)).await;
    cluster.machines(1).set(|faults| faults.exports_take_long = true);
    cluster.add_learner(2).await;
    let promote = ReplicaChange::Promote { replicas: [replica(2)].into() };
    let (group, mut result) = (cluster.group(1).expect("a group"), Ok(()));
    wait_for("the learner responds", async || {
        let version = group.group_status().members.version;
        result = group.change_replicas(promote.clone(), version).await.map(drop);
        !matches!(result, Err(ChangeError::Silent { .. }))
    })
    .await;
    cluster.machines(1).set(|faults| faults.exports_take_long = false);
    assert!(matches!(result, Err(ChangeError::Behind { .. })), "{result:?}");
    cluster.change(promote).await;
}
