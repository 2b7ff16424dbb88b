//! The history of the calls that have ended in a shard.
//!
//! A commit appends all the calls that it ends as pages to a ring, overwriting the oldest pages.
//! There is no index and no deletion, so a batch of sends costs only a few writes, and a search
//! reads every page. Calls with an error have their own ring, which routine traffic cannot flush.
//! Both children of a split keep all pages, so a reader must skip the calls of other homes.
//!
//! ```text
//! H | ring u8                -> version u8 = 1 | the position of the next page, varint
//! h | ring u8 | position u16 -> version u8 = 1 | time of the commit | call ...
//! call   id | ending u8 | created | attempts | whether it is lenient | sender | service | method
//!        | flag [key] | flag [effect id, 16 bytes] | flag [timer] | flag [error] | flag [trace]
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Level, Timestamp, Trace};
use bytes::Bytes;

use super::envelope::{Address, Outcome};
use super::pending::{CallId, PendingCall, decode_record};
use crate::upgrade::level_in;

// Replicas must agree on these limits, so changing one needs a feature level.

/// The length at which keys and names are cut off, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// The length at which an error message is cut off, in bytes.
const ERROR_BYTES_MAX: usize = 512;
/// The maximum size of the calls in a page. Any single call fits.
const PAGE_BYTES_MAX: usize = 2 << 10;
const WITHOUT_ERROR: Ring = Ring { tag: 0, pages: 8_192 };
const WITH_ERROR: Ring = Ring { tag: 1, pages: 2_048 };

const VERSION: u8 = 1;
const HEAD: u8 = b'H';
const PAGE: u8 = b'h';
/// The number of pages that a search reads at a time.
const READ_TOGETHER: usize = 256;

/// A call that has ended. Its texts can be cut off within a character.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedCall {
    /// The id that the call's record had.
    pub id: CallId,
    /// How the call ended.
    pub ending: Ending,
    /// The time at which the call was stored.
    pub created: Timestamp,
    /// The time of the commit that ended the call.
    pub ended: Timestamp,
    /// The number of attempts whose results were committed.
    pub attempts: u32,
    /// Whether the call was scheduled with `after` or `at`.
    pub is_lenient: bool,
    /// The partition key of the function that made the call.
    pub from: Bytes,
    /// The full name of the service.
    pub service: Bytes,
    /// The name of the method.
    pub method: Bytes,
    /// The partition key of the call, unless it is an effect.
    pub key: Option<Bytes>,
    /// The id of the effect, if the call is one.
    pub effect: Option<[u8; 16]>,
    /// The name of the timer, if the call is one.
    pub timer: Option<Bytes>,
    /// The rejection, or else the last failure.
    pub error: Option<Bytes>,
    /// The trace context of the call.
    pub trace: Option<Trace>,
}

/// How a call in the history ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The function succeeded.
    Succeeded = 1,
    /// The function rejected the call.
    Rejected = 2,
    /// An operator dropped the call.
    Dropped = 3,
    /// See [`Outcome::Unknown`].
    Unknown = 4,
    /// A function canceled the timer.
    Canceled = 5,
    /// The timer became a send or an effect.
    Fired = 6,
}

/// Collects the calls that one commit ends. The default recorder discards them.
#[derive(Debug, Default)]
pub struct Recorder {
    is_enabled: bool,
    without_error: Vec<Vec<u8>>,
    with_error: Vec<Vec<u8>>,
}

#[derive(Clone, Copy)]
struct Ring {
    tag: u8,
    pages: u16,
}

impl Recorder {
    /// Creates a recorder that keeps calls until [`Recorder::store`].
    #[must_use]
    pub fn enabled() -> Self {
        Self { is_enabled: true, ..Self::default() }
    }

    /// Records the end of a call, or of one tick of a recurring timer.
    pub fn ended(&mut self, call: &PendingCall, outcome: &Outcome) {
        match outcome {
            Outcome::Done | Outcome::Returned(_) => self.record(call, Ending::Succeeded, None),
            Outcome::Rejected(why) => self.record(call, Ending::Rejected, Some(&why.message)),
            Outcome::Dropped { .. } => self.record(call, Ending::Dropped, None),
            Outcome::Unknown => self.record(call, Ending::Unknown, None),
        }
    }

    /// Records that a function has canceled a timer.
    pub fn canceled(&mut self, timer: &PendingCall) {
        self.record(timer, Ending::Canceled, None);
    }

    /// Records that a timer has become a send or an effect.
    pub fn fired(&mut self, timer: &PendingCall) {
        self.record(timer, Ending::Fired, None);
    }

