//! The engine interface: ordered byte keys and values per shard, written in atomic batches.

mod reader;
mod shard;

use std::path::Path;
use std::sync::Arc;

use breccia_types::{ShardId, Timestamp};
use bytes::Bytes;

use crate::batch::ShardBatch;
use crate::error::StoreError;
use crate::scratch::Scratch;
use crate::slots::SlotFilter;

pub use self::reader::{Bounds, Cursor, HeldSnapshot, Reader};
pub use self::shard::{Applied, Lookup, ShardEngine, Usage};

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

    /// Removes the files of cached values with a row that had expired by this time, or that was
    /// deleted or overwritten before the previous call. Call this periodically.
    fn purge_segment_cache(&self, _expired_by: Timestamp) {}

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
