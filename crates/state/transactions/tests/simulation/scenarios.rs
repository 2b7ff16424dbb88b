//! Scripted interleavings. A comment such as `citus#1030` names the report of another system's bug
//! that suggested the test.

use std::time::Duration;

use breccia_shard::rules::TableRules;
use breccia_shard::transactions::Request;
use breccia_transactions::{Cluster, is_unknown};
use breccia_types::{RequestError, ShardId};
use futures::future::RemoteHandle;

use crate::judge::{Property, Report};
use crate::rows::Table::{Accounts, Counts, Flags, Totals};
use crate::rows::{KEYS, Operation, Table};
use crate::run::{Run, SECOND, SKEW_MAX, is_idle, parts};
use crate::snapshots::take_snapshots;
use crate::world::{Filter, Message, Situation, World};

const HOME: ShardId = ShardId::new(0);
const LAST: ShardId = ShardId::new(2);

/// Merges into two slots of each shard. No guard would stop a second application.
fn merges() -> Vec<Operation> {
    (0..KEYS).map(|key| Totals.row(key).merge(1)).collect()
}

/// Starts [`merges`], and runs until the network holds back one of its messages.
fn start_until(run: &mut Run, holds: Filter) -> RemoteHandle<Report> {
    run.world().holds = holds;
    let call = run.start(merges(), false);
    run.until(|world| !world.held.is_empty());
    call
}

fn assert_commits(run: &mut Run, call: RemoteHandle<Report>) {
    run.world().release();
    run.join(call).unwrap();
    for row in (0..KEYS).map(|key| Totals.row(key)) {
        assert_eq!(run.world().replica_of(row).get(row), Some(1));
    }
    run.verify();
}

fn has_reached(run: &Run, situation: Situation) -> bool {
    run.world().reached.contains(&situation)
}

#[test]
fn a_transfer_between_two_shards_takes_three_commands() {
    let mut run = Run::new(0);
    let transfer = vec![Accounts.row(0).swap(None, -1), Accounts.row(2).swap(None, 1)];
    run.join(run.start(transfer, true)).unwrap();
    assert_eq!(run.world().repeatable.len(), 3);
}

#[test]
fn coordinators_can_crash_and_shards_restart_or_split_at_every_step() {
    let faults: [fn(&mut World, usize); 3] = [
        |_, _| {},
        |world, key| world.restart(world.shard_of(Flags.row(key)), SECOND / 10),
        |world, key| world.split_below(Flags.row(key)),
    ];
    // Of two conflicting transactions, at least one also makes a waiting attempt.
    let start = |run: &Run| [run.start(merges(), true), run.start(merges(), false)];
    let mut undisturbed = Run::new(0);
    for call in start(&undisturbed) {
        undisturbed.join(call).unwrap();
    }
    let steps = undisturbed.world().steps;
    for step in 0..=steps {
        for (fault, crashes) in faults.iter().flat_map(|fault| [(fault, false), (fault, true)]) {
            let mut run = Run::new(0);
            let calls = start(&run);
            run.until(|world| world.steps >= step);
            for key in [1, 3, 5] {
                fault(&mut run.world(), key);
            }
            for call in calls.into_iter().filter(|_| !crashes) {
                run.join(call).unwrap();
            }
            run.join(run.call(0)).unwrap();
            assert!(run.node.elapsed() < 5 * SECOND, "rows stayed locked after step {step}");
            run.verify();
        }
    }
}

/// citus#1030
#[test]
fn a_resolver_that_races_a_paused_coordinator_leads_to_one_outcome() {
    let mut run = Run::new(0);
    let call = start_until(&mut run, Message::is_decide);
    run.pass(5 * SECOND);
    assert_eq!(parts(&run.world()).len(), 2, "a coordinator that responds keeps its parts");
    run.world().working.clear();
    run.until(is_idle);
    assert_commits(&mut run, call);
    assert!(has_reached(&run, Situation::DecisionCameAfterAbort));
}

/// citus#7366
#[test]
fn contended_transfers_all_commit_through_splits_and_snapshots_keep_the_sum() {
    for seed in 0..3 {
        let mut run = Run::new(seed);
        let snapshots = run.spawn(take_snapshots(run.node.clone()));
        let transfer = |client: usize| {
            let to = client + 1 + client / 5 % 4;
            run.start(vec![Totals.row(client % 5).merge(-1), Totals.row(to % 5).merge(1)], false)
        };
        let calls: Vec<_> = (0..64).map(transfer).collect();
        // The children have the highest ids, but not the highest slots.
        for key in [1, 3] {
            run.until(|world| world.judge.commits.len() >= 15 * key);
            run.world().split_below(Totals.row(key));
        }
        for call in calls {
            run.join(call).unwrap();
        }
        drop(snapshots);
        assert!(has_reached(&run, Situation::PrepareWaited));
        assert!(has_reached(&run, Situation::PinsAdvanced));
        assert!(!has_reached(&run, Situation::WaitTimedOut), "a deadlock ends in a timeout");
        run.verify();
    }
}

/// vitess#20002
#[test]
fn the_home_splits_between_its_slots_while_other_shards_hold_parts() {
    let mut run = Run::new(0);
    let call = start_until(&mut run, Message::is_decide);
    run.world().split_below(Totals.row(1));
    assert_commits(&mut run, call);
    assert!(has_reached(&run, Situation::DecisionMetSplitOfItsSlots));
    assert_eq!(run.world().replica_of(Totals.row(0)).get(Totals.row(1)), None);
}

