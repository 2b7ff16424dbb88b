//! Applies operations, which move pending calls from one state to the next.
//!
//! ```text
//! N | home u16 BE | key | service | name -> version u8 = 1 | the id of the timer with this name
//! ```

mod stages;

use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_store::{StoreError, Transaction};
use breccia_types::id::digest;
use breccia_types::wire::Writer;
use breccia_types::{Level, RequestId, Timestamp};
use bytes::Bytes;

use super::context::CallContext;
use super::envelope::{Address, Envelope, Outcome, Rejection};
use super::operation::Operation;
use super::pending::{
    self, CallId, Counts, Failure, PendingCall, Queue, Timer, TimerName, decode_record, slot_of_key,
};
use super::replies::{self, Remembered};
use super::{CallName, history, hold};
use crate::upgrade;

const NAME: u8 = b'N';
const VERSION: u8 = 1;
/// The number of pending calls that a split reads at a time.
const READ_TOGETHER: usize = 1_024;

/// What operations have changed for the tasks on a shard's leader.
#[derive(Debug, Default)]
pub struct Changes {
    /// Whether a send was stored.
    pub has_sends: bool,
    /// Whether an effect was stored, or effects were resumed.
    pub has_effects: bool,
    /// The earliest time for which a timer was stored.
    pub earliest_timer: Option<Timestamp>,
    /// The calls that an operator has retried or dropped.
    pub resolved: Vec<CallId>,
    /// The waiting calls whose last send has ended, with their responses.
    pub answered: Vec<(CallName, Remembered)>,
    /// The calls that have ended.
    pub history: history::Recorder,
}

/// Applies the operations of one call. `waiter` is the call, if it waits for its sends.
pub(super) fn apply(
    transaction: &mut Transaction<'_>,
    operations: &[Operation],
    waiter: Option<RequestId>,
    changes: &mut Changes,
) -> Result<(), StoreError> {
    if operations.is_empty() {
        return Ok(());
    }
    let before = Counts::read(transaction)?;
    let mut shard = PendingCalls { transaction, counts: before, changes };
    for operation in operations {
        shard.apply(operation, waiter)?;
    }
    if shard.counts != before {
        shard.counts.write(shard.transaction);
    }
    Ok(())
}

/// Removes the pending calls whose homes are not among `slots`, as a child of a split must.
pub(crate) fn keep_pending_calls(
    transaction: &mut Transaction<'_>,
    slots: &RangeInclusive<u16>,
) -> Result<(), StoreError> {
    stages::keep_workflows(transaction, slots)?;
    let before = Counts::read(transaction)?;
    let mut shard = PendingCalls { transaction, counts: before, changes: &mut Changes::default() };
    for queue in Queue::ALL {
        let mut from = Some(CallId::first(queue));
        while let Some(first) = from {
            let calls = pending::first(shard.transaction, first, READ_TOGETHER)?;
            from = calls.last().map(|call| call.id.next());
            for call in calls.iter().filter(|call| !slots.contains(&call.id.home.get())) {
                shard.remove(call);
                // A reply that waits for sends never expires, and only their home can end it.
                call.waiter.map(|waiter| replies::forget(shard.transaction, waiter)).transpose()?;
            }
        }
    }
    if shard.counts != before {
        shard.counts.write(shard.transaction);
    }
    Ok(())
}

/// Returns the timer that a key has set under a name.
///
/// # Errors
/// Any error from reading the shard.
pub fn find_timer(
    transaction: &Transaction<'_>,
    key: &[u8],
    name: &TimerName,
) -> Result<Option<CallId>, StoreError> {
    let stored = transaction.get_own(&name_record(key, name))?;
    stored.map(|stored| decode_record("the name of a timer", stored, CallId::take)).transpose()
}

fn name_record(key: &[u8], name: &TimerName) -> Vec<u8> {
    let mut record = vec![NAME];
    let mut to = Writer::new(&mut record);
    to.put_array(&slot_of_key(key).get().to_be_bytes());
    to.put_bytes(key);
    name.put(&mut to);
    record
}

/// The pending calls of a shard while operations are applied.
struct PendingCalls<'p, 't> {
    transaction: &'p mut Transaction<'t>,
    counts: Counts,
    changes: &'p mut Changes,
}

