//! Workflows on a state machine: their formats, and their rules under random outcomes.

use std::collections::BTreeSet;

use breccia_shard::Service;
use breccia_shard::commit::envelope::{Outcome, Rejection};
use breccia_shard::commit::pending::{PendingCall, Queue, slot_of_key};
use breccia_shard::commit::workflow::{Step, Workflow};
use breccia_shard::commit::{
    Call, CallName, Commit, CommitService, Committed, Operation, Remembered,
};
use breccia_types::id::digest;
use breccia_types::{RequestId, Timestamp, Trace};
use bytes::Bytes;

use crate::application::{CANCELED, COMPENSATED, RAN, envelope, target};
use crate::shard::Shard;

const KEY: Bytes = Bytes::from_static(b"k");
const NOW: Timestamp = Timestamp::from_micros(8);

fn name() -> CallName {
    CallName::new(RequestId::new([1; 16]), b"")
}

/// A workflow with a step in each of these stages. The first step responds.
fn workflow(stages: &[usize]) -> Workflow {
    let step = |(id, stage): (u32, &usize)| Step {
        stage: *stage,
        is_joined: stages.iter().filter(|other| *other == stage).count() > 1,
        target: target(&KEY, RAN, id),
        undo: Some(target(&KEY, COMPENSATED, id)),
    };
    let (steps, or_else) = ((0..).zip(stages).map(step).collect(), vec![target(&KEY, CANCELED, 0)]);
    let trace = Trace::parse(b"00-11111111111111111111111111111111-2222222222222222-01");
    Workflow { from: KEY, steps, or_else, responder: Some(0), trace }
}

fn commit(operation: Operation) -> Commit {
    let waits = matches!(operation, Operation::Start(_));
    let call =
        Call { operations: vec![operation], name: waits.then(name), waits, ..Call::default() };
    Commit::new(Vec::new(), vec![call])
}

fn start(workflow: Workflow) -> Shard {
    let mut shard = Shard::new();
    assert_eq!(shard.apply(&commit(Operation::Start(Box::new(workflow))), NOW), Committed::Done);
    shard
}

/// Ends a call, and checks that a duplicate has no effect.
fn end(shard: &mut Shard, call: &PendingCall, outcome: Outcome) {
    let commit = commit(Operation::End { id: call.id, outcome });
    assert_eq!(shard.apply(&commit, NOW), Committed::Done);
    assert_eq!(shard.apply(&commit, NOW), Committed::Overtaken);
}

fn end_first(shard: &mut Shard, outcome: Outcome) {
    let call = shard.calls(Queue::Sends).remove(0);
    end(shard, &call, outcome);
}

fn returned() -> Outcome {
    Outcome::Returned(Bytes::from_static(b"r"))
}

fn rejected() -> Outcome {
    Outcome::Rejected(Rejection::new(9, "m", b"d"))
}

fn reply(shard: &Shard) -> Option<Remembered> {
    name().find_reply(&shard.view(NOW)).expect("reads").map(|it| it.expect("the same call"))
}

#[test]
fn workflows_keep_their_bytes_and_need_their_level() {
    let commit = commit(Operation::Start(Box::new(workflow(&[0, 1]))));
    let payload = commit.command().payload;
    assert_eq!(Commit::decode(payload.clone()), Ok(commit));
    assert!((0..payload.len()).all(|end| !CommitService.knows(&payload.slice(..end))));

    let mut shard = start(workflow(&[0, 1]));
    let id = shard.calls(Queue::Sends)[0].id;
    let ending = self::commit(Operation::End { id, outcome: returned() });
    shard.apply(&ending, NOW);
    end_first(&mut shard, rejected());
    let mut shown = format!("{payload:x}\n{:x}\n", ending.command().payload);
    let records = b"PW".iter().flat_map(|kind| shard.records(&[*kind]));
    shown.extend(records.map(|(name, value)| format!("{:x} {value:x}\n", Bytes::from(name))));
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sends/workflows.hex");
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        std::fs::write(fixture, &shown).expect("writes");
    }
    assert_eq!(shown, std::fs::read_to_string(fixture).expect("the fixture"));
}

