//! Pending calls: the sends, timers, effects and dead letters that a shard stores.
//!
//! Every pending call has a *home*: the slot of the key whose function made it. The call is stored
//! in the shard of that slot. It gets its number when its commit is applied. A shard's numbers only
//! increase and are never less than the entry's timestamp, so a shard that is restored to an
//! earlier state does not reuse them.
//!
//! ```text
//! P | queue | wake, i64 BE biased | number u64 BE | home u16 BE
//!     -> version u8 = 1 | envelope | created | flag [waiter, 16 bytes] | flag [timer] | flag [failure]
//! C   -> version u8 = 1 | last number | sends | timers | effects | dead letters | parked
//!        | failing, varints
//! queue     `s`: sends, `t`: timers, `e`: effects, `d`: dead letters
//! envelope  sender's key | target | or_else: count, target ... | flags [context]
//! target    service | method | request | 1 | key, or 2 | effect id, 16 bytes
//! timer     flag [service | name] | due | flag [period] | flag [id of the last tick's call]
//! failure   attempts | since | flag [time of the retry] | error
//! ```

use std::time::Duration;

use breccia_ring::partition::RULE;
use breccia_ring::slot_of;
use breccia_store::{StoreError, Transaction};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{RequestId, Slot, Timestamp};
use bytes::Bytes;

use super::envelope::Envelope;

/// The delay before a failed call is first retried. It doubles with each failure.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum delay before a failed call is retried.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// The time after its first failure at which a call that still fails is parked.
pub const PARKED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum length of a stored error message, in bytes. Longer messages are truncated.
pub const ERROR_BYTES_MAX: usize = 4 << 10;

const VERSION: u8 = 1;
const RECORD: u8 = b'P';
const COUNTS: &[u8] = b"C";

/// A group of pending calls that are stored together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Queue {
    /// Calls to write methods that are due, in the order in which they were stored.
    Sends,
    /// Calls that wait for a time, earliest first.
    Timers,
    /// Calls to effects that are due, in the order in which they were stored.
    Effects,
    /// Calls that were rejected and have no `or_else`, or whose outcome is unknown.
    Dead,
}

/// Identifies the record of a pending call. Ids sort in the order of the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId {
    /// The queue that holds the call.
    pub queue: Queue,
    /// The time of a timer's next attempt, which is [`Timestamp::MAX`] if the timer is parked.
    /// [`Timestamp::MIN`] in the other queues.
    pub wake: Timestamp,
    /// The call's number, which is unique within its home.
    pub number: u64,
    /// The slot of the sender's key.
    pub home: Slot,
}

/// A stored call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCall {
    /// The id of the record.
    pub id: CallId,
    /// The call and its sender.
    pub envelope: Envelope,
    /// The time at which the call was stored.
    pub created: Timestamp,
    /// The request id of the client's call whose response waits for this call to end.
    pub waiter: Option<RequestId>,
    /// The schedule, if the call is a timer.
    pub timer: Option<Timer>,
    /// The last failure, or the rejection of a dead letter.
    pub failure: Option<Failure>,
}

/// The schedule of a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    /// The name, unless the call was scheduled with `after` or `at`.
    pub name: Option<TimerName>,
    /// The time of the next tick.
    pub due: Timestamp,
    /// The period of a recurring timer.
    pub every: Option<Duration>,
    /// The send or effect that the last tick became. Ticks are skipped while it is pending.
    pub tick: Option<CallId>,
}

/// The name of a timer, which is unique for the key that set the timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerName {
    /// The service whose function set the timer.
    pub service: String,
    /// The name that the function chose.
    pub name: String,
}

/// The failed attempts of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The number of failed attempts.
    pub attempts: u32,
    /// The time of the first failure.
    pub since: Timestamp,
    /// The time of the next attempt; `None` for a parked call or a dead letter.
    pub retry_at: Option<Timestamp>,
    /// The last error.
    pub error: String,
}

