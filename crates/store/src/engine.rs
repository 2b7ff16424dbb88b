//! The engine interface: ordered byte keys and values per shard, written in atomic batches.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use breccia_types::{LogIndex, ShardId, TableId, Timestamp};
use bytes::Bytes;

use crate::batch::ShardBatch;
use crate::error::StoreError;
use crate::export::{CapturedExport, CompleteExport};
use crate::marks::RowMarks;
use crate::scratch::Scratch;
use crate::segments::Segments;
use crate::slots::SlotFilter;
use crate::stats::{RangeStats, StatsQuery};

/// The point at which a write counts as complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Durability {
    /// The write survives a power failure.
    Synced,
    /// The write survives a process crash, but not a power failure.
    Buffered,
    /// The write is only in memory. It bypasses the engine's write-ahead log, because another log
    /// stores it and replays it after a crash.
    ///
    /// After a crash, each shard contains a prefix of its writes that extends at least to its last
    /// flush. The length of that prefix can differ between the shards of one batch. A later write
    /// with another durability also persists the earlier volatile writes to its shards.
    Volatile,
}

/// A half-open range of raw keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// The inclusive lower bound.
    pub lower: Vec<u8>,
    /// The exclusive upper bound.
    pub upper: Vec<u8>,
}

impl Bounds {
    /// Returns the range of all raw keys. Raw keys start with a table id, and the highest id is
    /// never used.
    #[must_use]
    pub fn all() -> Self {
        Self { lower: Vec::new(), upper: vec![u8::MAX; size_of::<TableId>()] }
    }
}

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

/// A view of a shard: either its current state or a snapshot.
pub trait Reader {
    /// Returns the value of a raw key.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns the values of several raw keys, all as of the same moment.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError>;

    /// Creates a cursor over a range. The cursor has no position until the first seek. It sees the
    /// state at the time of this call, regardless of later writes.
    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_>;

    /// Returns the cache for data derived from this state's rows, if there is one.
    fn segments(&self) -> Option<Segments<'_>> {
        None
    }

    /// Returns the marks that writes to this shard remove, if this view has them.
    fn marks(&self) -> Option<&RowMarks> {
        None
    }
}

/// A snapshot that can be kept for many reads, even if its shard is removed meanwhile.
pub trait HeldSnapshot: Send + Sync {
    /// Returns the state of the shard.
    fn reader(&self) -> &dyn Reader;

    /// Returns the time at which all reads must evaluate expiry and retention.
    fn now(&self) -> Timestamp;
}

/// A position in a range of raw keys.
pub trait Cursor {
    /// Moves to the first key that is not smaller than `key`.
    fn seek(&mut self, key: &[u8]);
    /// Moves to the last key that is not greater than `key`.
    fn seek_for_prev(&mut self, key: &[u8]);
    /// Moves to the first key of the range.
    fn seek_to_first(&mut self);
    /// Moves to the last key of the range.
    fn seek_to_last(&mut self);
    /// Moves to the next key. The cursor must be at an item.
    fn next(&mut self);
    /// Moves to the previous key. The cursor must be at an item.
    fn prev(&mut self);
    /// Returns the key and value at the cursor, or `None` beyond either end.
    fn item(&self) -> Option<(&[u8], &[u8])>;
    /// Returns the error that ended the cursor early, if any. Call this whenever `item` returns
    /// `None`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn status(&self) -> Result<(), StoreError>;
}

/// The position up to which a shard's log has been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Applied {
    /// The last entry whose effects the shard holds.
    pub index: LogIndex,
    /// The latest timestamp among the commands applied.
    pub stamp: Timestamp,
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
    /// holds for keys written as [`Durability::Volatile`]; for other keys, the value may be older.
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
    /// [`Engine::import_shard`]. Volatile writes are flushed first. The files are immutable, and
    /// are hard links to the shard's files if the file system allows it.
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

    /// Whether the shard's files hold no rows of other slots; see [`Engine::derive_shard`].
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

/// Memory that an engine holds, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUsage {
    /// The block cache, write buffers included, and cached rows and columns.
    pub cache: u64,
    /// Write buffers.
    pub write_buffers: u64,
}

/// The throttling that a database applies to writes while its flushes or compactions lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WriteStall {
    /// Whether writes are blocked altogether.
    pub is_stopped: bool,
    /// The rate to which writes are throttled, in bytes per second; 0 if they are not.
    pub delayed_bytes_per_second: u64,
}