/// yugabyte-db#30555
#[test]
fn a_participant_splits_and_restarts_between_prepare_and_finish() {
    let mut run = Run::new(0);
    let call = start_until(&mut run, Message::is_finish);
    run.node.with(|world| {
        world.split_below(Totals.row(3));
        world.restart(world.shard_of(Totals.row(3)), SECOND / 2);
        assert_eq!(parts(world).len(), 3);
    });
    assert_commits(&mut run, call);
}

/// vitess#16576
#[test]
fn success_means_every_row_is_there_although_a_leader_changed_during_the_finish() {
    let mut run = Run::new(0);
    let call = start_until(&mut run, Message::is_finish);
    run.world().restart(LAST, 3 * SECOND);
    assert_commits(&mut run, call);
}

/// tikv#921
#[test]
fn replaying_every_message_after_the_end_changes_no_row() {
    let mut run = Run::new(0);
    run.join(run.start(merges(), false)).unwrap();
    let messages = run.world().repeatable.clone();
    for message in messages {
        run.world().arrive(message);
    }
    assert!(has_reached(&run, Situation::PartRecreated));
    run.verify();
}

/// tidb#3420
#[test]
fn no_part_is_discarded_when_the_response_to_the_decision_is_lost() {
    let mut run = Run::new(0);
    run.world().mutes = Message::is_decide;
    let call = run.start(merges(), false);
    assert_commits(&mut run, call);
}

/// cockroach#53156
#[test]
fn a_decision_that_is_gone_is_never_reported_as_an_abort() {
    let mut run = Run::new(0);
    run.world().mutes = Message::is_decide;
    let call = start_until(&mut run, |it| matches!(it.request, Some(Request::Resolve(_))));
    run.until(is_idle);
    run.world().leader(HOME).skew = SKEW_MAX;
    run.world().leader(HOME).replica.drop_markers();
    run.world().release();
    assert_eq!(run.join(call), Err(RequestError::OutcomeUnknown { shard: HOME }));
    assert!(has_reached(&run, Situation::AttemptExpired));
    run.verify();
}

/// Decides two merges into one row, and delays the finish of the first. The table gets its feed
/// before the prepares, or else only before the finishes.
fn race_merges(has_feed_at_prepare: bool) -> Run {
    let mut run = Run::new(0);
    if !has_feed_at_prepare {
        run.world().set_feeds(2, &[]);
    }
    let merge = |amount| vec![Flags.row(0).check(None), Totals.row(4).merge(amount)];
    run.world().holds = Message::is_finish;
    let first = run.start(merge(1), false);
    run.until(|world| world.held.len() == 1);
    let second = run.start(merge(10), false);
    run.until(|world| world.held.len() == 2 || !world.leaders[&LAST].queue.is_empty());
    run.node.with(|world| {
        world.set_feeds(3, &Table::WITH_FEED);
        while let Some(finish) = world.held.pop() {
            world.arrive(finish);
        }
        world.release();
    });
    assert!(run.join(first).unwrap().at < run.join(second).unwrap().at);
    run
}

#[test]
fn a_restore_between_two_merges_needs_the_exclusive_locks_of_a_feed() {
    let mut exclusive = race_merges(true);
    assert!(!has_reached(&exclusive, Situation::MergesFinishedOutOfOrder));
    exclusive.verify();

    let mut shared = race_merges(false);
    assert!(has_reached(&shared, Situation::MergesFinishedOutOfOrder));
    assert_eq!(shared.verdict().unwrap().property, Property::Restore);
}

#[test]
fn a_coordinator_whose_clock_is_behind_adopts_the_time_of_the_home() {
    let mut run = Run::new(0);
    run.world().leader(HOME).skew = SKEW_MAX;
    let call = run.start(merges(), false);
    assert_commits(&mut run, call);
    assert!(has_reached(&run, Situation::AttemptExpired));
}

#[test]
fn a_participant_that_hangs_does_not_keep_the_rows_of_others_locked() {
    let mut run = Run::new(0);
    let call = start_until(&mut run, |message| message.shard == LAST);
    run.pass(4 * SECOND);
    run.until(|world| {
        assert_eq!(parts(world), []);
        world.judge.calls[0].report.is_some()
    });
    assert!(matches!(run.join(call), Err(RequestError::ShardUnavailable { shard: LAST, .. })));
    run.verify();
}

#[test]
fn an_unfinished_commit_is_unknown_and_its_locks_time_out_others() {
    let mut run = Run::new(0);
    let first = start_until(&mut run, Message::is_finish);
    let second = run.start(vec![Totals.row(2).merge(1), Totals.row(4).merge(1)], true);
    assert!(is_unknown(&run.join(first).unwrap_err()));
    assert_eq!(run.join(second), Err(RequestError::LockTimeout { shard: ShardId::new(1) }));
    assert!(run.node.elapsed() < Duration::from_secs(30));
    run.verify();
}

#[test]
fn a_retry_learns_of_its_commit_although_the_table_was_replaced() {
    let mut run = Run::new(0);
    let operations = vec![Counts.row(0).merge(1), Counts.row(2).merge(1)];
    let committed = run.join(run.start(operations.clone(), true)).unwrap();
    let retired = [Counts.id()].into();
    run.world().install(&TableRules { revision: 2, retired, ..TableRules::default() });
    assert_eq!(run.join(run.call(0)), Ok(committed));
    let another = run.join(run.start(operations, true));
    assert_eq!(another, Err(RequestError::TableDropped { id: Counts.id() }));
    run.verify();
}

#[test]
fn another_transaction_with_the_same_request_id_is_rejected_and_leaves_no_lock() {
    let mut run = Run::new(0);
    run.join(run.start(merges(), true)).unwrap();
    run.world().judge.orders[0].operations.pop();
    assert_eq!(run.join(run.call(0)), Err(RequestError::RequestIdReused));
    assert_eq!(parts(&run.world()), []);
}