/// The numbers of pending calls in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The number that was last given to a call.
    last_number: u64,
    /// The number of sends.
    pub sends: u64,
    /// The number of timers.
    pub timers: u64,
    /// The number of effects.
    pub effects: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of sends, timers and effects that are parked.
    pub parked: u64,
    /// The number of sends, timers and effects that have failed and will be retried.
    pub failing: u64,
}

impl Queue {
    /// All queues.
    pub const ALL: [Self; 4] = [Self::Sends, Self::Timers, Self::Effects, Self::Dead];

    const fn tag(self) -> u8 {
        match self {
            Self::Sends => b's',
            Self::Timers => b't',
            Self::Effects => b'e',
            Self::Dead => b'd',
        }
    }

    fn from_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|queue| queue.tag() == tag)
    }
}

impl CallId {
    /// The id of a call in a queue other than [`Queue::Timers`].
    #[must_use]
    pub const fn new(queue: Queue, home: Slot, number: u64) -> Self {
        Self { queue, wake: Timestamp::MIN, number, home }
    }

    /// The smallest id of a queue.
    #[must_use]
    pub const fn first(queue: Queue) -> Self {
        Self::new(queue, Slot::from_crc(0), 0)
    }

    /// The position from which a scan continues after this call.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { number: self.number.saturating_add(1), home: Slot::from_crc(0), ..self }
    }

    /// Whether the call is still stored.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn is_pending(self, transaction: &Transaction<'_>) -> Result<bool, StoreError> {
        Ok(transaction.get_own(&self.record())?.is_some())
    }

    /// Returns the call, if it is still stored.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn find(self, transaction: &Transaction<'_>) -> Result<Option<PendingCall>, StoreError> {
        let stored = transaction.get_own(&self.record())?;
        stored.map(|stored| PendingCall::of_record(self, stored)).transpose()
    }

    /// Encodes the id.
    pub fn put(self, to: &mut Writer<'_>) {
        to.put_u8(self.queue.tag());
        if self.queue == Queue::Timers {
            to.put_zigzag(self.wake.as_micros());
        }
        to.put_varint(self.number);
        put_slot(to, self.home);
    }

    /// Decodes an id that [`CallId::put`] encoded.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let tag = from.take_u8()?;
        let queue = Queue::from_tag(tag).ok_or_else(|| from.unknown("queue", tag))?;
        let wake = if queue == Queue::Timers { take_time(from)? } else { Timestamp::MIN };
        Ok(Self { queue, wake, number: from.take_varint()?, home: take_slot(from)? })
    }

    fn record(self) -> Vec<u8> {
        let wake = (self.wake.as_micros().cast_unsigned() ^ (1 << 63)).to_be_bytes();
        let (number, home) = (self.number.to_be_bytes(), self.home.get().to_be_bytes());
        [&[RECORD, self.queue.tag()][..], &wake, &number, &home].concat()
    }

    /// Parses the name of a pending call's record. Returns `None` for any other record.
    #[must_use]
    pub fn of_record(name: &[u8]) -> Option<Self> {
        let (tag, rest) = name.strip_prefix(&[RECORD])?.split_first()?;
        let (wake, rest) = rest.split_first_chunk::<8>()?;
        let (number, home) = rest.split_first_chunk::<8>()?;
        Some(Self {
            queue: Queue::from_tag(*tag)?,
            wake: Timestamp::from_micros((u64::from_be_bytes(*wake) ^ (1 << 63)).cast_signed()),
            number: u64::from_be_bytes(*number),
            home: Slot::new(u16::from_be_bytes(home.try_into().ok()?))?,
        })
    }
}

/// Returns up to `limit` calls of the queue of `from`, starting at that id, which need not exist.
///
/// # Errors
/// Any error from reading the shard.
pub fn first(
    transaction: &Transaction<'_>,
    from: CallId,
    limit: usize,
) -> Result<Vec<PendingCall>, StoreError> {
    let found = transaction.own_from(&[RECORD, from.queue.tag()], &from.record(), limit)?;
    let known = found.into_iter().filter_map(|(name, stored)| {
        CallId::of_record(&name).map(|id| PendingCall::of_record(id, stored))
    });
    known.collect()
}

