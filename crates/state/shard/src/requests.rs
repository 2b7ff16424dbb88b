//! Stores the reply for each request id, so that a retried request is applied only once.
//!
//! From [`Level::STRICT_COMMANDS`] on, a shard also stores a digest of the request. A different
//! request with an id that is already in use is then rejected rather than treated as a retry.
//!
//! The replies are among the shard's own records, so they survive restarts and move with the shard.
//! An id expires [`REQUEST_ID_REMEMBERED`] after its first use, measured by the timestamps of
//! entries. It is evicted earlier if there are more than [`REQUEST_IDS_PER_SHARD_MAX`] ids, or if
//! their replies exceed [`REQUEST_REPLY_BYTES_PER_SHARD_MAX`].
//!
//! ```text
//! q | id, 16 bytes                 -> 1 | 0 | reply                  applied
//!                                     1 | 1 | service u16            no such service
//!                                     1 | 2 | service u16            malformed
//!                                     2 | digest, 8 bytes | 0, 1 or 2 | ...
//! o | timestamp, i64 BE biased | id    -> bytes of the reply u64 BE      oldest first
//! n                                -> count u64 BE | bytes of replies u64 BE
//!                                     | the record name of the last id that was removed
//! ```

use breccia_store::{Bounds, Reader, ShardEngine, StoreError, Transaction, key};
use breccia_types::limits::{
    REQUEST_ID_REMEMBERED, REQUEST_IDS_PER_SHARD_MAX, REQUEST_REPLY_BYTES_PER_SHARD_MAX,
};
use breccia_types::{Command, Level, Outcome, Rejected, RequestId, ServiceId, Timestamp};
use bytes::Buf;

use crate::service::Services;

const WITHOUT_DIGEST: u8 = 1;
const WITH_DIGEST: u8 = 2;
const APPLIED: u8 = 0;
const UNKNOWN_SERVICE: u8 = 1;
const MALFORMED: u8 = 2;
const BY_ID: u8 = b'q';
const BY_AGE: u8 = b'o';
const COUNT: &[u8] = b"n";
/// The maximum number of old ids that an entry removes for each id that it adds.
const FORGET_PER_NEW: usize = 2;

/// The fields by which a shard recognizes a request.
pub(crate) struct IdentifiedRequest {
    id: RequestId,
    service: ServiceId,
    /// `None` at the initial feature level.
    digest: Option<RequestDigest>,
}

/// Distinguishes requests that have the same id by mistake. It consists of the length and checksum
/// of the command's [identity](crate::Service::identity).
pub(crate) type RequestDigest = [u8; 8];

/// The digest of a request to a service.
pub(crate) fn digest_of(service: ServiceId, identity: &[u8]) -> RequestDigest {
    let service = crc32c::crc32c(&service.get().to_be_bytes());
    let checksum = crc32c::crc32c_append(service, identity);
    let length = u32::try_from(identity.len()).unwrap_or(u32::MAX);
    (u64::from(length) << 32 | u64::from(checksum)).to_be_bytes()
}

impl IdentifiedRequest {
    pub(crate) fn new(
        id: RequestId,
        command: &Command,
        (level, services): (Level, &Services),
    ) -> Self {
        let digest = (level >= Level::STRICT_COMMANDS)
            .then(|| digest_of(command.service, &services.identity(command)));
        Self { id, service: command.service, digest }
    }

    pub(crate) fn with_identity(id: RequestId, service: ServiceId, identity: &[u8]) -> Self {
        Self { id, service, digest: Some(digest_of(service, identity)) }
    }
}

/// The request ids that the current entry has used.
#[derive(Default)]
pub(crate) struct NewRequests {
    count: usize,
    bytes: u64,
}

impl NewRequests {
    /// Stores the reply to a request that was just applied.
    pub(crate) fn remember(
        &mut self,
        transaction: &mut Transaction<'_>,
        request: &IdentifiedRequest,
        outcome: &Outcome,
    ) {
        self.bytes += remember(transaction, request, outcome);
        self.count += 1;
    }

    /// Removes old ids in proportion to the new ones, and resets the counts for the next entry.
    pub(crate) fn end_entry(
        &mut self,
        transaction: &mut Transaction<'_>,
    ) -> Result<(), StoreError> {
        let Self { count, bytes } = std::mem::take(self);
        if count > 0 { forget(transaction, count, bytes) } else { Ok(()) }
    }
}

