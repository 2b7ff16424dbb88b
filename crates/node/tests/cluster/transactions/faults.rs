//! Transactions whose shards split, move, fill up or lose nodes.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use breccia_node::{Node, NodeConfig, RecoverOptions, RequestContext};
use breccia_shard::transactions::{Reply, Request};
use breccia_testkit::cluster::{Cluster, SHARDS, config, open_again, shut_down, single, trimmed};
use breccia_testkit::phases::{Phased, blocked};
use breccia_testkit::spills;
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::{
    MemberStatus, Partition, RequestError, RequestId, ShardId, Table, TableOptions,
};
use bytes::Bytes;
use tokio::time::Instant;

use super::{
    EIGHTH, ID, commit, create, get, key, pause_resolvers, put, puts, resolve_all, rows, step,
};

/// The rows once the transactions of [`abandon_two`] are resolved.
const RESOLVED: &str = "0=decided 2=decided";

/// Leaves one transaction after its decision, and one before it.
async fn abandon_two(node: &Node, table: &Arc<Table>) {
    Phased::prepare(node, puts(table, &[0, 2], "decided")).await.decide().await;
    Phased::prepare(node, puts(table, &[4, 6], "undecided")).await;
}

async fn open(path: &Path, disk_reserve_bytes: Option<u64>) -> Node {
    let config = || NodeConfig { shards_default: SHARDS, disk_reserve_bytes, ..single(path) };
    let node = open_again(config).await;
    node.transactions().pause_resolver(true);
    node
}

