//! The commands of transactions in any order, among all other commands.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_ring::slot_of;
use breccia_shard::transactions::{
    Attempt, Decide, Finish, Identity, Intent, Participant, PlacedStep, Prepare, Reply, Request,
    Verdict,
};
use breccia_shard::upgrade;
use breccia_types::transaction::Step;
use breccia_types::{
    Command, Entry, Level, LogIndex, NodeId, Partition, Rejected, RequestId, Slot, Timestamp,
};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::{Bed, Fate, PLAIN, SHARD, cases, command, edits, kv_single, name, portions, services};

#[derive(Debug, Clone)]
enum Event {
    Command(Command),
    Prepare(Prepare),
    /// Commits the parts of the latest prepares of these attempts.
    Finish(Vec<Attempt>),
}

/// Some attempts expire within a log, and some after it.
fn attempt() -> impl Strategy<Value = Attempt> {
    (1..6_u32).prop_map(|id| Attempt {
        expires_at: Timestamp::from_micros(i64::from(id) * 60_000_000),
        id: id.into(),
        coordinator: NodeId::new(1),
        home: Slot::default(),
    })
}

fn steps() -> impl Strategy<Value = Vec<PlacedStep>> {
    let check = name().prop_map(|key| Step::Check { table: PLAIN, key, expected: None });
    let step = prop_oneof![1 => check, 6 => kv_single().prop_map(Step::Write), 3 => edits::step()];
    let placed = step.prop_filter_map("a step has one row", |step| {
        Some(PlacedStep { index: 0, slot: slot_of(Partition::WholeKey, step.key()?), step })
    });
    prop::collection::vec(placed, 1..4)
}

fn event() -> impl Strategy<Value = Event> {
    let other = Participant { slots: 1..=2, prepared_at: Timestamp::MIN };
    let intent = prop_oneof![
        6 => (steps(), prop::collection::vec(Just(other), 0..2))
            .prop_map(|(steps, participants)| Intent::Commit { steps, participants }),
        1 => Just(Intent::GuardFailed { index: 1, table: PLAIN.id }),
    ];
    let decide =
        |(attempt, intent)| Decide { attempt, shard: SHARD, identity: Identity(1), intent };
    let discard = |attempt| vec![Finish { attempt, verdict: Verdict::Discard }];
    let request = prop_oneof![
        6 => (attempt(), intent).prop_map(decide).prop_map(Request::Decide),
        1 => attempt().prop_map(Request::Resolve),
        1 => attempt().prop_map(discard).prop_map(Request::Finish),
        2 => prop::collection::vec(attempt(), 1..3).prop_map(Request::Settle),
    ];
    let id = prop::option::of((5..15_u8).prop_map(|id| RequestId::new([id; 16])));
    let prepare =
        |(attempt, waits, steps)| Prepare { attempt, shard: SHARD, waits, steps, spills: None };
    prop_oneof![
        6 => command().prop_filter("known", |it| services().know(it)).prop_map(Event::Command),
        3 => (request, id).prop_map(|(request, id)| Event::Command(request.command(id))),
        3 => (attempt(), any::<bool>(), steps()).prop_map(prepare).prop_map(Event::Prepare),
        1 => (1..15_u64).prop_map(edits::rules).prop_map(Event::Command),
        2 => prop::collection::vec(attempt(), 1..4).prop_map(Event::Finish),
    ]
}

/// A log with three events every ten seconds.
fn log(events: Vec<Event>) -> Vec<Entry> {
    let timestamp = |at: i64| Timestamp::from_micros(at / 3 * 10_000_000 + at % 3);
    let mut verdicts = BTreeMap::new();
    let mut commands = vec![upgrade::raise_to(Level::TYPED_TABLES), edits::rules(1)];
    for (now, event) in (2..).map(timestamp).zip(events) {
        commands.push(match event {
            Event::Command(command) => command,
            Event::Prepare(prepare) => {
                let verdict = Verdict::Commit { prepared_at: now, decided_at: now.next() };
                verdicts.insert(prepare.attempt, verdict);
                Request::Prepare(prepare).command(None)
            }
            Event::Finish(attempts) => {
                let finish = |attempt| Some(Finish { attempt, verdict: *verdicts.get(&attempt)? });
                Request::Finish(attempts.into_iter().filter_map(finish).collect()).command(None)
            }
        });
    }
    let entry = |(at, commands): (i64, &[Command])| Entry {
        index: LogIndex::new(at.unsigned_abs() + 1),
        timestamp: timestamp(3 * at),
        commands: commands.to_vec(),
    };
    (0..).zip(commands.chunks(3)).map(entry).collect()
}

#[test]
fn locks_parts_and_decisions_depend_on_the_entries_alone() {
    let config =
        ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases()) };
    let seeded = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let logs = prop::collection::vec(event(), 20..80).prop_map(log);
    let inputs = (logs, portions(), prop::bool::weighted(0.1));
    let locked = Cell::new(0);
    let edited = Cell::new(0);
    let result =
        TestRunner::new_with_rng(config, seeded).run(&inputs, |(log, portions, on_disk)| {
            let in_memory = || Bed::Memory(Arc::default());
            let expected = in_memory().run(&log, &vec![(1, Fate::Restart); log.len()]);
            prop_assert_eq!(
                &in_memory().run(&log, &vec![(2, Fate::Nothing); log.len()]),
                &expected
            );
            let bed = if on_disk { Bed::rocks() } else { in_memory() };
            prop_assert_eq!(&bed.run(&log, &portions), &expected);
            let mut outcomes = expected.outcomes.iter().flatten();
            let has_waited = outcomes.any(|it| matches!(it, Err(Rejected::Locked { .. })));
            locked.set(locked.get() + u32::from(has_waited));
            for reply in expected.outcomes.iter().flatten().flatten() {
                let reply = Reply::decode(reply.clone());
                edited.set(
                    edited.get() + u32::from(matches!(reply, Ok(Reply::CommittedEdits { .. }))),
                );
            }
            Ok(())
        });
    result.expect("the replicas agree");
    assert!(edited.get() > cases() / 8, "only {} edits changed a row", edited.get());
    assert!(locked.get() > cases() / 2, "only {} logs ran into a lock", locked.get());
}
