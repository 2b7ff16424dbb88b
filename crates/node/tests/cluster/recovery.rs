//! Recovery from the permanent loss of a majority.

use std::path::Path;
use std::time::Duration;

use breccia_node::backup::BackupSchedule;
use breccia_node::{JoinError, Node, NodeConfig, OpenError, RecoverOptions, Recovery};
use breccia_store::StoreError;
use breccia_testkit::cluster::{Cluster, SHARDS, config, open_again, settled, shut_down};
use breccia_testkit::waiting::wait_until;
use breccia_types::{RequestError, ShardId, Table, TableOptions};
use tempfile::TempDir;

use crate::backups::{back_up, listed, new_key, settings};
use crate::single_node::damage_file_of;
use crate::support::{assert_rows, key, put};
use crate::unique;

/// A node that is stopped, with the directory that it left.
struct Stopped {
    address: String,
    directory: TempDir,
}

/// Stops the nodes at these positions, which must be in descending order.
async fn stop(cluster: &mut Cluster, positions: &[usize]) -> Vec<Stopped> {
    let nodes: Vec<_> = positions.iter().map(|at| cluster.nodes.remove(*at)).collect();
    shut_down(&nodes).await;
    let stopped = nodes.iter().zip(positions).map(|(node, at)| Stopped {
        address: node.cluster().peer_address(),
        directory: cluster.directories.remove(*at),
    });
    stopped.collect()
}

fn plan_for(lost: &[Stopped]) -> RecoverOptions {
    let mut options = RecoverOptions::default();
    options.lost = lost.iter().map(|node| node.address.clone()).collect();
    options
}

fn confirmed(lost: &[Stopped]) -> RecoverOptions {
    let mut options = plan_for(lost);
    options.is_confirmed = true;
    options
}

#[track_caller]
fn assert_rejected(result: Result<Recovery, RequestError>, expected: &str) {
    match result {
        Err(RequestError::InvalidArgument { reason, .. }) if reason.contains(expected) => {}
        other => panic!("expected {expected:?}, got {other:?}"),
    }
}

fn at_its_address(node: &Stopped) -> NodeConfig {
    let mut config = NodeConfig { shards: None, ..config(node.directory.path(), &[]) };
    config.peering.as_mut().expect("it has peers").listen.clone_from(&node.address);
    config
}

async fn reopen(directory: &Path) -> Node {
    open_again(|| NodeConfig { shards: None, ..config(directory, &[]) }).await
}