    fn record(&mut self, call: &PendingCall, ending: Ending, rejection: Option<&str>) {
        if !self.is_enabled {
            return;
        }
        let error = rejection.or(call.failure.as_ref().map(|failure| failure.error.as_str()));
        let has_error = error.is_some() || matches!(ending, Ending::Dropped | Ending::Unknown);
        let pages = if has_error { &mut self.with_error } else { &mut self.without_error };
        let mut page = pages.pop().unwrap_or_else(|| Vec::with_capacity(PAGE_BYTES_MAX));
        let start = page.len();
        put_call(&mut Writer::new(&mut page), call, ending, error);
        let overflow = (page.len() > PAGE_BYTES_MAX).then(|| page.split_off(start));
        pages.push(page);
        pages.extend(overflow);
    }

    /// Appends the recorded calls to the history, if the shard's feature level has one.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn store(&self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        for (ring, pages) in [(WITHOUT_ERROR, &self.without_error), (WITH_ERROR, &self.with_error)]
        {
            if !pages.is_empty() {
                ring.append(transaction, pages)?;
            }
        }
        Ok(())
    }
}

impl Ring {
    fn append(
        self,
        transaction: &mut Transaction<'_>,
        pages: &[Vec<u8>],
    ) -> Result<(), StoreError> {
        let head = [HEAD, self.tag];
        let mut position: u16 = match transaction.get_own(&head)? {
            Some(stored) => decode_record("the end of the history", stored, Reader::take_number)?,
            None if level_in(transaction)? < Level::WORKFLOWS => return Ok(()),
            None => 0,
        };
        for calls in pages {
            let mut stored = Vec::with_capacity(calls.len() + 16);
            let mut to = Writer::new(&mut stored);
            to.put_u8(VERSION);
            to.put_zigzag(transaction.timestamp().as_micros());
            to.put_array(calls);
            let [high, low] = position.to_be_bytes();
            transaction.put_own(&[PAGE, self.tag, high, low], stored);
            position = position.wrapping_add(1) % self.pages;
        }
        let mut stored = vec![VERSION];
        Writer::new(&mut stored).put_varint(u64::from(position));
        transaction.put_own(&head, stored);
        Ok(())
    }
}

/// Passes every call in a shard's history to `found`, in no particular order.
///
/// # Errors
/// Any error from reading the shard.
pub fn visit(
    transaction: &Transaction<'_>,
    mut found: impl FnMut(EndedCall),
) -> Result<(), StoreError> {
    for ring in [WITHOUT_ERROR, WITH_ERROR] {
        let prefix = [PAGE, ring.tag];
        let mut next = Some(prefix.to_vec());
        while let Some(first) = next {
            let pages = transaction.own_from(&prefix, &first, READ_TOGETHER + 1)?;
            next = pages.get(READ_TOGETHER).map(|(name, _)| name.clone());
            for (_, stored) in pages.into_iter().take(READ_TOGETHER) {
                decode_record("a page of the history", stored, |from| {
                    let ended = Timestamp::from_micros(from.take_zigzag()?);
                    while from.remaining() > 0 {
                        found(take_call(from, ended)?);
                    }
                    Ok(())
                })?;
            }
        }
    }
    Ok(())
}

fn put_call(to: &mut Writer<'_>, call: &PendingCall, ending: Ending, error: Option<&str>) {
    let (envelope, target) = (&call.envelope, &call.envelope.target);
    let failures = call.failure.as_ref().map_or(0, |failure| failure.attempts);
    let has_run = matches!(ending, Ending::Succeeded | Ending::Rejected);
    let effect = if let Address::Effect(id) = &target.address { Some(id) } else { None };
    let timer = call.timer.as_ref().and_then(|timer| timer.name.as_ref());
    call.id.put(to);
    to.put_u8(ending as u8);
    to.put_zigzag(call.created.as_micros());
    to.put_varint(u64::from(failures.saturating_add(u32::from(has_run))));
    to.put_bool(envelope.is_lenient);
    for name in [envelope.from.as_ref(), target.service.as_bytes(), target.method.as_bytes()] {
        put_cut(to, name, NAME_BYTES_MAX);
    }
    to.put_option(target.key(), |to, key| put_cut(to, key, NAME_BYTES_MAX));
    to.put_option(effect, |to, id| to.put_array(id));
    to.put_option(timer, |to, timer| put_cut(to, timer.name.as_bytes(), NAME_BYTES_MAX));
    to.put_option(error, |to, error| put_cut(to, error.as_bytes(), ERROR_BYTES_MAX));
    to.put_option(envelope.trace(), |to, trace| trace.put(to));
}

fn put_cut(to: &mut Writer<'_>, bytes: &[u8], length_max: usize) {
    to.put_bytes(bytes.get(..length_max).unwrap_or(bytes));
}