impl PendingCall {
    /// Whether the call has failed for so long that it is no longer retried.
    #[must_use]
    pub fn is_parked(&self) -> bool {
        self.id.queue != Queue::Dead && self.retry_at() == Timestamp::MAX
    }

    /// The earliest time of the next attempt after a failure: [`Timestamp::MIN`] if the call has
    /// not failed, and [`Timestamp::MAX`] if it is not retried.
    #[must_use]
    pub fn retry_at(&self) -> Timestamp {
        self.failure.as_ref().map_or(Timestamp::MIN, |it| it.retry_at.unwrap_or(Timestamp::MAX))
    }

    /// The call's failure after another attempt has failed at `now`. A lenient call is never
    /// parked.
    #[must_use]
    pub fn failed(&self, error: &str, now: Timestamp) -> Failure {
        let (before, since) = self.failure.as_ref().map_or((0, now), |it| (it.attempts, it.since));
        let delay = RETRY_DELAY.saturating_mul(1 << before.min(16)).min(RETRY_DELAY_MAX);
        let is_retried = self.envelope.is_lenient || now < since.saturating_add(PARKED_AFTER);
        let retry_at = is_retried.then(|| now.saturating_add(delay));
        Failure { attempts: before.saturating_add(1), since, retry_at, error: truncated(error) }
    }

    /// The call's failure after an attempt that must not be repeated until an operator retries it.
    #[must_use]
    pub fn parked(&self, error: &str, now: Timestamp) -> Failure {
        Failure { retry_at: None, ..self.failed(error, now) }
    }

    /// Stores the call, which must not be stored yet.
    pub(super) fn store(&self, transaction: &mut Transaction<'_>, counts: &mut Counts) {
        let mut stored = Vec::with_capacity(self.envelope.bytes() + 32);
        let mut to = Writer::new(&mut stored);
        to.put_u8(VERSION);
        self.envelope.put(&mut to);
        to.put_zigzag(self.created.as_micros());
        to.put_option(self.waiter, |to, waiter| to.put_array(waiter.as_bytes()));
        to.put_option(self.timer.as_ref(), |to, timer| timer.put(to));
        to.put_option(self.failure.as_ref(), |to, failure| failure.put(to));
        transaction.put_own(&self.id.record(), stored);
        counts.change(self, u64::saturating_add);
    }

    /// Removes the call, which must be stored.
    pub(super) fn remove(&self, transaction: &mut Transaction<'_>, counts: &mut Counts) {
        transaction.delete_own(&self.id.record());
        counts.change(self, u64::saturating_sub);
    }

    fn of_record(id: CallId, stored: Bytes) -> Result<Self, StoreError> {
        decode_record("a pending call", stored, |from| {
            Ok(Self {
                id,
                envelope: Envelope::take(from)?,
                created: take_time(from)?,
                waiter: from.take_option(|from| from.take_array().map(RequestId::new))?,
                timer: from.take_option(Timer::take)?,
                failure: from.take_option(Failure::take)?,
            })
        })
    }
}

impl Timer {
    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_option(self.name.as_ref(), |to, name| name.put(to));
        to.put_zigzag(self.due.as_micros());
        to.put_option(self.every, Writer::put_duration);
        to.put_option(self.tick, |to, tick| tick.put(to));
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            name: from.take_option(TimerName::take)?,
            due: take_time(from)?,
            every: from.take_option(Reader::take_duration)?,
            tick: from.take_option(CallId::take)?,
        })
    }
}

impl TimerName {
    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(self.service.as_bytes());
        to.put_bytes(self.name.as_bytes());
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { service: from.take_text()?, name: from.take_text()? })
    }
}