/// Splits an initial shard between its two keys.
async fn split(node: &Node, shard: u16) {
    node.splits()
        .split(ShardId::new(shard.into()), Some((2 * shard + 1) * EIGHTH))
        .await
        .expect("splits");
    trimmed(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_that_has_split_rejects_a_late_decision_and_remembers_an_earlier_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = open(directory.path(), None).await;
    let table = create(&node, "t", "plain").await;
    let steps = puts(&table, &[1, 4], "early");
    let reply = Phased::prepare(&node, steps.clone()).await.try_decide(ID).await;
    let Reply::Committed(decision) = reply else { panic!("{reply:?}") };
    let late = Phased::prepare(&node, puts(&table, &[0, 2], "late")).await;
    split(&node, 0).await;
    assert_eq!(late.try_decide(None).await, Reply::Moved);
    resolve_all([&node]).await;
    assert_eq!(rows(&node, &table).await, "1=early 4=early");
    assert_eq!(node.transactions().commit(steps, ID).await.map(|it| it.at), Ok(decision.at));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_keeps_its_locks_and_writes_through_a_split_and_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = open(directory.path(), None).await;
    let table = create(&node, "t", "plain").await;
    let held = Phased::prepare(&node, puts(&table, &[0, 2, 3], "held")).await;
    // This transaction has one shard now, and must be regrouped into two.
    let waiting = blocked([&node], commit(&node, puts(&table, &[2, 3], "next"))).await;
    let splitting = async {
        split(&node, 1).await;
        assert_eq!(held.prepare_again().await, Reply::Moved);
        held.commit().await;
    };
    tokio::join!(splitting, waiting).1.expect("commits");
    assert_eq!(rows(&node, &table).await, "0=held 2=next 3=next");

    Phased::prepare(&node, puts(&table, &[0, 4, 5], "last")).await.decide().await;
    split(&node, 2).await;
    node.shutdown().await;
    drop(held);
    drop(node);
    let node = open(directory.path(), None).await;
    node.transactions().pause_resolver(false);
    let found = tokio::join!(get(&node, &table, 4), get(&node, &table, 5));
    assert_eq!(found, (Some("last".into()), Some("last".into())));
    resolve_all([&node]).await;
    assert_eq!(rows(&node, &table).await, "0=last 2=next 3=next 4=last 5=last");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_accepts_only_finishes_aborts_and_transactions_that_delete() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = open(directory.path(), None).await;
    let table = create(&node, "t", "plain").await;
    abandon_two(&node, &table).await;
    node.shutdown().await;
    drop(node);

    let node = open(directory.path(), Some(u64::MAX)).await;
    resolve_all([&node]).await;
    let delete = |eighth| step(&table, table.delete(key(eighth)));
    // The put is in the only shard, in a part, and at the home.
    for steps in [
        [delete(0), put(&table, 1, "a")],
        [delete(0), put(&table, 2, "a")],
        [put(&table, 0, "a"), delete(2)],
    ] {
        let rejected = commit(&node, steps).await;
        assert!(matches!(rejected, Err(RequestError::ReadOnly { .. })), "{rejected:?}");
        assert_eq!(node.transactions().metrics().locks, 0);
        assert_eq!(rows(&node, &table).await, RESOLVED);
    }
    commit(&node, [delete(0), delete(2)]).await.expect("commits");
    assert_eq!(rows(&node, &table).await, "");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_leaves_a_large_transaction_whole_or_absent_and_only_delays_its_drain() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = open(directory.path(), None).await;
    let table = create(&node, "t", "plain").await;
    let uncommitted = spills::spill(&node, &table, &[4, 6].map(key), "open").await;
    let committed = spills::spill(&node, &table, &[0, 2].map(key), "decided").await;
    spills::decide(&node, &committed).await;
    node.shutdown().await;
    drop((committed, uncommitted, node));

    let node = open(directory.path(), Some(u64::MAX)).await;
    node.transactions().pause_resolver(false);
    assert_eq!(get(&node, &table, 2).await.expect("is visible"), "decided");
    wait_until("all rows are visible", async || rows(&node, &table).await == RESOLVED).await;
    let stored = node.transactions().stored().await.expect("counts");
    assert_ne!(stored.parts, 0, "the spill was drained on a full disk");
    node.shutdown().await;
    drop(node);

    let node = open(directory.path(), None).await;
    resolve_all([&node]).await;
    commit(&node, puts(&table, &[2, 4], "later")).await.expect("commits");
    assert_eq!(rows(&node, &table).await, "0=decided 2=later 4=later");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_and_decisions_move_with_their_shards_and_are_compared_by_check() {
    let mut cluster = Cluster::start(1).await;
    let founder = cluster.nodes[0].clone();
    founder.transactions().pause_resolver(true);
    let table = create(&founder, "t", "plain").await;
    abandon_two(&founder, &table).await;
    cluster.join().await;
    let heir = &cluster.nodes[1];
    heir.transactions().pause_resolver(true);
    cluster.settled(1, 1).await;
    for (shard, _) in founder.placement().shards() {
        let check = founder.cluster().check(shard, false).await.expect("checks");
        assert!(check.is_equal(), "{check:?}");
        // Every shard but the home of the undecided transaction has a record to compare.
        let has_records = shard != ShardId::new(2);
        assert!(check.replicas.iter().all(|it| (it.rows > 0) == has_records), "{check:?}");
    }
    heir.cluster()
        .mark(&founder.cluster().peer_address(), MemberStatus::Draining)
        .await
        .expect("drains");
    wait_until("the shards have moved", async || {
        let placement = heir.placement();
        placement.shards().all(|(shard, _)| placement.replica_on(shard, founder.id()).is_none())
    })
    .await;
    let reading = blocked([heir], get(heir, &table, 2)).await;
    assert_eq!(tokio::join!(resolve_all([heir]), reading).1, Some("decided".into()));
    assert_eq!(rows(heir, &table).await, RESOLVED);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_resolve_the_parts_of_a_coordinator_only_once_it_is_gone() {
    let mut cluster = Cluster::start(3).await;
    cluster.spread().await;
    pause_resolvers(&cluster.nodes, true);
    let coordinator = cluster.nodes.remove(2);
    let node = &cluster.nodes[0];
    let table = create(&coordinator, "t", "plain").await;
    let slow = Phased::prepare(&coordinator, puts(&table, &[0, 2], "decided")).await;
    let undecided = Phased::prepare(&coordinator, puts(&table, &[4, 6], "undecided")).await;
    let _working = [&slow, &undecided].map(|it| coordinator.transactions().hold(it.attempt()));
    Phased::prepare(&coordinator, puts(&table, &[1, 3], "abandoned")).await;
    pause_resolvers(cluster.nodes.iter().chain([&coordinator]), false);
    // When this get returns, the resolver has also seen the older part in the same shard.
    assert_eq!(get(node, &table, 3).await, None);
    slow.decide().await;

    coordinator.shutdown().await;
    assert_eq!(get(node, &table, 2).await, Some("decided".into()));
    assert_eq!(get(node, &table, 6).await, None);
    resolve_all(&cluster.nodes).await;
    assert_eq!(rows(node, &table).await, RESOLVED);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_finishes_decided_parts_and_lists_those_that_it_aborts() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    pause_resolvers(&cluster.nodes, true);
    let (survivor, lost) = cluster.nodes.split_last().expect("three nodes");
    let table = create(&lost[0], "t", "plain").await;
    abandon_two(&lost[0], &table).await;
    cluster.settled(3, 0).await;
    shut_down(lost).await;

    let mut options = RecoverOptions::default();
    options.lost = lost.iter().map(|node| node.cluster().peer_address()).collect();
    options.is_confirmed = true;
    let aborted = survivor.cluster().recover(options).await.expect("recovers").aborted_transactions;
    let row = format!("t \"{}\"", key(6).escape_ascii());
    assert!(matches!(&aborted[..], [only] if only.contains(&row)), "{aborted:?}");
    assert_eq!(rows(survivor, &table).await, RESOLVED);
    resolve_all([survivor]).await;
    survivor.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_applies_a_part_whose_finish_was_lost_after_its_home_had_settled() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    pause_resolvers(&cluster.nodes, true);
    let (survivor, lost) = cluster.nodes.split_last().expect("three nodes");
    let table = create(&lost[0], "t", "plain").await;
    let held = Phased::prepare(&lost[0], puts(&table, &[0, 2], "a")).await;
    held.decide().await;
    // The survivor has all of the home's log, but the participant's log ends before the finish.
    let settle = Request::Settle(vec![*held.attempt()]).command(None);
    let sent = lost[0].transactions().send_raw(ShardId::new(0), settle).await;
    sent.expect("is sent").expect("is applied");
    cluster.settled(3, 0).await;
    shut_down(lost).await;

    let mut options = RecoverOptions::default();
    options.lost = lost.iter().map(|node| node.cluster().peer_address()).collect();
    options.is_confirmed = true;
    let recovery = survivor.cluster().recover(options).await.expect("recovers");
    assert_eq!(rows(survivor, &table).await, "0=a 2=a");
    assert_eq!(recovery.aborted_transactions, [""; 0]);
    survivor.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_loses_a_decision_lists_its_part_and_forgets_its_request_id() {
    let mut cluster = Cluster::start(3).await;
    cluster.spread().await;
    pause_resolvers(&cluster.nodes, true);
    let table = create(&cluster.nodes[0], "t", "plain").await;
    let steps = puts(&table, &[0, 2], "a");
    let held = Phased::prepare(&cluster.nodes[0], steps.clone()).await;
    cluster.settled(3, 0).await;
    // The survivor has the part, but misses the decision.
    cluster.nodes.remove(2).shutdown().await;
    let reply = held.try_decide(ID).await;
    assert!(matches!(reply, Reply::Committed(_)), "{reply:?}");
    shut_down(&cluster.nodes).await;

    let path = cluster.directories[2].path();
    let survivor = open_again(|| NodeConfig { shards: None, ..config(path, &[]) }).await;
    survivor.transactions().pause_resolver(true);
    let mut options = RecoverOptions::default();
    options.lost = cluster.nodes.iter().map(|node| node.cluster().peer_address()).collect();
    options.is_confirmed = true;
    let aborted = survivor.cluster().recover(options).await.expect("recovers").aborted_transactions;
    let attempt = held.attempt().to_string();
    assert!(matches!(&aborted[..], [only] if only.contains(&attempt)), "{aborted:?}");
    assert_eq!(rows(&survivor, &table).await, "");
    survivor.transactions().commit(steps, ID).await.expect("no lock is left");
    assert_eq!(rows(&survivor, &table).await, "0=a 2=a");
    survivor.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn success_means_that_every_row_is_there_although_leaders_change() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    pause_resolvers(&cluster.nodes, true);
    let node = &cluster.nodes[0];
    let table = create(node, "t", "plain").await;
    let change_leader = async || {
        wait_until("the participant has a new leader", async || {
            let shard = ShardId::new(1);
            let Some(old) = cluster.nodes.iter().find(|it| it.leads(shard)) else { return false };
            old.cluster().hand_over().await;
            !old.leads(shard)
        })
        .await;
    };
    Phased::prepare(node, puts(&table, &[0, 2], "held")).await.decide().await;
    let reading = blocked(&cluster.nodes, get(node, &table, 2)).await;
    let finishing = async {
        change_leader().await;
        pause_resolvers(&cluster.nodes, false);
    };
    assert_eq!(tokio::join!(finishing, reading).1, Some("held".into()));

    let commits = Cell::new(0_u128);
    let committing = async {
        loop {
            let number = commits.get();
            let id = Some(RequestId::new(number.to_be_bytes()));
            let steps = puts(&table, &[0, 2, 4], &number.to_string());
            node.transactions().commit(steps, id).await.expect("commits");
            assert_eq!(rows(node, &table).await, format!("0={number} 2={number} 4={number}"));
            commits.set(number + 1);
        }
    };
    let changing = async {
        for _ in 0..10 {
            change_leader().await;
            let before = commits.get();
            wait_until("another transaction commits", async || commits.get() > before).await;
        }
    };
    tokio::select! {
        () = committing => {}
        () = changing => {}
    }
    resolve_all(&cluster.nodes).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_at_both_limits_fits_into_one_forwarded_part() {
    let cluster = Cluster::start(2).await;
    cluster.settled(1, 1).await;
    let node = cluster.nodes.iter().find(|it| !it.leads(ShardId::new(1))).expect("a follower");
    let options = TableOptions { partition: Partition::HashTag, ..TableOptions::default() };
    let table = node.create_table("t", options).await.expect("creates");
    let tag = key(2).escape_ascii().to_string();
    let sized = |key: Bytes, bytes: usize| {
        let value = vec![b'x'; bytes - key.len()];
        step(&table, table.put(key, value.into()))
    };
    let each = TRANSACTION_BYTES_MAX / TRANSACTION_COMMANDS_MAX;
    let mut steps = vec![sized(key(0), each + TRANSACTION_BYTES_MAX % TRANSACTION_COMMANDS_MAX)];
    steps.extend(
        (1..TRANSACTION_COMMANDS_MAX).map(|row| sized(format!("{{{tag}}}{row}").into(), each)),
    );
    let context = RequestContext::default().with_deadline(Instant::now() + PATIENCE);
    context.scope(commit(node, steps)).await.expect("commits");
    assert_eq!(node.count(&table).await, Ok(TRANSACTION_COMMANDS_MAX as u64));
    resolve_all(&cluster.nodes).await;
    cluster.shut_down().await;
}
