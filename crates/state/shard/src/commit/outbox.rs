//! The sender's side of a send: the leader's plan of what to deliver next.
//!
//! The outbox follows the shard's queue of sends and groups them by pair of keys. Each pair has at
//! most one delivery in flight. The outbox forgets a send only when the shard is known to have
//! removed it, so its floors are safe even if its leader has been deposed or its view is outdated.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use breccia_store::{StoreError, Transaction};
use breccia_types::{ShardId, Slot, Timestamp};

use super::pending::{self, CallId, PendingCall, Queue, RETRY_DELAY_MAX, slot_of_key};
use super::receipts::{DeliveredSend, Delivery};

/// The maximum number of sends in a batch, and the number of new records that are read at once.
pub const BATCH_SENDS_MAX: usize = 256;
/// The size of requests, in bytes, at which a batch is closed.
pub const BATCH_BYTES: usize = 4 << 20;
/// The maximum number of batches in flight from one shard to another.
pub const BATCHES_AT_ONCE: usize = 4;
/// The delay before a deferred send is delivered again.
const DEFERRED_FOR: Duration = Duration::from_millis(100);

/// The sends of one shard, as its leader knows them.
pub struct Outbox {
    /// The position in the queue up to which all sends have been read.
    next: CallId,
    /// The sends that are not known to have ended, by home and number.
    open: BTreeMap<(Slot, u64), Pair>,
    pairs: HashMap<Pair, PairState>,
    /// The pairs that can be delivered, before they are assigned to their receivers' shards.
    due: Vec<Pair>,
    delayed: BTreeSet<(Timestamp, Pair)>,
    receivers: BTreeMap<ShardId, Receiver>,
}

/// A sequence of calls that run in order. A collision of hashes only orders more calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pair {
    home: Slot,
    to: Slot,
    hash: u64,
}

struct PairState {
    numbers: VecDeque<u64>,
    /// The maximum size of the next delivery. It restarts at 1 after a failure.
    window: usize,
    delayed_until: Option<Timestamp>,
}

#[derive(Default)]
struct Receiver {
    ready: VecDeque<Pair>,
    in_flight: usize,
}

/// The result of [`Outbox::plan`].
pub struct Plan {
    /// The batches to deliver. Each must be returned with [`Outbox::finish`].
    pub batches: Vec<Batch>,
    /// The time at which to plan again, unless a commit or a response comes first.
    pub again_at: Timestamp,
}

/// Deliveries to one shard.
pub struct Batch {
    /// The shard of the receivers.
    pub shard: ShardId,
    /// The deliveries.
    pub deliveries: Vec<Delivery>,
    /// The records of the sends of all deliveries, in the same order.
    pub calls: Vec<PendingCall>,
    pairs: Vec<Pair>,
}

/// What the sender's shard has committed for a send that was delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The send has been removed.
    Ended,
    /// A failure has been recorded.
    Failed,
    /// Nothing is known to have changed.
    Unchanged,
}

impl Pair {
    /// The sequence that a call belongs to. A lenient call that has failed is in one of its own.
    #[must_use]
    pub fn of(call: &PendingCall) -> Self {
        let (envelope, home) = (&call.envelope, call.id.home);
        let key = envelope.target.key();
        let alone = (envelope.is_lenient && call.failure.is_some()).then_some(call.id.number);
        let mut hasher = DefaultHasher::new();
        (&envelope.from, key, envelope.is_lenient, alone).hash(&mut hasher);
        Self { home, to: key.map_or(home, |key| slot_of_key(key)), hash: hasher.finish() }
    }
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            next: CallId::first(Queue::Sends),
            open: BTreeMap::new(),
            pairs: HashMap::new(),
            due: Vec::new(),
            delayed: BTreeSet::new(),
            receivers: BTreeMap::new(),
        }
    }
}