impl Failure {
    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_varint(u64::from(self.attempts));
        to.put_zigzag(self.since.as_micros());
        to.put_option(self.retry_at, |to, at| to.put_zigzag(at.as_micros()));
        to.put_bytes(self.error.as_bytes());
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            attempts: from.take_number()?,
            since: take_time(from)?,
            retry_at: from.take_option(take_time)?,
            error: from.take_text()?,
        })
    }
}

impl Counts {
    /// Reads the counts of a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(transaction: &Transaction<'_>) -> Result<Self, StoreError> {
        let Some(stored) = transaction.get_own(COUNTS)? else { return Ok(Self::default()) };
        decode_record("the counts of pending calls", stored, |from| {
            Ok(Self {
                last_number: from.take_varint()?,
                sends: from.take_varint()?,
                timers: from.take_varint()?,
                effects: from.take_varint()?,
                dead: from.take_varint()?,
                parked: from.take_varint()?,
                failing: from.take_varint()?,
            })
        })
    }

    /// The number of calls in all queues.
    #[must_use]
    pub fn total(&self) -> u64 {
        [self.sends, self.timers, self.effects, self.dead].into_iter().fold(0, u64::saturating_add)
    }

    pub(super) fn write(&self, transaction: &mut Transaction<'_>) {
        let mut stored = Vec::with_capacity(32);
        let mut to = Writer::new(&mut stored);
        to.put_u8(VERSION);
        let Self { last_number, sends, timers, effects, dead, parked, failing } = *self;
        for count in [last_number, sends, timers, effects, dead, parked, failing] {
            to.put_varint(count);
        }
        transaction.put_own(COUNTS, stored);
    }

    /// Takes the number for a call that is stored at `now`.
    pub(super) fn next_number(&mut self, now: Timestamp) -> u64 {
        let now = u64::try_from(now.as_micros()).unwrap_or_default();
        self.last_number = self.last_number.saturating_add(1).max(now);
        self.last_number
    }

    fn change(&mut self, call: &PendingCall, by: fn(u64, u64) -> u64) {
        let count = match call.id.queue {
            Queue::Sends => &mut self.sends,
            Queue::Timers => &mut self.timers,
            Queue::Effects => &mut self.effects,
            Queue::Dead => &mut self.dead,
        };
        *count = by(*count, 1);
        self.parked = by(self.parked, u64::from(call.is_parked()));
        let is_failing = call.failure.as_ref().is_some_and(|failure| failure.retry_at.is_some());
        self.failing = by(self.failing, u64::from(is_failing));
    }
}

/// The slot of a partition key of a service.
#[must_use]
pub fn slot_of_key(key: &[u8]) -> Slot {
    slot_of(RULE, key)
}

/// Shortens an error message to [`ERROR_BYTES_MAX`].
pub(super) fn truncated(error: &str) -> String {
    let end = (0..=ERROR_BYTES_MAX).rev().find(|end| error.is_char_boundary(*end));
    end.and_then(|end| error.get(..end)).unwrap_or(error).to_owned()
}

/// Decodes a record whose format version is 1.
pub(super) fn decode_record<T>(
    what: &'static str,
    stored: Bytes,
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, StoreError> {
    let found = stored.first().copied().unwrap_or_default();
    let decoded = Reader::versioned(stored, VERSION).and_then(|mut from| take(&mut from));
    decoded.map_err(|_| StoreError::UnknownFormat { what, found, known: VERSION })
}

pub(super) fn put_slot(to: &mut Writer<'_>, slot: Slot) {
    to.put_varint(u64::from(slot.get()));
}

pub(super) fn take_slot(from: &mut Reader) -> Result<Slot, DecodeError> {
    let at = from.position();
    Slot::new(from.take_number()?).ok_or(DecodeError::OutOfRange { at })
}

fn take_time(from: &mut Reader) -> Result<Timestamp, DecodeError> {
    from.take_zigzag().map(Timestamp::from_micros)
}