impl PendingCalls<'_, '_> {
    fn apply(
        &mut self,
        operation: &Operation,
        waiter: Option<RequestId>,
    ) -> Result<(), StoreError> {
        match operation {
            Operation::Send(envelope) => _ = self.send(envelope.clone(), waiter),
            Operation::Start(workflow) => self.start(workflow, waiter)?,
            Operation::SetTimer(envelope, timer) => self.set_timer(envelope, timer)?,
            Operation::CancelTimer { key, name } => {
                if let Some(call) = self.cancel(key, name)? {
                    self.changes.history.canceled(&call);
                }
            }
            Operation::Fire { id, key } => {
                if let Some(call) = self.take(*id)? {
                    self.fire(call, key.as_ref())?;
                }
            }
            Operation::End { id, outcome } => {
                if let Some(call) = self.take(*id)? {
                    self.end(call, outcome)?;
                }
            }
            Operation::Fail { id, failure } => {
                if let Some(call) = self.take(*id)? {
                    self.store(PendingCall { failure: Some(failure.clone()), ..call });
                }
            }
            Operation::Retry { id } => {
                self.changes.resolved.push(*id);
                match self.take(*id)? {
                    Some(call) if id.queue == Queue::Dead => _ = self.send(call.envelope, None),
                    Some(call) => self.store(PendingCall { failure: None, ..call }),
                    None => {}
                }
            }
            Operation::Receipt(receipt) => receipt.apply(self.transaction)?,
            Operation::ResumeEffects => {
                hold::release(self.transaction);
                self.changes.has_effects = true;
            }
        }
        Ok(())
    }

    /// Stores a new send or effect.
    fn send(&mut self, envelope: Envelope, waiter: Option<RequestId>) -> CallId {
        let is_effect = envelope.target.key().is_none();
        self.changes.has_effects |= is_effect;
        self.changes.has_sends |= !is_effect;
        let call = self.create(if is_effect { Queue::Effects } else { Queue::Sends }, envelope);
        let id = call.id;
        self.store(PendingCall { waiter, ..call });
        id
    }

    fn set_timer(&mut self, envelope: &Envelope, timer: &Timer) -> Result<(), StoreError> {
        if let Some(name) = &timer.name {
            self.cancel(&envelope.from, name)?;
        }
        let call = self.create(Queue::Timers, envelope.clone());
        self.store(PendingCall { timer: Some(timer.clone()), ..call });
        Ok(())
    }

    fn cancel(&mut self, key: &[u8], name: &TimerName) -> Result<Option<PendingCall>, StoreError> {
        find_timer(self.transaction, key, name)?.map_or(Ok(None), |id| self.take(id))
    }

    fn fire(&mut self, mut call: PendingCall, key: Option<&Bytes>) -> Result<(), StoreError> {
        let mut envelope = tick_of(&call);
        if let Some(key) = key {
            envelope.target.address = Address::Key(key.clone());
        }
        let Some(timer) = &mut call.timer else { return Ok(()) };
        let is_overlapping = timer.tick.map_or(Ok(false), |id| id.is_pending(self.transaction))?;
        if !is_overlapping {
            timer.tick = Some(self.send(envelope, None));
            self.changes.history.fired(&call);
        }
        self.repeat(call);
        Ok(())
    }

    fn end(&mut self, call: PendingCall, outcome: &Outcome) -> Result<(), StoreError> {
        self.changes.history.ended(&call, outcome);
        let envelope = tick_of(&call);
        match envelope.step() {
            Some(step) => self.end_step(envelope, step, outcome)?,
            None => self.end_single(envelope, call.waiter, outcome)?,
        }
        match outcome {
            Outcome::Dropped { .. } => self.changes.resolved.push(call.id),
            _ => self.repeat(call),
        }
        Ok(())
    }

