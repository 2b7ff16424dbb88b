//! Errors of the shared log.

use std::io;

use breccia_store::StoreError;
use breccia_types::wire::DecodeError;
use thiserror::Error;

use super::record::{GroupKey, Record};

/// An error of the shared log. The affected group stops. Its replica can be rebuilt, unless the log
/// itself is out of service, which ends the process.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LogError {
    /// A record is corrupt. An operator must replace the replica.
    #[error("{record} of {group} is corrupt: {damage}")]
    Corrupt {
        /// The group that owns the record.
        group: GroupKey,
        /// The corrupt record.
        record: Record,
        /// The kind of damage.
        damage: Damage,
    },
    /// A required entry is missing. An operator must replace the replica.
    #[error("entry {index} of {group} is missing")]
    Missing {
        /// The group that owns the entry.
        group: GroupKey,
        /// The index of the entry.
        index: u64,
    },
    /// An operation would leave a gap in the log, or change purged entries.
    #[error("cannot write at index {index} in the log of {group}, whose last index is {last:?}")]
    Misplaced {
        /// The group that owns the log.
        group: GroupKey,
        /// The index at which the operation begins.
        index: u64,
        /// The log's last index.
        last: Option<u64>,
    },
    /// The latest writes are not on disk yet. The caller should retry.
    #[error("the log of {group} still has pending writes")]
    Unwritten {
        /// The group that owns the log.
        group: GroupKey,
    },
    /// The group's records were removed. A replica id is never reused.
    #[error("the log of {group} was destroyed")]
    Destroyed {
        /// The group that owned the log.
        group: GroupKey,
    },
    /// The log is closed. Nothing was queued.
    #[error("the log is closed")]
    Closed,
    /// A write or sync failed, now or earlier, and the log accepts no more writes.
    #[error("the log is out of service because a write failed: {cause}")]
    OutOfService {
        /// The first failure.
        cause: StoreError,
    },
    /// The database could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A read did not finish, because the process is exiting or because of a bug.
    #[error("a read of the log did not finish")]
    Interrupted,
}

/// The kind of damage in a corrupt record.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Damage {
    /// The record is shorter than any valid record.
    #[error("it is truncated")]
    Short,
    /// The record or its key differs from what was written.
    #[error("its checksum does not match")]
    Checksum,
    /// The checksum matches, but the format version is unknown.
    #[error("it has format {found}; this version reads format {known}")]
    Version {
        /// The version byte found.
        found: u8,
        /// The version byte that this build reads.
        known: u8,
    },
    /// The checksum matches, but the fields cannot be decoded.
    #[error(transparent)]
    Fields(#[from] DecodeError),
    /// The entry contains an index that differs from the one in its key.
    #[error("it contains index {found}")]
    Index {
        /// The index found.
        found: u64,
    },
    /// The record's key is not one that this version writes.
    #[error("its key is malformed")]
    Key,
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Corrupt { .. } | LogError::Missing { .. } => io::ErrorKind::InvalidData,
            LogError::Misplaced { .. } => io::ErrorKind::InvalidInput,
            LogError::OutOfService { cause } if cause.disk_full().is_some() => {
                io::ErrorKind::StorageFull
            }
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