impl Outbox {
    /// Reads new sends from a snapshot, and returns the batches that can be delivered now. The
    /// snapshot must not be older than that of the previous call.
    ///
    /// # Errors
    /// Any error from reading the shard. The outbox must then be replaced.
    pub fn plan(
        &mut self,
        snapshot: &Transaction<'_>,
        now: Timestamp,
        shard_of: impl Fn(Slot) -> ShardId,
    ) -> Result<Plan, StoreError> {
        let new = pending::first(snapshot, self.next, BATCH_SENDS_MAX)?;
        let has_more = new.len() == BATCH_SENDS_MAX;
        for call in &new {
            self.next = call.id.next();
            self.add(call);
        }
        while let Some(&(_, pair)) = self.delayed.first().filter(|(until, _)| *until <= now) {
            self.resume(pair);
        }
        for pair in self.due.drain(..) {
            self.receivers.entry(shard_of(pair.to)).or_default().ready.push_back(pair);
        }
        let new = new.into_iter().map(|call| (call.id, call)).collect();
        let mut records = Records { snapshot, new, now };
        let mut batches = Vec::new();
        for shard in self.receivers.keys().copied().collect::<Vec<_>>() {
            while let Some(batch) = self.next_batch(shard, &mut records)? {
                batches.push(batch);
            }
        }
        let delayed = self.delayed.first().map_or(Timestamp::MAX, |(until, _)| *until);
        Ok(Plan { batches, again_at: if has_more || !self.due.is_empty() { now } else { delayed } })
    }

    /// Records the progress of each send of a batch, and releases the batch's pairs.
    pub fn finish(&mut self, batch: Batch, progress: &[Progress], now: Timestamp) {
        if let Some(receiver) = self.receivers.get_mut(&batch.shard) {
            receiver.in_flight = receiver.in_flight.saturating_sub(1);
        }
        let mut progress = progress.iter().copied();
        for (pair, delivery) in batch.pairs.into_iter().zip(batch.deliveries) {
            let mut first_open = None;
            for send in &delivery.sends {
                match progress.next().unwrap_or(Progress::Unchanged) {
                    Progress::Ended => self.forget(pair, send.number),
                    other => _ = first_open.get_or_insert(other),
                }
            }
            let Some(state) = self.pairs.get_mut(&pair) else { continue };
            state.window = match first_open {
                None => (2 * state.window).min(BATCH_SENDS_MAX),
                Some(_) => 1,
            };
            // After a failure, the next plan reads the time of the retry from the record.
            let is_deferred = first_open == Some(Progress::Unchanged);
            self.release(pair, is_deferred.then(|| now.saturating_add(DEFERRED_FOR)));
        }
    }

    /// Makes the next plan read the pair of a send again, because the send was retried or dropped.
    pub fn revisit(&mut self, id: CallId) {
        if let Some(pair) = self.open.get(&(id.home, id.number)).copied() {
            self.resume(pair);
        }
    }

    /// Makes the next plan read all delayed pairs again.
    pub fn revisit_all(&mut self) {
        while let Some(&(_, pair)) = self.delayed.first() {
            self.resume(pair);
        }
    }

    fn add(&mut self, call: &PendingCall) {
        let pair = Pair::of(call);
        self.open.insert((call.id.home, call.id.number), pair);
        let state = self.pairs.entry(pair).or_insert_with(|| {
            self.due.push(pair);
            PairState { numbers: VecDeque::new(), window: BATCH_SENDS_MAX, delayed_until: None }
        });
        state.numbers.push_back(call.id.number);
    }

    fn forget(&mut self, pair: Pair, number: u64) {
        self.open.remove(&(pair.home, number));
        if let Some(state) = self.pairs.get_mut(&pair)
            && let Ok(at) = state.numbers.binary_search(&number)
        {
            state.numbers.remove(at);
        }
    }

