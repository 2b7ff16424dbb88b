//! How RocksDB is tuned, and how one memory budget becomes its many sizes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, CompactOptions, DBCompressionType,
    DBRecoveryMode, Options, WriteBufferManager,
};

use crate::engine::MemoryUsage;
use crate::retention::{Horizon, RetentionRules};
use crate::row;
use crate::segments::SegmentCache;

use super::filter::ExpiryFilterFactory;
use super::open_files::Role;
use super::row_cache::RowCache;
use super::wal::replay_buffer_bytes;

/// What a manifest takes of the disk at once, for its first bytes. RocksDB's 4 MiB would be all that a log gives up on a
/// full disk.
pub(crate) const MANIFEST_ROOM_BYTES: usize = 64 << 10;

const MEBIBYTE: usize = 1 << 20;
/// Of the budget, what block cache and write buffers take together.
const CACHE_PERCENT: usize = 45;
/// Of the budget, what the columns take that queries have decoded.
const SEGMENT_CACHE_PERCENT: usize = 10;
/// Of the budget, what cached rows take. The rest is left for requests in flight, table metadata
/// and the allocator.
const ROW_CACHE_PERCENT: usize = 20;
/// Of the budget, what write buffers may take of the cache's share.
const WRITE_BUFFER_PERCENT: usize = 25;
/// The write-ahead log's files together, before write buffers are flushed to shorten them.
const WAL_BYTES_MAX: usize = 512 * MEBIBYTE;
const BLOOM_BITS_PER_KEY: f64 = 10.0;
const BLOCK_BYTES: usize = 8 << 10;
/// How long what has expired may stay in a file that no compaction reaches otherwise.
const PERIODIC_COMPACTION_SECONDS: u64 = 30 * 24 * 3_600;
/// A write buffer takes memory in steps of this, so that shards with few writes take little.
const ARENA_BLOCK_BYTES: usize = 64 << 10;
/// One part of so many of a write buffer tells which rows are not in it: five bits for a row of 150
/// bytes when it is full.
const FILTER_DIVISOR: usize = 256;
/// And one part of so many of all write buffers, shared by the shards. A shard without writes takes its
/// share, too, and when such shares fill the buffers, every write flushes a shard.
const FILTERS_DIVISOR: usize = 32;
/// A node with fewer shards shares as if it had this many.
const FILTERS_MIN: usize = 8;
/// After so many operands for one row, a merge is done when it is written.
const SUCCESSIVE_MERGES_MAX: usize = 64;
/// A file in which this many of so many consecutive entries are deletions is compacted.
const DELETION_WINDOW: usize = 8_192;
const DELETION_TRIGGER: usize = 4_096;
const DELETION_RATIO: f64 = 0.5;

/// What an operator chooses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RocksOptions {
    /// Block cache, write buffers, and cached rows and columns together take about 75 % of this, in bytes.
    pub memory_bytes: usize,
    /// Threads for flushes and compactions.
    pub background_jobs: i32,
    /// What to do if there is no database.
    pub new: IfMissing,
}

/// What to do if there is no database where one is to be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IfMissing {
    /// Make one.
    #[default]
    Create,
    /// Refuse: there was one before.
    Refuse,
}

/// RocksDB's options for one database, with the cache and buffers that its families share.
pub(crate) struct Tuning {
    cache: Cache,
    rows: Arc<RowCache>,
    pub(super) segments: Arc<SegmentCache>,
    write_buffers: WriteBufferManager,
    write_buffer_bytes: usize,
    /// What one more shard's filter may take, times the number of shards.
    filters_bytes: usize,
    shards: AtomicUsize,
    background_jobs: i32,
}