/// Returns the outcome of a request's first application, a rejection if a different request used
/// its id, or `None` if the id is unknown.
pub(crate) fn recall(
    transaction: &Transaction<'_>,
    request: &IdentifiedRequest,
) -> Result<Option<Outcome>, StoreError> {
    let Some(mut stored) = transaction.get_own(&by_id(request.id))? else {
        return Ok(None);
    };
    let unknown = |found| StoreError::UnknownFormat {
        what: "the stored reply to a request",
        found,
        known: WITH_DIGEST,
    };
    let digest = match stored.try_get_u8() {
        Ok(WITHOUT_DIGEST) => None,
        Ok(WITH_DIGEST) => {
            let mut digest = RequestDigest::default();
            stored.try_copy_to_slice(&mut digest).map_err(|_| unknown(WITH_DIGEST))?;
            Some(digest)
        }
        found => return Err(unknown(found.unwrap_or_default())),
    };
    if digest.zip(request.digest).is_some_and(|(first, now)| first != now) {
        return Ok(Some(Err(Rejected::RequestIdReused { service: request.service })));
    }
    let kind = stored.try_get_u8().map_err(|_| unknown(0))?;
    match (kind, stored.first_chunk::<2>()) {
        (APPLIED, _) => Ok(Some(Ok(stored))),
        (UNKNOWN_SERVICE, Some(service)) => {
            Ok(Some(Err(Rejected::UnknownService { service: service_of(*service) })))
        }
        (MALFORMED, Some(service)) => {
            Ok(Some(Err(Rejected::Malformed { service: service_of(*service) })))
        }
        _ => Err(unknown(kind)),
    }
}

/// Whether a shard has stored the reply to a request.
///
/// # Errors
/// See [`Reader::get`].
pub fn is_remembered(shard: &dyn Reader, id: RequestId) -> Result<bool, StoreError> {
    Ok(shard.get(&key::own(&by_id(id)))?.is_some())
}

/// Returns the approximate space that request ids and their replies take in a shard's files.
///
/// # Errors
/// See [`ShardEngine::disk_bytes`].
pub fn disk_bytes(shard: &dyn ShardEngine) -> Result<u64, StoreError> {
    let records_of = |kind: u8| Bounds { lower: key::own(&[kind]), upper: key::own(&[kind + 1]) };
    Ok(shard.disk_bytes(&records_of(BY_ID))? + shard.disk_bytes(&records_of(BY_AGE))?)
}

/// Stores the reply to a request that was just applied. Returns the number of bytes stored.
pub(crate) fn remember(
    transaction: &mut Transaction<'_>,
    request: &IdentifiedRequest,
    outcome: &Outcome,
) -> u64 {
    let mut stored = match &request.digest {
        None => vec![WITHOUT_DIGEST],
        Some(digest) => [&[WITH_DIGEST], &digest[..]].concat(),
    };
    match outcome {
        Ok(reply) => {
            stored.push(APPLIED);
            stored.extend_from_slice(reply);
        }
        Err(Rejected::Malformed { service }) => {
            stored.push(MALFORMED);
            stored.extend_from_slice(&service.get().to_be_bytes());
        }
        Err(Rejected::UnknownService { service }) => {
            stored.push(UNKNOWN_SERVICE);
            stored.extend_from_slice(&service.get().to_be_bytes());
        }
        // Other rejections have no stored form, so a retry is evaluated and rejected again.
        Err(_) => return 0,
    }
    let bytes = wide(stored.len());
    transaction.put_own(&by_id(request.id), stored);
    transaction.put_own(&by_age(transaction.timestamp(), request.id), bytes.to_be_bytes().to_vec());
    bytes
}

/// The totals of all stored replies.
#[derive(Default)]
struct ReplyTotals {
    count: u64,
    bytes: u64,
    /// The record name of the last id that was removed. All earlier ids have been removed too.
    forgotten: Vec<u8>,
}

impl ReplyTotals {
    /// Decodes the totals. Records from earlier versions contain only the count.
    fn read(stored: &[u8]) -> Self {
        let Some((count, rest)) = stored.split_first_chunk() else { return Self::default() };
        let (bytes, forgotten) = rest.split_first_chunk().unwrap_or((&[0; 8], &[]));
        let (count, bytes) = (u64::from_be_bytes(*count), u64::from_be_bytes(*bytes));
        Self { count, bytes, forgotten: forgotten.to_vec() }
    }