    /// Records the outcome of a call that is not part of a workflow.
    fn end_single(
        &mut self,
        envelope: Envelope,
        waiter: Option<RequestId>,
        outcome: &Outcome,
    ) -> Result<(), StoreError> {
        let or_else = || Envelope::chain(&envelope.from, &envelope.or_else);
        let (compensation, becomes_dead) = match outcome {
            Outcome::Done | Outcome::Returned(_) | Outcome::Dropped { compensates: false } => {
                (None, false)
            }
            Outcome::Dropped { compensates: true } => (or_else(), false),
            Outcome::Rejected(_) => {
                (or_else(), envelope.or_else.is_empty() && !envelope.is_lenient)
            }
            Outcome::Unknown => (None, true),
        };
        let error = outcome.error(&envelope.target);
        self.note_end(waiter, compensation.is_none(), error.as_ref())?;
        if let Some(mut compensation) = compensation {
            if upgrade::level_in(self.transaction)? >= Level::WORKFLOWS {
                compensation.context = CallContext::of(envelope.trace(), error);
            }
            self.send(compensation, waiter);
        } else if let Some(error) = error.filter(|_| becomes_dead) {
            self.store_dead(envelope, error);
        }
        Ok(())
    }

    /// Passes an outcome to the call that waits for it, if there is one. See [`replies::note_end`].
    fn note_end(
        &mut self,
        waiter: Option<RequestId>,
        has_ended: bool,
        error: Option<&Rejection>,
    ) -> Result<(), StoreError> {
        if let Some(waiter) = waiter {
            let answered = replies::note_end(self.transaction, waiter, has_ended, error)?;
            self.changes.answered.extend(answered);
        }
        Ok(())
    }

    fn store_dead(&mut self, envelope: Envelope, error: Rejection) {
        let call = self.create(Queue::Dead, envelope);
        let (since, error) = (call.created, error.message);
        let failure = Some(Failure { attempts: 1, since, retry_at: None, error });
        self.store(PendingCall { failure, ..call });
    }

    /// Stores the next tick of a call, if it is a recurring timer.
    fn repeat(&mut self, mut call: PendingCall) {
        if let Some(Timer { due, every: Some(every), .. }) = &mut call.timer {
            *due = next_tick(*due, *every, self.transaction.timestamp());
            self.store(PendingCall { failure: None, ..call });
        }
    }

    /// Numbers a new call.
    fn create(&mut self, queue: Queue, envelope: Envelope) -> PendingCall {
        let created = self.transaction.timestamp();
        let id = CallId::new(queue, envelope.home(), self.counts.next_number(created));
        PendingCall { id, envelope, created, waiter: None, timer: None, failure: None }
    }

    /// Stores a call. A timer is stored under the time of its next attempt, and under its name.
    fn store(&mut self, mut call: PendingCall) {
        if let Some(timer) = &call.timer {
            let wake = timer.due.max(call.retry_at());
            call.id.wake = wake;
            let earliest = self.changes.earliest_timer.get_or_insert(wake);
            *earliest = wake.min(*earliest);
            if let Some(name) = &timer.name {
                let mut stored = vec![VERSION];
                call.id.put(&mut Writer::new(&mut stored));
                self.transaction.put_own(&name_record(&call.envelope.from, name), stored);
            }
        }
        call.store(self.transaction, &mut self.counts);
    }

    /// Removes a call and returns it.
    fn take(&mut self, id: CallId) -> Result<Option<PendingCall>, StoreError> {
        Ok(id.find(self.transaction)?.inspect(|call| self.remove(call)))
    }

    fn remove(&mut self, call: &PendingCall) {
        call.remove(self.transaction, &mut self.counts);
        if let Some(Timer { name: Some(name), .. }) = &call.timer {
            self.transaction.delete_own(&name_record(&call.envelope.from, name));
        }
    }
}

/// The envelope of a call. The effects of a recurring timer get different ids for each tick, and
/// the same ids if a restored shard repeats the tick.
fn tick_of(call: &PendingCall) -> Envelope {
    let mut envelope = call.envelope.clone();
    if let Some(Timer { due, every: Some(_), .. }) = &call.timer {
        for target in std::iter::once(&mut envelope.target).chain(&mut envelope.or_else) {
            if let Address::Effect(id) = &mut target.address {
                *id = digest(&[&due.as_micros().to_le_bytes()[..], &id[..]].concat());
            }
        }
    }
    envelope
}

/// The first tick after both `due` and `now`.
fn next_tick(due: Timestamp, every: Duration, now: Timestamp) -> Timestamp {
    let every = i64::try_from(every.as_micros()).unwrap_or(i64::MAX).max(1);
    let missed = now.as_micros().saturating_sub(due.as_micros()).max(0) / every;
    let later = missed.saturating_add(1).saturating_mul(every);
    Timestamp::from_micros(due.as_micros().saturating_add(later))
}
