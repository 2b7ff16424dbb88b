//! Calls for later: what the functions of services want to be called when some time is over.
//!
//! They are written by the commit of the call that wants them, and removed by the commit of what they come
//! to. So each has its effect once, however often leaders take it up.
//!
//! ```text
//! t | due, i64 BE biased | 8 random bytes -> version u8 = 1 | service | method | request
//! later                                   -> how many there are, u64 BE
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::Timestamp;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

const VERSION: u8 = 1;
const RECORD: u8 = b't';
const COUNT: &[u8] = b"later";

/// Names a call for later within its shard. They sort by the instants at which they are due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaterId {
    due: Timestamp,
    random: [u8; 8],
}

/// A call that is to run when it is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaterCall {
    /// Its name.
    pub id: LaterId,
    /// The full name of the service.
    pub service: String,
    /// The method, which writes.
    pub method: String,
    /// The encoded request.
    pub request: Bytes,
}

impl LaterId {
    /// Not after any other.
    pub const FIRST: Self = Self::new(Timestamp::from_micros(i64::MIN), [0; 8]);

    /// A name for a call at this instant. `random` tells those of one instant apart.
    #[must_use]
    pub const fn new(due: Timestamp, random: [u8; 8]) -> Self {
        Self { due, random }
    }

    /// When it is due.
    #[must_use]
    pub const fn due(self) -> Timestamp {
        self.due
    }

    /// Its bytes, which no other call of the shard has.
    #[must_use]
    pub fn as_bytes(self) -> Vec<u8> {
        let biased = self.due.as_micros().cast_unsigned() ^ (1 << 63);
        [&biased.to_be_bytes()[..], &self.random].concat()
    }

    /// Whether the call still waits.
    ///
    /// # Errors
    /// What reading the shard reports.
    pub fn is_waiting(self, transaction: &Transaction<'_>) -> Result<bool, StoreError> {
        Ok(transaction.get_own(&self.record())?.is_some())
    }

    /// The call, if it still waits.
    ///
    /// # Errors
    /// What reading the shard reports.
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
    /// Bytes that it takes in the log, roughly.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        /// Of the name and the lengths.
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
            what: "a call for later",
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

/// How many calls of a shard wait.
///
/// # Errors
/// What reading the shard reports.
pub fn count(transaction: &Transaction<'_>) -> Result<u64, StoreError> {
    let stored = transaction.get_own(COUNT)?.unwrap_or_default();
    Ok(stored.first_chunk().map_or(0, |count| u64::from_be_bytes(*count)))
}

/// The first calls of a shard, beginning with one that may be gone: whoever has made those before says so,
/// and spares the search what is left of them.
///
/// # Errors
/// What reading the shard reports.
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

/// Writes the calls that are wanted, and removes one that was made.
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