fn take_call(from: &mut Reader, ended: Timestamp) -> Result<EndedCall, DecodeError> {
    Ok(EndedCall {
        id: CallId::take(from)?,
        ending: match from.take_u8()? {
            1 => Ending::Succeeded,
            2 => Ending::Rejected,
            3 => Ending::Dropped,
            4 => Ending::Unknown,
            5 => Ending::Canceled,
            6 => Ending::Fired,
            tag => return Err(from.unknown("ending", tag)),
        },
        created: Timestamp::from_micros(from.take_zigzag()?),
        ended,
        attempts: from.take_number()?,
        is_lenient: from.take_bool()?,
        from: from.take_bytes()?,
        service: from.take_bytes()?,
        method: from.take_bytes()?,
        key: from.take_option(Reader::take_bytes)?,
        effect: from.take_option(Reader::take_array)?,
        timer: from.take_option(Reader::take_bytes)?,
        error: from.take_option(Reader::take_bytes)?,
        trace: from.take_option(Trace::take)?,
    })
}

#[cfg(test)]
mod tests {
    use breccia_store::{Engine, MemoryEngine};
    use breccia_types::{ShardId, Slot};

    use super::*;
    use crate::commit::envelope::{Envelope, Rejection, Target};
    use crate::commit::pending::Queue;

    fn at_level(level: Level, test: impl FnOnce(&mut Transaction<'_>)) {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(ShardId::new(0)).expect("a shard");
        let mut transaction = Transaction::new(shard.as_ref());
        transaction.begin(Timestamp::from_micros(9));
        transaction.put_own(b"level", level.get().to_be_bytes().to_vec());
        test(&mut transaction);
    }

    /// Ends sends in one commit. All their keys and names are `name`.
    fn end(shard: &mut Transaction<'_>, numbers: &[u64], name: &str, outcome: &Outcome) {
        let (mut recorder, from) = (Recorder::enabled(), Bytes::from(name.to_owned()));
        let (service, method, address) = (name.into(), name.into(), Address::Key(from.clone()));
        let target = Target { service, method, request: "secret".into(), address };
        let envelope = Envelope { from, target, or_else: vec![], is_lenient: false, context: None };
        for number in numbers {
            let id = CallId::new(Queue::Sends, Slot::from_crc(5), *number);
            let (envelope, created) = (envelope.clone(), Timestamp::from_micros(4));
            let call =
                PendingCall { id, envelope, created, waiter: None, timer: None, failure: None };
            recorder.ended(&call, outcome);
        }
        recorder.store(shard).expect("stores");
    }

    fn numbers(shard: &Transaction<'_>) -> Vec<u64> {
        let mut numbers = Vec::new();
        visit(shard, |call| numbers.push(call.id.number)).expect("reads");
        numbers.sort_unstable();
        numbers
    }

    fn rejected(message: &str) -> Outcome {
        Outcome::Rejected(Rejection::new(9, message, &[]))
    }

    #[test]
    fn the_records_match_their_fixture() {
        at_level(Level::WORKFLOWS, |shard| {
            end(shard, &[7], "k", &rejected("no"));
            let page = b"\x01\x12s\x07\x05\x02\x08\x01\0\x01k\x01k\x01k\x01\x01k\0\0\x01\x02no\0";
            assert_eq!(shard.get_own(b"h\x01\0\0").expect("reads").as_deref(), Some(&page[..]));
            assert_eq!(shard.get_own(b"H\x01").expect("reads").as_deref(), Some(&[1, 1][..]));
            assert_eq!(numbers(shard), [7]);
        });
    }

    #[test]
    fn nothing_is_stored_below_the_feature_level() {
        at_level(Level::NODE_PREFERENCES, |shard| {
            end(shard, &[7], "k", &Outcome::Done);
            assert_eq!(shard.own_first(b"", 9).expect("reads").len(), 1);
        });
    }

    #[test]
    fn new_successes_replace_the_oldest_successes_and_no_error() {
        at_level(Level::WORKFLOWS, |shard| {
            end(shard, &[0], "k", &rejected("no"));
            let last = u64::from(WITHOUT_ERROR.pages) + 100;
            (1..=last).for_each(|number| end(shard, &[number], "k", &Outcome::Done));
            assert_eq!(numbers(shard), [0].into_iter().chain(101..=last).collect::<Vec<_>>());
        });
    }

    #[test]
    fn the_calls_of_a_commit_share_pages_of_bounded_size() {
        for (name, pages) in [("k".to_owned(), 2), ("é".repeat(9_000), 100)] {
            at_level(Level::WORKFLOWS, |shard| {
                let all: Vec<_> = (0..100).collect();
                end(shard, &all, &name, &rejected(&name));
                let stored = shard.own_first(&[PAGE], usize::MAX).expect("reads");
                assert!(stored.iter().all(|(_, page)| page.len() <= PAGE_BYTES_MAX + 2));
                assert_eq!((stored.len(), numbers(shard)), (pages, all));
            });
        }
    }
}
