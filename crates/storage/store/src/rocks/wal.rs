//! Writes to the database, and tracks whether its write-ahead log can still be appended to safely.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_types::ShardId;
use parking_lot::Mutex;
use rocksdb::{WriteBatch, WriteOptions};

use crate::engine::Durability;
use crate::error::StoreError;

use super::OpenDatabase;

/// The file that marks a database that was stopped by damage that could not be attributed to a
/// shard. An operator removes it after restoring the damaged file.
const DAMAGED: &str = "DAMAGED";

/// RocksDB's behavior when a background job encounters a damaged file or a full disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckMode {
    /// RocksDB stops all writes, and can be resumed once the cause is gone.
    Strict,
    /// RocksDB continues, so that a damaged file affects only its own shard. This mode is used if
    /// the database does not open otherwise, or is marked as [`DAMAGED`].
    Lenient,
}

/// Whether the write-ahead log may be appended to.
///
/// A failed write may have left part of a record in the log, and anything appended after it would
/// be lost on replay. With strict checks, RocksDB itself rejects appends until it has started a new
/// log file. With lenient checks it would append, so nothing more is written until the database is
/// reopened.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LogState {
    Whole,
    Torn { error: StoreError },
}

/// The writer through which every write enters the database.
pub(super) struct WriteAheadLog {
    database: Arc<OpenDatabase>,
    path: PathBuf,
    checks: CheckMode,
    /// Locked during every write to the log.
    state: Mutex<LogState>,
}

/// Whether a background job has found a file of this database damaged.
pub(super) fn is_marked_damaged(path: &Path) -> bool {
    path.join(DAMAGED).exists()
}

/// Returns a write buffer size that replaying the write-ahead files in a directory cannot fill: a
/// row takes less than three times as much space in a buffer as in a file. The size is no larger
/// than necessary, because after a full disk, RocksDB waits until that much space is free.
pub(crate) fn replay_buffer_bytes(path: &Path) -> usize {
    let files = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    let logs = files.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
    let bytes: u64 = logs.filter_map(|log| log.metadata().ok()).map(|log| log.len()).sum();
    usize::try_from(bytes).unwrap_or(usize::MAX).saturating_mul(3)
}

impl WriteAheadLog {
    pub(super) fn new(database: Arc<OpenDatabase>, path: &Path, checks: CheckMode) -> Self {
        Self { database, path: path.to_owned(), checks, state: Mutex::new(LogState::Whole) }
    }

    pub(super) const fn checks(&self) -> CheckMode {
        self.checks
    }

    pub(super) const fn database(&self) -> &Arc<OpenDatabase> {
        &self.database
    }

    /// Fails if the log is torn.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        match &*self.state.lock() {
            LogState::Whole => Ok(()),
            LogState::Torn { error } => Err(error.clone()),
        }
    }

    /// Writes to the memtables, and to the log before them unless the write is volatile.
    pub(super) fn write(
        &self,
        batch: &WriteBatch,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        match durability {
            Durability::Synced => options.set_sync(true),
            Durability::Buffered => options.set_sync(false),
            Durability::Volatile => {
                options.disable_wal(true);
                return self.put(batch, &options);
            }
        }
        let mut state = self.state.lock();
        if let LogState::Torn { error } = &*state {
            return Err(error.clone());
        }
        let written = self.put(batch, &options);
        if let Err(error) = &written
            && self.checks == CheckMode::Lenient
        {
            // The error is no longer transient, since only reopening the database clears it.
            let error = match error.clone() {
                StoreError::Transient { operation, detail } => StoreError::Io { operation, detail },
                quota @ StoreError::QuotaUsedUp { .. } => {
                    StoreError::Io { operation: "write", detail: quota.to_string() }
                }
                other => other,
            };
            *state = LogState::Torn { error };
        }
        written
    }

    fn put(&self, batch: &WriteBatch, options: &WriteOptions) -> Result<(), StoreError> {
        let written = self.database.write_opt(batch, options);
        written.map_err(|error| {
            let error = StoreError::from_rocks(&error, "write", ShardId::default());
            self.mark_damaged(&error);
            error
        })
    }

    /// Marks the database as damaged if the error is a corruption. Compaction would encounter the
    /// same file again, so the next open is lenient.
    pub(super) fn mark_damaged(&self, error: &StoreError) {
        if let StoreError::Corrupt { detail, .. } = error
            && let Err(error) = std::fs::write(self.path.join(DAMAGED), detail)
        {
            tracing::error!(%error, "cannot mark the database as damaged");
        }
    }
}