/// The storage of all shards of a node.
pub trait Engine: Send + Sync + 'static {
    /// Opens a shard, creating it if it is not there.
    ///
    /// # Errors
    /// [`StoreError::Io`] or [`StoreError::DiskFull`].
    fn open_shard(&self, shard: ShardId) -> Result<Arc<dyn ShardEngine>, StoreError>;

    /// Reads every byte of an exported shard, and verifies its checksums.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], [`StoreError::UnknownFormat`] or [`StoreError::Io`].
    fn check_export(&self, shard: ShardId, from: &Path) -> Result<(), StoreError>;

    /// Durably and atomically replaces the local shard, if any, with an exported one. The export is
    /// left unchanged. Holders of the old shard's handle continue to read the old state, whose
    /// space is reclaimed when the last handle is dropped. The new shard has not seen any
    /// [`advance_horizon`](ShardEngine::advance_horizon) yet.
    ///
    /// The shard must not be written during the import, because such writes would be lost. To keep
    /// the import fast, the contents of the files are not verified;
    /// [`check_export`](Self::check_export) does that.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], [`StoreError::UnknownFormat`], [`StoreError::DiskFull`] or
    /// [`StoreError::Io`]. The shard is then unchanged, but after the last two errors, the import
    /// may turn out to have taken effect when the engine is reopened.
    fn import_shard(&self, shard: ShardId, from: &Path)
    -> Result<Arc<dyn ShardEngine>, StoreError>;

    /// Does most of the work of [`Engine::derive_shard`] in advance, while the parent still changes.
    /// This replaces any earlier preparation. It is optional, and does not survive a restart.
    ///
    /// # Errors
    /// As [`Engine::derive_shard`].
    fn prepare_split(&self, _parent: ShardId, _children: [ShardId; 2]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Discards what remains of [`Engine::prepare_split`] for a parent.
    fn end_split(&self, _parent: ShardId) {}

    /// Durably and atomically creates the shard `child` from the rows of `parent` that pass a
    /// filter, with `records` written on top. Does nothing if the child exists. The parent is left
    /// unchanged, and its rows must not change during the call.
    ///
    /// An engine on disk links the parent's files instead of copying rows, so the child takes the
    /// parent's space until it is [trimmed](ShardEngine::trim). Its exports include the filter.
    ///
    /// # Errors
    /// [`StoreError::NoSuchShard`], [`StoreError::DiskFull`] or [`StoreError::Io`]. After the last
    /// two, the child may turn out to exist when the engine is reopened.
    fn derive_shard(
        &self,
        (_parent, _child): (ShardId, ShardId),
        _filter: SlotFilter,
        _records: ShardBatch,
    ) -> Result<(), StoreError> {
        let detail = "this storage engine does not support splits".to_owned();
        Err(StoreError::Io { operation: "splitting a shard", detail })
    }

    /// Durably removes a shard, if it exists. Readers are treated as by
    /// [`import_shard`](Self::import_shard). The shard can be created or imported again later.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`]: the shard is still there, but may be
    /// gone when the engine is opened again.
    fn remove_shard(&self, shard: ShardId) -> Result<(), StoreError>;

    /// Returns the ids of the existing shards, in order.
    fn shards(&self) -> Vec<ShardId>;

    /// Writes the batches of several shards atomically.
    ///
    /// # Errors
    /// After [`StoreError::DiskFull`], none of the batches is visible, but they may appear after a
    /// restart. Other errors are [`StoreError::Io`] and [`StoreError::NoSuchShard`].
    fn write(
        &self,
        batches: &[(ShardId, ShardBatch)],
        durability: Durability,
    ) -> Result<(), StoreError>;

    /// Hints that these rows, given by shard and raw key, are about to be read with
    /// [`ShardEngine::get_cached`]. Never waits for the disk.
    fn prefetch(&self, _rows: &[(ShardId, Vec<u8>)]) {}

    /// Makes all earlier writes survive a power failure.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`].
    fn sync(&self) -> Result<(), StoreError>;

    /// Resumes writes after a [transient](StoreError::is_transient) error.
    ///
    /// # Errors
    /// A transient error while the cause persists, or [`StoreError::Io`].
    fn recover(&self) -> Result<(), StoreError>;

    /// Whether a background job has failed, which may have stopped writes until
    /// [`recover`](Self::recover) succeeds.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Whether writes are being held back.
    fn write_stall(&self) -> WriteStall {
        WriteStall::default()
    }

    /// Cancels running manual compactions and rejects new ones, in preparation for shutdown.
    fn cancel_compactions(&self);

    /// Writes everything that is in memory to files.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`].
    fn flush(&self) -> Result<(), StoreError>;

    /// Lets the engine write the values that it caches for segments to this directory when they do
    /// not fit in memory. They use at most half of its budget. Only the first call has an effect.
    fn cache_segments_in(&self, _scratch: &Arc<Scratch>) {}

    /// Removes the cached values of segments that no longer exist, and all their files if the disk
    /// is nearly full. Call this periodically.
    fn trim_segment_cache(&self) {}

    /// Returns the engine's memory usage.
    fn memory(&self) -> MemoryUsage;

    /// Reads a record of the node itself, which belongs to no shard.
    ///
    /// # Errors
    /// [`StoreError::Io`] or [`StoreError::Corrupt`].
    fn get_node_record(&self, name: &str) -> Result<Option<Bytes>, StoreError>;

    /// Writes a record of the node itself, and syncs it.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`].
    fn put_node_record(&self, name: &str, value: &[u8]) -> Result<(), StoreError>;
}