    /// Ends the delay of a pair, if it has one.
    fn resume(&mut self, pair: Pair) {
        if let Some(until) = self.pairs.get_mut(&pair).and_then(|it| it.delayed_until.take()) {
            self.delayed.remove(&(until, pair));
            self.due.push(pair);
        }
    }

    /// Schedules the next delivery of a pair that is neither ready nor in flight.
    fn release(&mut self, pair: Pair, until: Option<Timestamp>) {
        match (self.pairs.get_mut(&pair).filter(|state| !state.numbers.is_empty()), until) {
            (None, _) => _ = self.pairs.remove(&pair),
            (Some(_), None) => self.due.push(pair),
            (Some(state), Some(until)) => {
                state.delayed_until = Some(until);
                self.delayed.insert((until, pair));
            }
        }
    }

    fn next_batch(
        &mut self,
        shard: ShardId,
        records: &mut Records<'_, '_>,
    ) -> Result<Option<Batch>, StoreError> {
        let mut batch = Batch { shard, deliveries: vec![], calls: vec![], pairs: vec![] };
        let mut bytes = 0;
        while batch.calls.len() < BATCH_SENDS_MAX
            && bytes < BATCH_BYTES
            && let Some(receiver) = self.receivers.get_mut(&shard)
            && receiver.in_flight < BATCHES_AT_ONCE
            && let Some(pair) = receiver.ready.pop_front()
        {
            let room = (BATCH_SENDS_MAX - batch.calls.len(), BATCH_BYTES - bytes);
            let calls = self.load(pair, room, records)?;
            if calls.is_empty() {
                continue;
            }
            let floor = self.open.range((pair.home, 0)..).next().map_or(0, |((_, it), _)| *it);
            let sends = calls.iter().map(DeliveredSend::of).collect();
            batch.deliveries.push(Delivery { home: pair.home, floor, imposed: None, sends });
            bytes += calls.iter().map(|call| call.envelope.bytes()).sum::<usize>();
            batch.calls.extend(calls);
            batch.pairs.push(pair);
        }
        if batch.calls.is_empty() {
            return Ok(None);
        }
        self.receivers.entry(shard).or_default().in_flight += 1;
        Ok(Some(batch))
    }

    /// Reads the first sends of a pair that can be delivered. If there are none, the pair is
    /// released.
    fn load(
        &mut self,
        pair: Pair,
        (most, mut bytes): (usize, usize),
        records: &mut Records<'_, '_>,
    ) -> Result<Vec<PendingCall>, StoreError> {
        let (mut calls, mut until) = (Vec::new(), None);
        while bytes > 0
            && let Some(state) = self.pairs.get(&pair)
            && calls.len() < most.min(state.window)
            && let Some(number) = state.numbers.get(calls.len()).copied()
        {
            match records.find(CallId::new(Queue::Sends, pair.home, number))? {
                None => self.forget(pair, number),
                Some(call) if Pair::of(&call) != pair && call.failure.is_some() => {
                    self.forget(pair, number);
                    self.add(&call);
                }
                Some(call) if call.retry_at() > records.now => {
                    // A parked send is read again too, in case a notification was missed.
                    until = Some(call.retry_at().min(records.now.saturating_add(RETRY_DELAY_MAX)));
                    break;
                }
                Some(call) => {
                    bytes = bytes.saturating_sub(call.envelope.bytes());
                    calls.push(call);
                }
            }
        }
        if calls.is_empty() {
            self.release(pair, until);
        }
        Ok(calls)
    }
}

/// The records of sends in a snapshot.
struct Records<'r, 't> {
    snapshot: &'r Transaction<'t>,
    /// The records that have just been read.
    new: HashMap<CallId, PendingCall>,
    now: Timestamp,
}

impl Records<'_, '_> {
    fn find(&mut self, id: CallId) -> Result<Option<PendingCall>, StoreError> {
        self.new.remove(&id).map_or_else(|| id.find(self.snapshot), |call| Ok(Some(call)))
    }
}