impl Tuning {
    pub(crate) fn new(options: &RocksOptions) -> Self {
        let cache_bytes = options.memory_bytes / 100 * CACHE_PERCENT;
        let buffers_bytes = options.memory_bytes / 100 * WRITE_BUFFER_PERCENT;
        let cache = Cache::new_hyper_clock_cache(cache_bytes, 0);
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            buffers_bytes,
            false,
            cache.clone(),
        );
        let rows_bytes = options.memory_bytes / 100 * ROW_CACHE_PERCENT;
        Self {
            cache,
            rows: Arc::new(RowCache::new(rows_bytes)),
            segments: Arc::new(SegmentCache::new(
                options.memory_bytes / 100 * SEGMENT_CACHE_PERCENT,
            )),
            write_buffers,
            write_buffer_bytes: (buffers_bytes / 4).clamp(4 * MEBIBYTE, 64 * MEBIBYTE),
            filters_bytes: buffers_bytes / FILTERS_DIVISOR,
            shards: AtomicUsize::new(0),
            background_jobs: options.background_jobs,
        }
    }

    /// Write buffers so large that replaying the log of the database in `path` fills none of them,
    /// and so writes no file: for a disk without room. Beyond the memory budget, by the length of
    /// the log.
    pub(crate) fn without_flushes(options: &RocksOptions, path: &Path) -> Self {
        let mut tuning = Self::new(options);
        tuning.write_buffer_bytes = replay_buffer_bytes(path).max(tuning.write_buffer_bytes);
        let together = 4 * tuning.write_buffer_bytes;
        tuning.write_buffers = WriteBufferManager::new_write_buffer_manager(together, false);
        tuning
    }

    pub(super) const fn rows(&self) -> &Arc<RowCache> {
        &self.rows
    }

    /// Whether the write buffers exceed their share by more than a quarter.
    pub(super) fn are_write_buffers_overfull(&self) -> bool {
        self.write_buffers.get_usage() > self.write_buffers.get_buffer_size() / 4 * 5
    }

    pub(crate) fn memory(&self) -> MemoryUsage {
        let bytes = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        MemoryUsage {
            cache: bytes(self.cache.get_usage())
                .saturating_add(self.rows.bytes() + self.segments.bytes()),
            write_buffers: bytes(self.write_buffers.get_usage()),
        }
    }

    pub(crate) fn database(&self, mut options: Options) -> Options {
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_write_buffer_manager(&self.write_buffers);
        options.set_max_background_jobs(self.background_jobs);
        Role::Data.limit_open_files(&mut options);
        options.set_bytes_per_sync(MEBIBYTE as u64);
        options.set_max_total_wal_size(WAL_BYTES_MAX as u64);
        // A torn tail is what a crash leaves; damage before the tail is loss, and refused.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // A node whose disk is full must open, to be read and to have rows deleted.
        options.set_avoid_flush_during_recovery(true);
        // RocksDB's own flush at the end waits for ever if it fails and checks are lenient.
        options.set_avoid_flush_during_shutdown(true);
        options.set_manifest_preallocation_size(MANIFEST_ROOM_BYTES);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(16 * MEBIBYTE);
        options
    }

    /// The options of a family that holds a shard's rows.
    pub(crate) fn shard_family(
        &self,
        rules: Arc<RetentionRules>,
        horizon: Arc<Horizon>,
    ) -> Options {
        let mut options = self.plain_family();
        options.set_merge_operator_associative("breccia.monoid.v1", |_key, present, operands| {
            row::merge_states(present.into_iter().chain(operands.iter()))
        });
        options.set_compaction_filter_factory(ExpiryFilterFactory::new(rules, horizon));
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(self.next_filter_ratio());
        options.set_max_successive_merges(SUCCESSIVE_MERGES_MAX);
        options.set_periodic_compaction_seconds(PERIODIC_COMPACTION_SECONDS);
        options.add_compact_on_deletion_collector_factory(
            DELETION_WINDOW,
            DELETION_TRIGGER,
            DELETION_RATIO,
        );
        options
    }

    /// The part of its write buffer that the next shard's filter takes. Each takes less than the one
    /// before, so that a thousand shards take a fifth of all buffers, however many there will be.
    fn next_filter_ratio(&self) -> f64 {
        let shards = self.shards.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let share = self.filters_bytes / shards.max(FILTERS_MIN);
        let bytes = share.min(self.write_buffer_bytes / FILTER_DIVISOR);
        bytes as f64 / self.write_buffer_bytes as f64
    }

    /// The options of any family.
    pub(crate) fn plain_family(&self) -> Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_block_size(BLOCK_BYTES);
        table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_optimize_filters_for_memory(true);
        table.set_format_version(6);

        let mut options = Options::default();
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(self.write_buffer_bytes);
        options.set_arena_block_size(ARENA_BLOCK_BYTES);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_bottommost_compression_type(DBCompressionType::Zstd);
        options
    }
}

/// A compaction that rewrites every file, the last level included, so that whatever the
/// filter lets go gives its space back.
pub(crate) fn full_compaction() -> CompactOptions {
    let mut options = CompactOptions::default();
    // And none twice.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    options.set_exclusive_manual_compaction(false);
    options
}
