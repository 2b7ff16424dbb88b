//! The interface to the storage of one shard.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use breccia_types::{LogIndex, ShardId, TableId, Timestamp};
use bytes::Bytes;

use super::{Bounds, Cursor, HeldSnapshot, Reader};
use crate::error::StoreError;
use crate::export::{CapturedExport, CompleteExport};
use crate::stats::{RangeStats, StatsQuery};

/// The result of a read that must not wait for the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// The value.
    Found(Bytes),
    /// The key does not exist.
    Absent,
    /// The result is unknown without reading from the disk.
    NotCached,
}

/// The position up to which a shard's log has been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Applied {
    /// The last entry whose effects the shard holds.
    pub index: LogIndex,
    /// The latest timestamp among the commands applied.
    pub timestamp: Timestamp,
}

/// The size of a shard, as estimated by the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The approximate number of raw keys.
    pub keys_estimate: u64,
    /// Bytes in files.
    pub disk_bytes: u64,
    /// Bytes in write buffers.
    pub memory_bytes: u64,
}

/// The storage of one shard.
pub trait ShardEngine: Reader + Send + Sync {
    /// Returns the shard's id.
    fn shard(&self) -> ShardId;

    /// Returns the value of a raw key, if it is available without waiting for the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn get_cached(&self, key: &[u8]) -> Result<Lookup, StoreError>;

    /// Returns the value of a raw key in a state that survives a crash. The state is at least as
    /// new as the last [`flush`](Self::flush), and never newer than what a crash would leave. This
    /// holds for keys written as [`Volatile`](super::Durability::Volatile); for other keys, the
    /// value may be older.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn get_durable(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Makes all earlier writes to this shard survive a power failure. Waits for the shard's write
    /// buffers to be written to files, but never for compactions.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`]. Volatile writes then remain volatile.
    fn flush(&self) -> Result<(), StoreError>;

    /// Like [`flush`](Self::flush), but may take many seconds in order not to delay writes.
    ///
    /// # Errors
    /// See [`flush`](Self::flush).
    fn flush_slowly(&self) -> Result<(), StoreError> {
        self.flush()
    }

    /// Writes the shard's current state to the directory `into`, which must not exist, for
    /// [`import_shard`](super::Engine::import_shard). Volatile writes are flushed first. The files
    /// are immutable, and are hard links to the shard's files if the file system allows it.
    ///
    /// An export reads and verifies every file, but its state is fixed much earlier.
    /// `on_settled` is called once at that point, and later writes are not part of the export.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], [`StoreError::DiskFull`] or [`StoreError::Io`]. `into` then either
    /// does not exist or is not a valid export.
    fn export(&self, into: &Path, on_settled: &mut dyn FnMut()) -> Result<(), StoreError>;

    /// As [`ShardEngine::export`]. An engine on disk that has to copy the rows instead of linking
    /// files calls the second function after each mebibyte, and gives up if that fails. It calls the
    /// third after each full mebibyte that it reads for a checksum. Both may block. Files that the
    /// previous call verified are not read again.
    ///
    /// # Errors
    /// As [`ShardEngine::export`], or the error of the second function.
    fn export_checked(
        &self,
        into: &Path,
        on_settled: &mut dyn FnMut(),
        _may_copy: &dyn Fn() -> Result<(), StoreError>,
        _on_read: &dyn Fn(),
    ) -> Result<(), StoreError> {
        self.export(into, on_settled)
    }

    /// Does the part of [`ShardEngine::export_checked`] during which the shard must not be written.
    /// If the disk has space, which the last argument says, a tiny shard may be copied instead of
    /// flushed. The caller removes the directory of an export that it does not complete.
    ///
    /// # Errors
    /// As [`ShardEngine::export`].
    fn capture_export(
        self: Arc<Self>,
        into: &Path,
        _has_space: bool,
    ) -> Result<Box<dyn CapturedExport>, StoreError> {
        self.export(into, &mut || {})?;
        Ok(Box::new(CompleteExport))
    }

    /// Postpones the deletion of the node's obsolete files until the guard is dropped. Without the
    /// guard, each export searches all files of the node for obsolete ones. Both the call and the
    /// drop may block.
    fn postpone_deletions(&self) -> Option<Box<dyn Send>> {
        None
    }

    /// Reads the shard's files from the disk, and verifies the checksums that were written with
    /// them. After each file, the function receives its size in bytes, and may block or break off.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], which names the first damaged file, or [`StoreError::Io`].
    fn verify_files(
        &self,
        _on_file: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        Ok(ControlFlow::Continue(()))
    }

    /// Records that the shard is damaged, if that is the cause of an error. Does not block.
    fn note_damage(&self, _error: &StoreError) {}