    fn encode(&self) -> Vec<u8> {
        [&self.count.to_be_bytes()[..], &self.bytes.to_be_bytes(), &self.forgotten].concat()
    }

    const fn is_too_much(&self) -> bool {
        self.count > REQUEST_IDS_PER_SHARD_MAX as u64
            || self.bytes > REQUEST_REPLY_BYTES_PER_SHARD_MAX
    }
}

/// Removes ids that have expired or exceed the limits, after an entry that added `new` ids with
/// `bytes` bytes of replies.
pub(crate) fn forget(
    transaction: &mut Transaction<'_>,
    new: usize,
    bytes: u64,
) -> Result<(), StoreError> {
    let mut all = ReplyTotals::read(&transaction.get_own(COUNT)?.unwrap_or_default());
    all.count = all.count.saturating_add(wide(new));
    all.bytes = all.bytes.saturating_add(bytes);
    let oldest_kept = transaction.timestamp().saturating_sub(REQUEST_ID_REMEMBERED);
    let most = new.saturating_mul(FORGET_PER_NEW);
    for (name, stored) in transaction.own_from(&[BY_AGE], &all.forgotten, most)? {
        let Some((timestamp, id)) = parse_by_age(&name) else {
            continue;
        };
        if timestamp >= oldest_kept && !all.is_too_much() {
            break;
        }
        transaction.delete_own(&by_id(id));
        transaction.delete_own(&name);
        let bytes = stored.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        all.count = all.count.saturating_sub(1);
        all.bytes = all.bytes.saturating_sub(bytes);
        all.forgotten = name;
    }
    transaction.put_own(COUNT, all.encode());
    Ok(())
}

fn by_id(id: RequestId) -> Vec<u8> {
    let mut name = vec![BY_ID];
    name.extend_from_slice(id.as_bytes());
    name
}

fn by_age(timestamp: Timestamp, id: RequestId) -> Vec<u8> {
    let mut name = vec![BY_AGE];
    let biased = timestamp.as_micros().cast_unsigned() ^ (1 << 63);
    name.extend_from_slice(&biased.to_be_bytes());
    name.extend_from_slice(id.as_bytes());
    name
}

fn parse_by_age(name: &[u8]) -> Option<(Timestamp, RequestId)> {
    let (biased, id) = name.strip_prefix(&[BY_AGE])?.split_first_chunk::<8>()?;
    let micros = (u64::from_be_bytes(*biased) ^ (1 << 63)).cast_signed();
    let id = id.try_into().ok().map(RequestId::new)?;
    Some((Timestamp::from_micros(micros), id))
}

const fn service_of(bytes: [u8; 2]) -> ServiceId {
    ServiceId::new(u16::from_be_bytes(bytes))
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use breccia_store::{Durability, Engine, MemoryEngine};
    use breccia_types::ShardId;
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_oldest_ids_are_forgotten_first_when_their_replies_take_too_much() {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(ShardId::new(1)).expect("opens");
        let request = |number| IdentifiedRequest {
            id: RequestId::new([number; 16]),
            service: ServiceId::new(1),
            digest: None,
        };
        let reply = || Ok(Bytes::from_static(b"reply"));
        let known = |upto: u8| {
            let transaction = Transaction::new(shard.as_ref());
            let known =
                |number: &u8| recall(&transaction, &request(*number)).expect("reads").is_some();
            (0..upto).filter(known).collect::<Vec<_>>()
        };
        let apply = |numbers: std::ops::Range<u8>, more_bytes: u64| {
            let mut transaction = Transaction::new(shard.as_ref());
            let (new, mut bytes) = (numbers.len(), more_bytes);
            for number in numbers {
                transaction.begin(Timestamp::from_micros(i64::from(number)));
                bytes += remember(&mut transaction, &request(number), &reply());
            }
            forget(&mut transaction, new, bytes).expect("forgets");
            let batch = transaction.into_batch();
            engine.write(&[(ShardId::new(1), batch)], Durability::Buffered).expect("writes");
        };
        apply(0..4, 0);
        assert_eq!(known(4), [0, 1, 2, 3]);
        // As if the reply to 4 took nearly all.
        apply(4..5, REQUEST_REPLY_BYTES_PER_SHARD_MAX - 4 * 7);
        assert_eq!(known(5), [1, 2, 3, 4]);
        apply(5..6, 0);
        assert_eq!(known(6), [2, 3, 4, 5]);
    }
}
