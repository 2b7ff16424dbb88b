//! The rules for pending calls, one at a time.

use std::time::Duration;

use breccia_shard::commit::envelope::{Address, Envelope, Outcome, Rejection};
use breccia_shard::commit::outbox::{Batch, Outbox, Progress};
use breccia_shard::commit::pending::{
    PARKED_AFTER, PendingCall, Queue, RETRY_DELAY_MAX, Timer, TimerName, slot_of_key,
};
use breccia_shard::commit::receipts::{Attempt, Delivery, Origin};
use breccia_shard::commit::{Call, CallName, Committed, Operation, Remembered, find_last_reply};
use breccia_types::{RequestId, ShardId, Timestamp};
use bytes::Bytes;

use crate::application::envelope;
use crate::shard::Shard;

const FROM: Bytes = Bytes::from_static(b"from");
const TO: Bytes = Bytes::from_static(b"to");

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros(0).saturating_add(Duration::from_secs(seconds))
}

fn send(id: u32) -> Operation {
    Operation::Send(envelope(&FROM, &TO, id))
}

fn end(call: &PendingCall, outcome: Outcome) -> Operation {
    Operation::End { id: call.id, outcome }
}

fn rejected(message: &str) -> Outcome {
    Outcome::Rejected(Rejection::new(9, message, b"details"))
}

fn commit(shard: &mut Shard, now: Timestamp, call: Call) -> Committed {
    shard.apply(&shard.commit_of(slot_of_key(&FROM), vec![call]), now)
}

fn operate(shard: &mut Shard, now: Timestamp, operations: impl IntoIterator<Item = Operation>) {
    let call = Call { operations: operations.into_iter().collect(), ..Call::default() };
    assert_eq!(commit(shard, now, call), Committed::Done);
}

fn plan(outbox: &mut Outbox, shard: &Shard, now: Timestamp) -> Option<Batch> {
    outbox.plan(&shard.view(now), now, |_| ShardId::new(1)).expect("reads").batches.pop()
}

fn delivery_of(sender: &Shard) -> Delivery {
    plan(&mut Outbox::default(), sender, at(0)).expect("a batch").deliveries.remove(0)
}

fn check(receiver: &Shard, delivery: &Delivery, position: usize) -> Option<Attempt> {
    delivery.check(&receiver.view(at(0)), (position, Origin::OtherShard), |_| false).expect("reads")
}

/// Delivers all sends of one pair, and completes them.
fn deliver(sender: &mut Shard, receiver: &mut Shard, now: Timestamp) {
    let delivery = delivery_of(sender);
    let receipt = |send| delivery.end(send, Origin::OtherShard, Outcome::Done);
    operate(receiver, now, delivery.sends.iter().map(receipt));
    let ends: Vec<_> = sender.calls(Queue::Sends).iter().map(|it| end(it, Outcome::Done)).collect();
    operate(sender, now, ends);
}

#[test]
fn a_floor_deletes_the_receipts_below_it() {
    let (mut sender, mut receiver) = (Shard::new(), Shard::new());
    operate(&mut sender, at(1), (0..200).map(send));
    deliver(&mut sender, &mut receiver, at(2));
    assert_eq!(receiver.records(b"R").len(), 200);
    operate(&mut sender, at(3), (0..4).map(send));
    deliver(&mut sender, &mut receiver, at(4));
    assert_eq!((receiver.records(b"R").len(), receiver.records(b"F").len()), (4, 1));
}

#[test]
fn a_recovered_sender_reuses_no_number_and_its_old_sends_become_dead_letters() {
    let (mut sender, mut receiver) = (Shard::new(), Shard::new());
    operate(&mut sender, at(1), [send(1)]);
    let mut recovered = sender.replica();
    deliver(&mut sender, &mut receiver, at(2));
    operate(&mut sender, at(3), [send(2)]);
    deliver(&mut sender, &mut receiver, at(4));

    operate(&mut recovered, at(5), [send(3)]);
    let delivery = delivery_of(&recovered);
    assert_eq!(check(&receiver, &delivery, 0), Some(Attempt::Ended(Outcome::Unknown)));
    assert_eq!(check(&receiver, &delivery, 1), None, "the new send runs");
    let old = recovered.calls(Queue::Sends).remove(0);
    operate(&mut recovered, at(6), [end(&old, Outcome::Unknown)]);
    assert_eq!((recovered.counts().sends, recovered.counts().dead), (1, 1), "no or_else is sent");

    let dead = recovered.calls(Queue::Dead).remove(0);
    operate(&mut recovered, at(7), [Operation::Retry { id: dead.id }]);
    let sends = recovered.calls(Queue::Sends);
    assert_eq!((&sends[1].envelope, recovered.counts().dead), (&old.envelope, 0));
}

#[test]
fn a_dropped_send_does_not_let_its_successor_overtake_an_earlier_one() {
    let (mut sender, mut receiver) = (Shard::new(), Shard::new());
    operate(&mut sender, at(1), (0..3).map(send));
    let (delivery, dropped) = (delivery_of(&sender), Outcome::Dropped { compensates: false });
    let receipt = delivery.end(&delivery.sends[1], Origin::OtherShard, dropped.clone());
    operate(&mut receiver, at(2), [receipt]);
    let responses = [0, 1, 2].map(|position| check(&receiver, &delivery, position));
    assert_eq!(responses, [None, Some(Attempt::Ended(dropped)), Some(Attempt::Deferred)]);
}

