//! The log's database, which is separate from the data: ordered bytes, written in ordered batches.
//!
//! The data engine and the log share nothing. Otherwise they would wait for each other's fsyncs and
//! write stalls, and a slow replica's log reads would evict data from the cache.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::engine::{Bounds, Durability, Usage, WriteStall};
use crate::error::StoreError;

mod memory;
mod range_size;
mod reserve;
mod rocks;

pub use memory::MemoryLog;
pub use rocks::{RocksLog, RocksLogOptions};

/// One change in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOp {
    /// Sets a key's value.
    Put {
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Vec<u8>,
    },
    /// Removes every key of a range. An empty range removes nothing.
    DeleteRange(Bounds),
}

impl LogOp {
    /// Returns the total size of the change's keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::DeleteRange(bounds) => bounds.lower.len() + bounds.upper.len(),
        }
    }
}

/// The limits on the result of one scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimits {
    /// The maximum number of rows.
    pub rows_max: usize,
    /// The maximum total size of keys and values. The first row is returned even if it is larger.
    pub bytes_max: usize,
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRow {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Bytes,
}

/// A log's database.
pub trait LogStore: Send + Sync + 'static {
    /// Applies the changes atomically and in order. Syncing a write also syncs all earlier writes.
    /// A power failure preserves a prefix of the writes, never a later write without an earlier
    /// one.
    ///
    /// # Errors
    /// After a [transient](StoreError::is_transient) error, the same write may be retried once
    /// [`LogStore::recover`] succeeds, and no other write may come before it. After
    /// [`StoreError::Io`], it is unknown whether the changes survive a restart, and the caller must
    /// not try to find out by writing or syncing again.
    fn write(&self, ops: &[LogOp], durability: Durability) -> Result<(), StoreError>;

    /// Makes all earlier writes survive a power failure.
    ///
    /// # Errors
    /// See [`LogStore::write`].
    fn sync(&self) -> Result<(), StoreError>;

    /// Returns the value of a key.
    ///
    /// # Errors
    /// [`StoreError::CorruptLog`] or [`StoreError::Io`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns the first rows of a range, in order, all as of the same moment.
    ///
    /// # Errors
    /// [`StoreError::CorruptLog`] or [`StoreError::Io`].
    fn scan(&self, bounds: &Bounds, limits: ScanLimits) -> Result<Vec<LogRow>, StoreError>;

    /// Returns the last key of a range.
    ///
    /// # Errors
    /// [`StoreError::CorruptLog`] or [`StoreError::Io`].
    fn last_key(&self, bounds: &Bounds) -> Result<Option<Vec<u8>>, StoreError>;

    /// Returns the estimated total size of the keys and values in a range.
    ///
    /// # Errors
    /// [`StoreError::CorruptLog`] or [`StoreError::Io`].
    fn range_bytes(&self, bounds: &Bounds) -> Result<u64, StoreError>;

    /// Resumes writes after a transient error. All writes before the failed one are then durable,
    /// regardless of the state of the files that contained them.
    ///
    /// # Errors
    /// A transient error while the cause persists, or [`StoreError::Io`].
    fn recover(&self) -> Result<(), StoreError>;

    /// Whether disk space is so low that only writes that keep the log in service should be made,
    /// until [`LogStore::recover`] succeeds.
    fn is_disk_full(&self) -> bool;

    /// Whether a background job has failed, which may have stopped writes until
    /// [`LogStore::recover`] succeeds.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// The number of the last change that is known to be synced. It never decreases, even after a
    /// power failure. It is always 0 in a log that does not survive a restart.
    fn synced_sequence(&self) -> u64 {
        0
    }

    /// Whether writes are being held back.
    fn write_stall(&self) -> WriteStall {
        WriteStall::default()
    }

    /// Returns the estimated size of the whole log.
    fn usage(&self) -> Usage;

    /// Reclaims the space of removed entries if that is worthwhile, given the size of the live
    /// entries. Call this every few seconds, from a thread that may block.
    ///
    /// # Errors
    /// See [`LogStore::write`].
    fn tidy(&self, _live_bytes: u64) -> Result<(), StoreError> {
        Ok(())
    }

    /// Ends any compaction that [`LogStore::tidy`] is running, and prevents further ones.
    fn cancel_compactions(&self) {}

    /// Flushes the log, so that it needs no earlier write-ahead file, and verifies the checksums of
    /// its other files. The function receives the number of bytes read since its last call, and may
    /// block or break off.
    ///
    /// # Errors
    /// [`StoreError::CorruptLog`], or the errors of [`LogStore::flush`].
    fn verify_files(
        &self,
        _on_read: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        Ok(ControlFlow::Continue(()))
    }

    /// Writes everything that is in memory to files.
    ///
    /// # Errors
    /// See [`LogStore::write`].
    fn flush(&self) -> Result<(), StoreError>;
}
