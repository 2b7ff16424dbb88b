//! The on-disk format of log records: keys, versions and checksums.
//!
//! ```text
//! key      shard u32 BE | replica u64 BE | 1 | index u64 BE    an entry
//!                                        | 2                   the vote
//!                                        | 3                   the last purged position
//!                                        | 4                   an entry known to be committed
//! record   version, 1 byte | crc32c u32 BE of key, version and body | body
//! ```
//!
//! [`codec`](crate::raft::codec) defines the bodies. The checksum covers the key, so a record that
//! is stored under the wrong key is detected just like one with a flipped bit.

use std::fmt;
use std::ops::Range;

use breccia_raft::{Ballot, LogEntry, LogId};
use breccia_store::{Bounds, LogOp, LogRow};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ReplicaId, ShardId};
use bytes::Bytes;

use super::error::{Damage, LogError};
use crate::raft::codec::{put_entry, put_log_id, put_vote, take_entry, take_log_id, take_vote};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 5;
/// The typical size of a body without its payload.
const FIELDS_BYTES: usize = 32;
const PREFIX_BYTES: usize = 12;
const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const PURGED: u8 = 3;
const COMMITTED: u8 = 4;
/// A byte greater than every record kind.
const END: u8 = 0xff;

/// Identifies one replica's Raft log within the node's shared log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupKey {
    /// The shard.
    pub shard: ShardId,
    /// The shard's replica on this node.
    pub replica: ReplicaId,
}

/// A record of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record {
    /// The entry at an index.
    Entry(u64),
    /// The vote.
    Vote,
    /// The last purged position.
    Purged,
    /// A record whose key matches no other variant.
    Unknown,
}

impl GroupKey {
    fn prefix(self) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(PREFIX_BYTES + 9);
        prefix.extend_from_slice(&self.shard.get().to_be_bytes());
        prefix.extend_from_slice(&self.replica.get().to_be_bytes());
        prefix
    }

    fn key(self, record: Record) -> Vec<u8> {
        let mut key = self.prefix();
        match record {
            Record::Entry(index) => {
                key.push(ENTRY);
                key.extend_from_slice(&index.to_be_bytes());
            }
            Record::Vote => key.push(VOTE),
            Record::Purged => key.push(PURGED),
            Record::Unknown => key.push(END),
        }
        key
    }

    /// The key range of the entries in a range of indexes.
    pub(super) fn entries(self, range: Range<u64>) -> Bounds {
        Bounds {
            lower: self.key(Record::Entry(range.start)),
            upper: self.key(Record::Entry(range.end)),
        }
    }

    /// The key range of all entries of the group.
    pub(super) fn all_entries(self) -> Bounds {
        Bounds { lower: self.key(Record::Entry(0)), upper: self.key(Record::Vote) }
    }

    /// The key range of all records of the group.
    pub(super) fn records(self) -> Bounds {
        Bounds { lower: self.prefix(), upper: self.key(Record::Unknown) }
    }

    /// The key range of this group and all later groups.
    pub(super) fn onward(self) -> Bounds {
        Bounds { lower: self.prefix(), upper: vec![END; PREFIX_BYTES + 1] }
    }

    /// The group that a key belongs to.
    pub(super) fn of(key: &[u8]) -> Option<Self> {
        let (shard, rest) = key.split_first_chunk()?;
        let (replica, _) = rest.split_first_chunk()?;
        Some(Self {
            shard: ShardId::new(u32::from_be_bytes(*shard)),
            replica: ReplicaId::new(u64::from_be_bytes(*replica)),
        })
    }

    /// The next possible group in key order.
    pub(super) const fn next(self) -> Option<Self> {
        let Self { shard, replica } = self;
        match (replica.get().checked_add(1), shard.get().checked_add(1)) {
            (Some(replica), _) => Some(Self { shard, replica: ReplicaId::new(replica) }),
            (None, Some(shard)) => {
                Some(Self { shard: ShardId::new(shard), replica: ReplicaId::new(0) })
            }
            (None, None) => None,
        }
    }

    pub(super) const fn corrupt(self, record: Record, damage: Damage) -> LogError {
        LogError::Corrupt { group: self, record, damage }
    }
}

/// The change that writes an entry.
pub(super) fn entry_record(group: GroupKey, entry: &LogEntry) -> LogOp {
    let key = group.key(Record::Entry(entry.id.index.get()));
    record_at(key, entry.bytes(), |to| put_entry(to, entry))
}

/// The change that writes the vote.
pub(super) fn vote_record(group: GroupKey, promised: Ballot) -> LogOp {
    record(group, Record::Vote, |to| put_vote(to, promised))
}

