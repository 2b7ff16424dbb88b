//! Scheduled calls: calls that service functions request to run at a later time.
//!
//! A scheduled call is stored by the commit of the call that schedules it, and removed by the
//! commit of its own result. Each therefore takes effect once, even if several leaders start it.
//!
//! ```text
//! t | due, i64 BE biased | 8 random bytes -> version u8 = 1 | service | method | request
//! later                                   -> the number of scheduled calls, u64 BE
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::Timestamp;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

const VERSION: u8 = 1;
const RECORD: u8 = b't';
const COUNT: &[u8] = b"later";

/// Identifies a scheduled call within its shard. Ids sort by due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaterId {
    due: Timestamp,
    random: [u8; 8],
}

/// A call that runs when it is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaterCall {
    /// The id of the call.
    pub id: LaterId,
    /// The full name of the service.
    pub service: String,
    /// The name of the method, which must be a write method.
    pub method: String,
    /// The encoded request.
    pub request: Bytes,
}

impl LaterId {
    /// The smallest id.
    pub const FIRST: Self = Self::new(Timestamp::from_micros(i64::MIN), [0; 8]);

    /// Creates the id of a call that is due at `due`. `random` distinguishes calls that are due at
    /// the same time.
    #[must_use]
    pub const fn new(due: Timestamp, random: [u8; 8]) -> Self {
        Self { due, random }
    }

    /// The time at which the call is due.
    #[must_use]
    pub const fn due(self) -> Timestamp {
        self.due
    }

    /// The encoded id, which is unique within the shard.
    #[must_use]
    pub fn as_bytes(self) -> Vec<u8> {
        let biased = self.due.as_micros().cast_unsigned() ^ (1 << 63);
        [&biased.to_be_bytes()[..], &self.random].concat()
    }

    /// Whether the call is still pending.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn is_waiting(self, transaction: &Transaction<'_>) -> Result<bool, StoreError> {
        Ok(transaction.get_own(&self.record())?.is_some())
    }

    /// Returns the call, if it is still pending.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn find(self, transaction: &Transaction<'_>) -> Result<Option<LaterCall>, StoreError> {
        let stored = transaction.get_own(&self.record())?;
        stored.map(|stored| LaterCall::of_record(self, stored)).transpose()
    }

    fn record(self) -> Vec<u8> {
        [&[RECORD], &self.as_bytes()[..]].concat()
    }

    fn of_record(name: &[u8]) -> Option<Self> {
        let (biased, random) = name.strip_prefix(&[RECORD])?.split_first_chunk::<8>()?;
        let micros = (u64::from_be_bytes(*biased) ^ (1 << 63)).cast_signed();
        Some(Self::new(Timestamp::from_micros(micros), random.try_into().ok()?))
    }

    pub(super) fn put(self, to: &mut Writer<'_>) {
        to.put_zigzag(self.due.as_micros());
        to.put_array(&self.random);
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let due = Timestamp::from_micros(from.take_zigzag()?);
        Ok(Self::new(due, from.take_array()?))
    }
}

impl LaterCall {
    /// The approximate size of the call in the log, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        /// The bytes counted for the id and the length prefixes.
        const OVERHEAD: usize = 24;
        self.service.len() + self.method.len() + self.request.len() + OVERHEAD
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        self.id.put(to);
        self.put_call(to);
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let id = LaterId::take(from)?;
        Self::take_call(id, from)
    }

    fn put_call(&self, to: &mut Writer<'_>) {
        to.put_bytes(self.service.as_bytes());
        to.put_bytes(self.method.as_bytes());
        to.put_bytes(&self.request);
    }

    fn take_call(id: LaterId, from: &mut Reader) -> Result<Self, DecodeError> {
        let mut text = || from.take_bytes().map(|text| String::from_utf8_lossy(&text).into_owned());
        let (service, method) = (text()?, text()?);
        Ok(Self { id, service, method, request: from.take_bytes()? })
    }

    fn of_record(id: LaterId, stored: Bytes) -> Result<Self, StoreError> {
        let found = stored.first().copied().unwrap_or_default();
        let call =
            Reader::versioned(stored, VERSION).and_then(|mut from| Self::take_call(id, &mut from));
        call.map_err(|_| StoreError::UnknownFormat {
            what: "a scheduled call",
            found,
            known: VERSION,
        })
    }

    fn record(&self) -> Vec<u8> {
        let mut stored = vec![VERSION];
        self.put_call(&mut Writer::new(&mut stored));
        stored
    }
}

/// The number of pending scheduled calls in a shard.
///
/// # Errors
/// Any error from reading the shard.
pub fn count(transaction: &Transaction<'_>) -> Result<u64, StoreError> {
    let stored = transaction.get_own(COUNT)?.unwrap_or_default();
    Ok(stored.first_chunk().map_or(0, |count| u64::from_be_bytes(*count)))
}

/// Returns up to `limit` pending calls of a shard, starting at the id `from`, which need not exist.
/// A caller that has already run the earlier calls passes `from` so that the search skips their
/// deleted records.
///
/// # Errors
/// Any error from reading the shard.
pub fn first(
    transaction: &Transaction<'_>,
    from: LaterId,
    limit: usize,
) -> Result<Vec<LaterCall>, StoreError> {
    let found = transaction.own_from(&[RECORD], &from.record(), limit)?;
    let known = found.into_iter().filter_map(|(name, stored)| {
        LaterId::of_record(&name).map(|id| LaterCall::of_record(id, stored))
    });
    known.collect()
}

/// Removes all scheduled calls.
pub(crate) fn remove_all(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    for (name, _) in transaction.own_first(&[RECORD], usize::MAX)? {
        if LaterId::of_record(&name).is_some() {
            transaction.delete_own(&name);
        }
    }
    transaction.delete_own(COUNT);
    Ok(())
}

/// Stores newly scheduled calls, and removes the call that has run.
pub(super) fn apply(
    transaction: &mut Transaction<'_>,
    wanted: &[LaterCall],
    made: Option<LaterId>,
) -> Result<(), StoreError> {
    if wanted.is_empty() && made.is_none() {
        return Ok(());
    }
    let more = u64::try_from(wanted.len()).unwrap_or(u64::MAX);
    let count = count(transaction)?.saturating_add(more).saturating_sub(u64::from(made.is_some()));
    for call in wanted {
        transaction.put_own(&call.id.record(), call.record());
    }
    if let Some(made) = made {
        transaction.delete_own(&made.record());
    }
    transaction.put_own(COUNT, count.to_be_bytes().to_vec());
    Ok(())
}