#[test]
fn below_the_level_an_or_else_call_is_stored_as_older_replicas_store_it() {
    let mut shard = Shard::new();
    shard.apply(&commit(Operation::Send(envelope(&KEY, &KEY, 1))), NOW);
    end_first(&mut shard, rejected());
    assert_eq!(shard.calls(Queue::Sends)[0].envelope.context, None);
}

#[test]
fn in_any_order_of_outcomes_a_workflow_completes_or_undoes_exactly_what_succeeded() {
    let mut endings = BTreeSet::new();
    for seed in 0..300_u16 {
        let mut state = digest(&seed.to_le_bytes());
        let mut below = |bound: usize| {
            state = digest(&state);
            usize::from(state[0]) % bound
        };
        let mut stages: Vec<usize> = (0..=seed % 7).map(|_| below(4)).collect();
        stages.sort_unstable();
        let mut shard = start(workflow(&stages));
        let (mut done, mut canceled, mut has_failed) = (BTreeSet::new(), 0, false);
        while shard.counts().total() > 0 {
            assert_eq!(reply(&shard), Some(Remembered::Waiting), "seed {seed}");
            let calls = shard.calls(Queue::Sends);
            let call = &calls[below(calls.len())];
            assert_eq!(call.envelope.trace(), workflow(&[]).trace);
            let request = &call.envelope.target.request;
            let (step, mut outcome) = (usize::from(request[4]), returned());
            let is_allowed = match request[0] {
                RAN => {
                    let all = [rejected(), Outcome::Dropped { compensates: true }];
                    outcome = all.into_iter().nth(below(10)).unwrap_or(outcome);
                    has_failed |= outcome != returned();
                    (0..step).all(|other| stages[other] == stages[step] || done.contains(&other))
                        && (outcome != returned() || done.insert(step))
                }
                COMPENSATED => {
                    done.remove(&step) && done.iter().all(|it| stages[*it] <= stages[step])
                }
                _ => {
                    canceled += 1;
                    done.is_empty()
                }
            };
            assert!(is_allowed, "seed {seed}: {call:?}");
            end(&mut shard, call, outcome);
        }
        let expected = if has_failed { (0, 1) } else { (stages.len(), 0) };
        assert_eq!((done.len(), canceled), expected, "seed {seed}");
        match reply(&shard) {
            Some(Remembered::Rejected(_)) if has_failed => {}
            Some(Remembered::Reply(reply)) if !has_failed && reply == "r" => {}
            other => panic!("seed {seed}: {other:?}"),
        }
        assert_eq!(shard.records(b"W"), [], "seed {seed}");
        assert_eq!(reply(&shard.replica()), reply(&shard), "seed {seed}");
        endings.insert(has_failed);
    }
    assert_eq!(endings.len(), 2);
}

#[test]
fn a_step_with_an_unknown_outcome_pauses_its_workflow_until_an_operator_decides() {
    for (compensates, next) in
        [(None, Some(RAN)), (Some(true), Some(COMPENSATED)), (Some(false), None)]
    {
        let mut shard = start(workflow(&[0, 1, 2]));
        end_first(&mut shard, returned());
        end_first(&mut shard, Outcome::Unknown);
        assert!(matches!(reply(&shard), Some(Remembered::Rejected(why)) if why.code == 15));
        assert_eq!((shard.counts().dead, shard.counts().total()), (1, 1));
        let dead = shard.calls(Queue::Dead).remove(0);
        if let Some(compensates) = compensates {
            end(&mut shard, &dead, Outcome::Dropped { compensates });
        } else {
            shard.apply(&commit(Operation::Retry { id: dead.id }), NOW);
            end_first(&mut shard, returned());
        }
        assert_eq!(shard.calls(Queue::Sends).pop().map(|it| it.envelope.target.request[0]), next);
        assert_eq!(shard.records(b"W").is_empty(), next.is_none());
    }
}

#[test]
fn after_a_split_only_the_child_with_its_home_has_a_workflow() {
    let home = slot_of_key(&KEY).get();
    for (slots, records, waiting) in
        [(0..=home - 1, 0, None), (home..=home, 3, Some(Remembered::Waiting))]
    {
        let mut shard = start(workflow(&[0, 1]));
        end_first(&mut shard, returned());
        shard.become_child(slots);
        assert_eq!((shard.records(b"W").len(), reply(&shard)), (records, waiting));
    }
}