    /// Describes the damage that a compaction or a verification has found, or that was noted. The
    /// record survives a restart. It ends when the shard is replaced, or passes
    /// [`ShardEngine::verify_files`]. Does not block.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Takes a snapshot of the shard's current state.
    fn snapshot(&self) -> Box<dyn Reader + Send + '_>;

    /// Like [`snapshot`](Self::snapshot), for a few rows, which it also finds and keeps in the cache
    /// of rows. Unless `may_wait` is set, a read fails instead of waiting for the disk or skipping
    /// many deleted rows, and its error says nothing about the shard.
    fn brief_snapshot(&self, _may_wait: bool) -> Box<dyn Reader + Send + '_> {
        self.snapshot()
    }

    /// Takes a snapshot in which these tables keep the rows and versions that they have at `now`.
    /// Compaction may drop those from a plain [snapshot](Self::snapshot) once they are obsolete.
    /// Returns `None` if the engine does not support this.
    fn held_snapshot(
        self: Arc<Self>,
        _now: Timestamp,
        _tables: &[TableId],
    ) -> Option<Arc<dyn HeldSnapshot>> {
        None
    }

    /// Creates a cursor like [`Reader::cursor`] for reading a large range once. The blocks that it
    /// reads do not displace others from the cache.
    fn uncached_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.cursor(bounds)
    }

    /// Creates a cursor like [`Reader::cursor`] that ends with an error instead of waiting for the
    /// disk or skipping many deleted rows.
    fn cached_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.cursor(bounds)
    }

    /// Returns the estimated size of the shard.
    fn usage(&self) -> Usage;

    /// Returns the approximate size of a range in the shard's files, without reading any rows.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn disk_bytes(&self, _range: &Bounds) -> Result<u64, StoreError> {
        Ok(0)
    }

    /// Counts the rows and bytes in a range of one table. Unless the query asks for exact figures,
    /// an engine on disk reads only a sample of a large range.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn stats(&self, query: &StatsQuery<'_>) -> Result<RangeStats, StoreError> {
        RangeStats::read(self.cursor(query.bounds.clone()).as_mut(), query, u64::MAX)
    }

    /// Sets the timestamp up to which the shard's log is durably applied. Compaction may then drop
    /// rows that expired before it, so entries that are replayed after a crash would no longer see
    /// those rows. With volatile writes, pass the timestamp of the applied position that
    /// [`get_durable`](Self::get_durable) returns.
    fn advance_horizon(&self, to: Timestamp);

    /// Whether rows expire, or retention hides versions, after `from` and up to `to`. An estimate,
    /// as of the last call of [`reclaimable`](Self::reclaimable).
    fn expires_between(&self, _from: Timestamp, _to: Timestamp) -> bool {
        false
    }

    /// Returns the ranges that are worth compacting: the whole shard if much of it has expired by
    /// `now`, and otherwise the deleted ranges and the tables with many versions that retention
    /// hides.
    fn reclaimable(&self, now: Timestamp) -> Vec<Bounds>;

    /// Returns the ranges of the Redis collections in which cursors have skipped at least this many
    /// deleted rows, and restarts their counts. A compaction of such a range speeds up its reads.
    fn take_sparse_ranges(&self, _skipped_min: u64) -> Vec<Bounds> {
        Vec::new()
    }

    /// Whether anything was deleted since the last manual compaction.
    fn has_deletions(&self) -> bool;

    /// Reclaims the space of deleted and expired rows in a range of raw keys by rewriting its
    /// files. This can take a long time, during which reads and writes continue.
    fn compact(&self, range: &Bounds);

    /// Whether the shard's files hold no rows of other slots; see
    /// [`derive_shard`](super::Engine::derive_shard).
    fn is_trimmed(&self) -> bool {
        true
    }

    /// Rewrites the shard's files without the rows of other slots, and then verifies that none is
    /// left. The shard stays untrimmed if one is left, or if `may_continue` returns `false`. This
    /// can take a long time, during which reads and writes continue.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], [`StoreError::DiskFull`] or [`StoreError::Io`].
    fn trim(&self, _may_continue: &dyn Fn() -> bool) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns a sample of the shard's raw keys, each with the number of bytes that it stands for.
    /// Rows that are not flushed may be underrepresented.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn sample_keys(&self) -> Result<Vec<(Vec<u8>, u64)>, StoreError> {
        let (mut cursor, mut sample) = (self.cursor(Bounds::all()), Vec::new());
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            sample.push((raw.to_vec(), (raw.len() + stored.len()) as u64));
            cursor.next();
        }
        cursor.status().map(|()| sample)
    }
}