async fn assert_banned(directory: &Path) {
    wait_until("the directory is released", async || {
        match Node::open(NodeConfig { shards: None, ..config(directory, &[]) }).await {
            Err(OpenError::Store(StoreError::InUse { .. })) => false,
            Err(OpenError::Join(JoinError::Banned { .. })) => true,
            other => panic!("a banned node was not rejected: {:?}", other.err()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_survivor_of_three_continues_with_all_rows_and_the_lost_nodes_cannot_return() {
    let mut cluster = Cluster::start(3).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    let began = cluster.nodes[0].clock().now();
    for row in 0..50 {
        put(&cluster.nodes[0], &table, row).await;
    }
    cluster.settled(3, 0).await;
    let (survivor, running) = (cluster.nodes[2].clone(), cluster.nodes[0].cluster().peer_address());
    let mut lost = stop(&mut cluster, &[1]).await;
    assert_rejected(survivor.cluster().recover(confirmed(&lost)).await, "still has a majority");
    let mut options = confirmed(&lost);
    options.lost.push(running);
    assert_rejected(survivor.cluster().recover(options).await, "responds, so it is not lost");

    lost.extend(stop(&mut cluster, &[0]).await);
    assert_rejected(survivor.cluster().recover(confirmed(&lost[..1])).await, "does not respond");
    let plan = survivor.cluster().recover(plan_for(&lost)).await.expect("a plan");
    assert_eq!(u32::try_from(plan.shards.len()), Ok(SHARDS + 1));
    for shard in &plan.shards {
        assert_eq!(shard.source.as_ref().map(|member| member.node), Some(survivor.id()));
        assert!(shard.complete_until.is_some(), "{shard:?}");
    }
    assert!(plan.shards.iter().any(|shard| shard.complete_until > Some(began)));
    assert_eq!(survivor.members().len(), 3, "a plan changes nothing");

    let done = survivor.cluster().recover(confirmed(&lost)).await.expect("recovers");
    let shards =
        |recovery: &Recovery| recovery.shards.iter().map(|it| it.shard).collect::<Vec<_>>();
    assert_eq!(shards(&done), shards(&plan));
    put(&survivor, &table, 50).await;
    assert_rows(&survivor, &table, 0..51).await;
    wait_until("the lost nodes are removed", async || survivor.members().len() == 1).await;
    assert_eq!(
        survivor.cluster().recover(confirmed(&lost)).await.expect("can be repeated").shards,
        []
    );

    assert_banned(lost[0].directory.path()).await;
    cluster.join().await;
    cluster.join().await;
    cluster.settled(3, 0).await;
    assert_rows(&cluster.nodes[2], &table, 0..51).await;
    drop(survivor);
    cluster.shut_down().await;
    // The node remembers its ban when no survivor is there to tell it.
    assert_banned(lost[0].directory.path()).await;
}

/// The survivor missed a write and the creation of a table.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_survivor_that_was_behind_continues_from_what_it_has() {
    let mut cluster = Cluster::start(3).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    put(&cluster.nodes[0], &table, 0).await;
    cluster.settled(3, 0).await;
    let behind = stop(&mut cluster, &[2]).await;
    let missed =
        cluster.nodes[0].create_table("u", TableOptions::default()).await.expect("creates");
    put(&cluster.nodes[0], &table, 1).await;
    let before_loss = cluster.nodes[0].clock().now();
    let lost = stop(&mut cluster, &[1, 0]).await;

    let survivor = reopen(behind[0].directory.path()).await;
    let done = survivor.cluster().recover(confirmed(&lost)).await.expect("recovers");
    assert!(done.shards.iter().all(|shard| shard.complete_until < Some(before_loss)), "{done:?}");
    assert_rows(&survivor, &table, 0..1).await;
    let again = survivor.create_table("u", TableOptions::default()).await.expect("it was lost");
    assert!(again.id > missed.id, "an id that the lost nodes assigned is not used again");
    survivor.shutdown().await;
}

/// The node that runs the recovery was down when the other survivor joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_that_the_coordinator_has_never_heard_of_takes_part() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let behind = stop(&mut cluster, &[2]).await.remove(0);
    cluster.join().await;
    let newcomer = cluster.nodes[2].clone();
    newcomer.create_table("late", TableOptions::default()).await.expect("creates");
    let lost = stop(&mut cluster, &[1, 0]).await;

    let coordinator = open_again(|| at_its_address(&behind)).await;
    wait_until("the newcomer has made itself known", async || {
        let plan = coordinator.cluster().recover(plan_for(&lost)).await.expect("a plan");
        plan.shards[0].source.as_ref().is_some_and(|source| source.node == newcomer.id())
    })
    .await;
    coordinator.cluster().recover(confirmed(&lost)).await.expect("recovers");
    coordinator.table("late").await.expect("the newcomer had it");
    shut_down([&coordinator, &newcomer]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_learner_of_two_nodes_continues_when_the_voter_is_lost() {
    let mut cluster = Cluster::start(2).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    put(&cluster.nodes[0], &table, 0).await;
    cluster.settled(1, 1).await;
    let lost = stop(&mut cluster, &[0]).await;
    cluster.nodes[0].cluster().recover(confirmed(&lost)).await.expect("recovers");
    put(&cluster.nodes[0], &table, 1).await;
    assert_rows(&cluster.nodes[0], &table, 0..2).await;
    cluster.shut_down().await;
}

/// With three replicas on five nodes, some shards keep a majority, some keep one replica, and one
/// is lost entirely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_without_a_copy_continues_empty_only_on_request_and_the_others_keep_their_rows() {
    let mut cluster = Cluster::start(5).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..40 {
        put(&cluster.nodes[0], &table, row).await;
    }
    cluster.at_rest().await;
    wait_until("every replica has caught up", async || {
        let shards = cluster.nodes[0].reports().overview().await.expect("an overview").shards;
        shards.iter().flat_map(|shard| &shard.replicas).all(|replica| replica.lag == Some(0))
    })
    .await;
    let placement = cluster.nodes[0].placement();
    // The first node has led every shard, and used to assume that none could fall to a lower level.
    let mut shards = placement.shards().map(|(shard, _)| shard);
    let moved = shards.find(|shard| placement.replica_on(*shard, cluster.nodes[0].id()).is_none());
    let gone = moved.unwrap_or(ShardId::new(0));
    let holds = |at: &usize| placement.replica_on(gone, cluster.nodes[*at].id()).is_some();
    let holders: Vec<_> = (0..5).rev().filter(holds).collect();
    let lost = stop(&mut cluster, &holders).await;
    let survives =
        |shard| cluster.nodes.iter().any(|it| placement.replica_on(shard, it.id()).is_some());

    let survivor = &cluster.nodes[0];
    let plan = survivor.cluster().recover(plan_for(&lost)).await.expect("a plan");
    assert!(plan.shards.iter().any(|it| it.shard == gone && it.source.is_none()));
    assert_rejected(survivor.cluster().recover(confirmed(&lost)).await, "--empty");
    let mut options = confirmed(&lost);
    options.allows_empty = true;
    survivor.cluster().recover(options).await.expect("recovers");

    for row in 0..40 {
        let shard = placement.shard_of(breccia_ring::slot_of(table.options.partition, &key(row)));
        let found = cluster.nodes[1].get(&table, &key(row)).await.expect("reads");
        assert_eq!(found.is_some(), survives(shard), "row {row} in {shard}");
        put(&cluster.nodes[1], &table, row).await;
    }
    cluster.join().await;
    settled(&cluster.nodes[0], 3, 0).await;
    assert_rows(&cluster.nodes[2], &table, 0..40).await;
    cluster.shut_down().await;
}

/// The two lost nodes were only cut off, and find a survivor again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_stops_serving_when_it_learns_that_it_is_banned() {
    let mut cluster = Cluster::start(3).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    put(&cluster.nodes[0], &table, 0).await;
    cluster.settled(3, 0).await;
    let lost = stop(&mut cluster, &[2, 1]).await;
    cluster.nodes[0].cluster().recover(confirmed(&lost)).await.expect("recovers");
    let survivor = stop(&mut cluster, &[0]).await.remove(0);

    let (one, other) = tokio::join!(
        open_again(|| at_its_address(&lost[0])),
        open_again(|| at_its_address(&lost[1]))
    );
    let survivor_node = open_again(|| at_its_address(&survivor)).await;
    for node in [&one, &other] {
        let is_banned =
            || node.reports().status().read_only.is_some_and(|why| why.contains("declared lost"));
        wait_until("the node stops serving", async || is_banned() && !node.cluster().answers())
            .await;
    }
    put(&survivor_node, &table, 1).await;
    assert_rows(&survivor_node, &table, 0..2).await;
    shut_down([&one, &other, &survivor_node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_names_and_keeps_a_newer_backup_and_locks_the_lost_nodes_out_of_the_store() {
    let store = tempfile::tempdir().expect("a directory");
    let backups = settings(store.path(), &new_key());
    let mut schedule = BackupSchedule::every(Duration::from_hours(1));
    schedule.keep = Some(Duration::ZERO);
    let mut cluster = Cluster::start(0).await;
    for _ in 0..3 {
        // The lost nodes return at their addresses, which no other test may take meanwhile.
        let address = breccia_testkit::cluster::free_address(&[]);
        cluster
            .join_with(&|it| it.peering.as_mut().expect("peers").listen.clone_from(&address))
            .await;
    }
    cluster.settled(3, 0).await;
    let behind = stop(&mut cluster, &[2]).await;
    cluster.nodes.iter().for_each(|node| node.backups().enable_backups(backups.clone()));
    let newer = back_up(&cluster.nodes[0]).await.expect("completes").number;
    cluster.nodes[0].backups().set_backup_schedule(Some(schedule)).await.expect("schedules");
    let lost = stop(&mut cluster, &[1, 0]).await;

    let survivor = reopen(behind[0].directory.path()).await;
    survivor.backups().enable_backups(backups.clone());
    let plan = survivor.cluster().recover(plan_for(&lost)).await.expect("a plan");
    let backup = plan.backup.expect("the plan names the backup");
    assert_eq!((backup.number, backup.newer_than.len()), (newer, plan.shards.len()));
    assert_eq!(
        survivor.cluster().recover(confirmed(&lost)).await.expect("recovers").backup_failure,
        None
    );
    // A repeated recovery reports the backup as pinned too, although its bans are not new.
    let pins = async || survivor.backups().list_backups().await.expect("lists").pinned;
    assert_eq!(pins().await, [newer].into());
    survivor.backups().pin_backup(newer, false).await.expect("unpins");
    assert_eq!(
        survivor.cluster().recover(confirmed(&lost)).await.expect("repeats").backup_failure,
        None
    );
    assert_eq!(pins().await, [newer].into());
    let findings = format!("{:?}", survivor.reports().doctor().await.expect("findings"));
    assert!(!findings.contains("does not respond") && !findings.contains("upgrade"), "{findings}");
    back_up(&survivor).await.expect("completes");
    survivor.backups().set_backup_schedule(Some(schedule)).await.expect("schedules");
    let last = back_up(&survivor).await.expect("completes").number;
    wait_until("retention has run", async || listed(&survivor).await == [newer, last]).await;
    survivor.shutdown().await;

    let returning = lost.iter().map(|node| open_again(|| at_its_address(node)));
    let returned = futures::future::join_all(returning).await;
    returned.iter().for_each(|node| node.backups().enable_backups(backups.clone()));
    assert!(back_up(&returned[0]).await.expect_err("is rejected").contains("breccia recover"));
    assert!(returned[0].backups().pin_backup(newer, false).await.is_err());
    assert_eq!(listed(&returned[0]).await, [newer, last]);
    shut_down(&returned).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_verifies_unique_constraints_before_it_accepts_new_values() {
    let mut cluster = Cluster::start(3).await;
    let survivor = cluster.nodes[2].clone();
    let table = unique::create(&survivor).await;
    unique::put(&survivor, &table, 0, 0).await.expect("writes");
    cluster.settled(3, 0).await;
    let lost = stop(&mut cluster, &[1, 0]).await;
    survivor.cluster().recover(confirmed(&lost)).await.expect("recovers");
    wait_until_verified(&survivor, &table, 1).await;
    let passes = survivor.passes().list().await.expect("lists");
    assert!(passes.iter().any(|pass| pass.end.is_some() && pass.rows_read == 1), "{passes:?}");
    unique::assert_duplicate(unique::put(&survivor, &table, 2, 0).await, 2);
    cluster.shut_down().await;
}

/// The only copy of a shard turns out to be damaged after the first recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_recovery_that_empties_a_shard_verifies_unique_constraints_again() {
    const ROWS: u32 = 200;
    let mut cluster = Cluster::start(3).await;
    let table = unique::create(&cluster.nodes[2]).await;
    unique::fill(&cluster.nodes[2], &table, ROWS).await;
    cluster.settled(3, 0).await;
    let lost = stop(&mut cluster, &[1, 0]).await;
    cluster.nodes[0].cluster().recover(confirmed(&lost)).await.expect("recovers");
    wait_until_verified(&cluster.nodes[0], &table, ROWS).await;
    let stopped = stop(&mut cluster, &[0]).await.remove(0);
    damage_file_of(stopped.directory.path(), "s2.g");

    let survivor = reopen(stopped.directory.path()).await;
    let is_quarantined =
        || survivor.reports().status().shards.iter().any(|it| it.quarantined.is_some());
    tokio::select! {
        counted = survivor.count(&table) => drop(counted.expect_err("finds the damage")),
        () = wait_until("the count finds the damage", async || is_quarantined()) => {}
    }
    assert_rejected(survivor.cluster().recover(confirmed(&lost)).await, "--empty");
    let mut options = confirmed(&lost);
    options.allows_empty = true;
    survivor.cluster().recover(options).await.expect("recovers");
    wait_until_verified(&survivor, &table, ROWS + 1).await;
    let mut kept = 0;
    for row in 0..ROWS {
        if survivor.get(&table, &key(row)).await.expect("reads").is_some() {
            unique::assert_duplicate(unique::put(&survivor, &table, 900, row).await, 900);
            kept += 1;
        }
    }
    assert!((1..ROWS).contains(&kept), "{kept} rows are left");
    survivor.shutdown().await;
}

/// Waits until a row can be given its own number, which no other row must have.
async fn wait_until_verified(node: &Node, table: &Table, row: u32) {
    let accepts = async || unique::put(node, table, row, row).await.is_ok();
    wait_until("the table accepts a new value", accepts).await;
}