#[test]
fn a_failing_send_backs_off_and_is_parked_after_a_day_until_it_is_retried() {
    let (mut shard, mut outbox, mut now) = (Shard::new(), Outbox::default(), at(1));
    operate(&mut shard, now, [send(1), send(2)]);
    let mut delays = Vec::new();
    while shard.counts().parked == 0 {
        let batch = plan(&mut outbox, &shard, now).expect("the send is due");
        let (id, failure) = (batch.calls[0].id, batch.calls[0].failed("broken", now));
        operate(&mut shard, now, [Operation::Fail { id, failure: failure.clone() }]);
        outbox.finish(batch, &[Progress::Failed], now);
        let next = failure.retry_at.unwrap_or(now.saturating_add(10 * RETRY_DELAY_MAX));
        assert!(plan(&mut outbox, &shard, next.saturating_sub(Duration::from_millis(1))).is_none());
        delays.extend(failure.retry_at.map(|next| (next.as_millis() - now.as_millis()) / 1_000));
        now = next;
    }
    assert_eq!(delays[..11], [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    assert!((86_400..86_700).contains(&delays.iter().sum::<i64>()));
    let mut parked = shard.calls(Queue::Sends).remove(0);
    operate(&mut shard, now, [Operation::Retry { id: parked.id }]);
    outbox.revisit(parked.id);
    assert_eq!(plan(&mut outbox, &shard, now).expect("a batch").calls[0].id, parked.id);
    assert_eq!(shard.counts().parked, 0);

    parked.envelope.is_lenient = true;
    assert!(parked.failed("broken", now.saturating_add(PARKED_AFTER)).retry_at.is_some());
}

#[test]
fn a_waiting_call_is_remembered_until_its_sends_and_their_compensations_have_ended() {
    let (mut shard, name) = (Shard::new(), CallName::new(RequestId::new([1; 16]), b"request"));
    let (operations, reply) = (vec![send(1), send(2)], Bytes::from_static(b"reply"));
    let call = Call { name: Some(name), reply, operations, waits: true, ..Call::default() };
    assert_eq!(commit(&mut shard, at(1), call), Committed::Done);
    let remembered = |shard: &Shard, now| {
        name.find_reply(&shard.view(now)).expect("reads").map(|it| it.expect("the same call"))
    };
    let week = 7 * 86_400;
    for outcome in [rejected("first"), Outcome::Done, rejected("of the compensation")] {
        assert_eq!(remembered(&shard, at(week)), Some(Remembered::Waiting));
        assert_eq!(find_last_reply(&shard.view(at(week)), name.id()), Ok(None));
        let next = shard.calls(Queue::Sends).remove(0);
        operate(&mut shard, at(week), [end(&next, outcome)]);
    }
    let first = Remembered::Rejected(Rejection::new(9, "first", b"details"));
    assert_eq!(remembered(&shard, at(week + 14 * 60)), Some(first));
    assert_eq!(remembered(&shard, at(week + 15 * 60)), None);
    assert_eq!((shard.counts().sends, shard.counts().dead), (0, 1));
    let other = CallName::new(RequestId::new([1; 16]), b"another request");
    assert!(other.find_reply(&shard.view(at(week))).expect("reads").is_some_and(|it| it.is_err()));
}

#[test]
fn ticks_never_overlap_and_missed_ones_become_one_with_an_id_of_its_own() {
    let mut effect: Envelope = envelope(&FROM, &TO, 1);
    effect.target.address = Address::Effect([7; 16]);
    let name = Some(TimerName { service: "a.B".to_owned(), name: "t".to_owned() });
    let timer = Timer { name, due: at(10), every: Some(Duration::from_secs(10)), tick: None };
    let mut shard = Shard::new();
    operate(&mut shard, at(0), [Operation::SetTimer(effect, timer)]);
    let mut restored = shard.replica();
    let fire = |shard: &mut Shard, now| {
        let id = shard.calls(Queue::Timers)[0].id;
        operate(shard, now, [Operation::Fire { id, key: None }]);
        let again = Call { operations: vec![Operation::Fire { id, key: None }], ..Call::default() };
        assert_eq!(commit(shard, now, again), Committed::Overtaken);
        (shard.calls(Queue::Timers)[0].id.wake, shard.calls(Queue::Effects))
    };
    let (next, first) = fire(&mut shard, at(55));
    assert_eq!((next, first.len()), (at(60), 1));
    assert_eq!(
        fire(&mut shard, at(60)),
        (at(70), first.clone()),
        "the first tick is still running"
    );
    operate(&mut shard, at(65), [end(&first[0], Outcome::Done)]);
    let (_, second) = fire(&mut shard, at(70));
    assert_ne!(second[0].envelope.target.address, first[0].envelope.target.address);
    assert_eq!(fire(&mut restored, at(99)).1[0].envelope, first[0].envelope);
}