/// The change that writes the last purged position.
pub(super) fn purged_record(group: GroupKey, log_id: &LogId) -> LogOp {
    record(group, Record::Purged, |to| put_log_id(to, log_id))
}

/// The change that records a committed entry.
pub(super) fn committed_record(group: GroupKey, log_id: &LogId) -> LogOp {
    record_at(committed_key(group), 0, |to| put_log_id(to, log_id))
}

pub(super) fn committed_key(group: GroupKey) -> Vec<u8> {
    [group.prefix(), vec![COMMITTED]].concat()
}

/// Reads the record of a committed entry; `None` if it is damaged.
pub(super) fn read_committed(group: GroupKey, value: Bytes) -> Option<LogId> {
    take_log_id(&mut take_body(&committed_key(group), value).ok()?).ok()
}

/// Reads an entry's record, which must be the one of `index`.
pub(super) fn read_entry(group: GroupKey, index: u64, value: Bytes) -> Result<LogEntry, LogError> {
    let record = Record::Entry(index);
    let entry = read(group, record, value, take_entry)?;
    match entry.id.index.get() {
        found if found == index => Ok(entry),
        found => Err(group.corrupt(record, Damage::Index { found })),
    }
}

/// Reads the vote's record.
pub(super) fn read_vote(group: GroupKey, value: Bytes) -> Result<Ballot, LogError> {
    read(group, Record::Vote, value, take_vote)
}

/// Reads the record of the last purged position.
pub(super) fn read_purged(group: GroupKey, value: Bytes) -> Result<LogId, LogError> {
    read(group, Record::Purged, value, take_log_id)
}

/// The key of a record.
pub(super) fn key_of(group: GroupKey, record: Record) -> Vec<u8> {
    group.key(record)
}

/// The index of an entry's key.
pub(super) fn index_of(group: GroupKey, key: &[u8]) -> Result<u64, LogError> {
    key.strip_prefix(group.prefix().as_slice())
        .and_then(|rest| rest.strip_prefix(&[ENTRY]))
        .and_then(|index| index.try_into().ok())
        .map(u64::from_be_bytes)
        .ok_or_else(|| group.corrupt(Record::Unknown, Damage::Key))
}

/// Decodes the entry in a row, and checks its index against the key.
pub(super) fn entry_of(group: GroupKey, row: LogRow) -> Result<LogEntry, LogError> {
    let index = index_of(group, &row.key)?;
    read_entry(group, index, row.value)
}

fn record(group: GroupKey, record: Record, put: impl FnOnce(&mut Writer<'_>)) -> LogOp {
    record_at(group.key(record), 0, put)
}

fn record_at(key: Vec<u8>, payload_bytes: usize, put: impl FnOnce(&mut Writer<'_>)) -> LogOp {
    let mut value = Vec::with_capacity(HEADER_BYTES + FIELDS_BYTES + payload_bytes);
    value.extend([VERSION, 0, 0, 0, 0]);
    put(&mut Writer::new(&mut value));
    let checksum = checksum(&key, VERSION, value.get(HEADER_BYTES..).unwrap_or_default());
    if let Some(place) = value.get_mut(1..HEADER_BYTES) {
        place.copy_from_slice(&checksum.to_be_bytes());
    }
    LogOp::Put { key, value }
}

fn read<T>(
    group: GroupKey,
    record: Record,
    value: Bytes,
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, LogError> {
    take_body(&group.key(record), value)
        .and_then(|mut from| {
            let taken = take(&mut from)?;
            from.finish()?;
            Ok(taken)
        })
        .map_err(|damage| group.corrupt(record, damage))
}

fn take_body(key: &[u8], value: Bytes) -> Result<Reader, Damage> {
    let Some(([version, expected @ ..], body)) = value.split_first_chunk::<HEADER_BYTES>() else {
        return Err(Damage::Short);
    };
    if checksum(key, *version, body) != u32::from_be_bytes(*expected) {
        return Err(Damage::Checksum);
    }
    if *version != VERSION {
        return Err(Damage::Version { found: *version, known: VERSION });
    }
    Ok(Reader::new(value.slice(HEADER_BYTES..)))
}

fn checksum(key: &[u8], version: u8, body: &[u8]) -> u32 {
    let key = crc32c::crc32c(key);
    crc32c::crc32c_append(crc32c::crc32c_append(key, &[version]), body)
}

impl fmt::Display for GroupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.shard, self.replica)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry(index) => write!(f, "entry {index}"),
            Self::Vote => f.write_str("the vote"),
            Self::Purged => f.write_str("the purged position"),
            Self::Unknown => f.write_str("an unknown record"),
        }
    }
}
