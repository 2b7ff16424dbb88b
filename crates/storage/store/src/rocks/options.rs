//! RocksDB's tuning, and the division of one memory budget into its individual sizes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, CompactOptions,
    DBCompressionType, DBRecoveryMode, Options, WriteBufferManager,
};

use crate::engine::MemoryUsage;
use crate::error::StoreError;
use crate::retention::RetentionRules;
use crate::row;
use crate::segments::SegmentCache;

use super::filter::{ExpiryFilterFactory, Obsolete};
use super::large_rows;
use super::memtable::btree_options;
use super::open_files::DatabaseRole;
use super::pacing::pace_files;
use super::row_cache::RowCache;
use super::steps::COMPACTION_BYTES_MAX;
use super::wal::replay_buffer_bytes;

/// The disk space that is preallocated for a manifest. RocksDB's default of 4 MiB would use up the
/// log's entire reserve on a full disk.
pub(crate) const MANIFEST_ROOM_BYTES: usize = 64 << 10;

const MEBIBYTE: usize = 1 << 20;
/// The share of the budget for the block cache and write buffers together.
const CACHE_PERCENT: usize = 45;
/// The share of the budget for columns that queries have decoded.
const SEGMENT_CACHE_PERCENT: usize = 10;
/// The share of the budget for cached rows. The rest of the budget is left for requests in flight,
/// table metadata and the allocator.
const ROW_CACHE_PERCENT: usize = 20;
/// The share of the budget for write buffers, which is part of the cache's share.
const WRITE_BUFFER_PERCENT: usize = 25;
/// The share of the budget for the gaps in tables and indexes, which is divided evenly among the shards.
const GAPS_PERCENT: usize = 1;
/// The bounds for the memory of one shard's gaps.
const GAP_BYTES_MIN: usize = 8 << 10;
const GAP_BYTES_MAX: usize = 512 << 10;
/// The bounds for the size of one shard's write buffer.
const WRITE_BUFFER_BYTES_MIN: usize = 4 * MEBIBYTE;
const WRITE_BUFFER_BYTES_MAX: usize = 256 * MEBIBYTE;
/// The number of shards that are assumed to share the write buffers when levels are sized.
const BUSY_SHARDS: usize = 8;
/// The number of files in level 0 at which a shard of small rows is compacted.
pub(super) const LEVEL_0_FILES: usize = 4;
/// The total size of the write-ahead files at which write buffers are flushed. It also limits the
/// space that RocksDB preallocates for such a file. Replicated writes bypass these files.
const WAL_BYTES_MAX: usize = 64 * MEBIBYTE;
/// The level of Zstandard for the last level of files. The default, 3, saves little more space in
/// blocks of this size.
const ZSTD_LEVEL: i32 = 1;
/// RocksDB's default for a parameter that only zlib uses.
const WINDOW_BITS: i32 = -14;
const BLOOM_BITS_PER_KEY: f64 = 10.0;
const BLOCK_BYTES: usize = 8 << 10;
/// The longest time that expired rows stay in a file that no other compaction reaches.
const PERIODIC_COMPACTION_SECONDS: u64 = 30 * 24 * 3_600;
/// The increment in which write buffers allocate memory, so that quiet shards use little.
const ARENA_BLOCK_BYTES: usize = 64 << 10;
/// The smallest increment that RocksDB accepts.
const ARENA_BLOCK_BYTES_MIN: usize = 4 << 10;
/// A write buffer's Bloom filter takes at most the buffer's size divided by this. That gives five
/// bits per 150-byte row in a full buffer.
const FILTER_DIVISOR: usize = 256;
/// The size of all write buffers divided by this is the basis for the shards' filters. Even a shard
/// without writes allocates its filter, and if the filters fill the buffers, every write flushes a
/// shard.
const FILTERS_DIVISOR: usize = 32;
/// The minimum number of shards that is assumed when the filter memory is divided.
const FILTERS_MIN: usize = 8;
/// The number of pending operands for one row after which a merge is performed on write.
const SUCCESSIVE_MERGES_MAX: usize = 64;
/// A file is compacted if a window of this many entries contains [`DELETION_TRIGGER`] deletions.
const DELETION_WINDOW: usize = 8_192;
const DELETION_TRIGGER: usize = 4_096;
const DELETION_RATIO: f64 = 0.5;

/// The configuration of the data engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RocksOptions {
    /// The memory budget, in bytes. The block cache, write buffers, and cached rows and columns
    /// together take about 75% of it.
    pub memory_bytes: usize,
    /// Threads for flushes and compactions.
    pub background_jobs: i32,
    /// The behavior if the database does not exist.
    pub new: IfMissing,
}

/// The behavior when a database that is being opened does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IfMissing {
    /// Create the database.
    #[default]
    Create,
    /// Fail, because the database existed before.
    Refuse,
}

/// RocksDB's options for one database, with the cache and buffers that its families share.
pub(crate) struct Tuning {
    cache: Cache,
    rows: Arc<RowCache>,
    pub(super) segments: Arc<SegmentCache>,
    write_buffers: WriteBufferManager,
    write_buffer_bytes: usize,
    /// The size of the level into which level 0 is merged.
    pub(super) base_level_bytes: usize,
    /// The size of the next shard's filter, multiplied by the number of shards.
    filters_bytes: usize,
    gaps_bytes: usize,
    /// The number of column families that hold shards.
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
        let buffer = |shards: usize| {
            (buffers_bytes / shards).clamp(WRITE_BUFFER_BYTES_MIN, WRITE_BUFFER_BYTES_MAX)
        };
        let rows_bytes = options.memory_bytes / 100 * ROW_CACHE_PERCENT;
        Self {
            cache,
            rows: Arc::new(RowCache::new(rows_bytes)),
            segments: Arc::new(SegmentCache::new(
                options.memory_bytes / 100 * SEGMENT_CACHE_PERCENT,
            )),
            write_buffers,
            write_buffer_bytes: buffer(4),
            // Each merge of level 0 rewrites this level, so the two should have similar sizes.
            base_level_bytes: LEVEL_0_FILES * buffer(BUSY_SHARDS),
            filters_bytes: buffers_bytes / FILTERS_DIVISOR,
            gaps_bytes: options.memory_bytes / 100 * GAPS_PERCENT,
            shards: AtomicUsize::new(0),
            background_jobs: options.background_jobs,
        }
    }

    /// Creates a tuning for a full disk. The write buffers are too large to be filled by replaying
    /// the log of the database in `path`, so no file is written. They can exceed the memory budget,
    /// depending on the length of the log.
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

    /// Returns the memory that the gaps of one shard may take, in bytes.
    pub(super) fn gap_bytes_max(&self) -> usize {
        let shards = self.shards.load(Ordering::Relaxed).max(1);
        (self.gaps_bytes / shards).clamp(GAP_BYTES_MIN, GAP_BYTES_MAX)
    }

    /// Whether the write buffers exceed their share by more than a quarter.
    pub(super) fn are_write_buffers_overfull(&self) -> bool {
        self.write_buffers.get_usage() > self.write_buffers.get_buffer_size() / 4 * 5
    }

    pub(crate) fn memory(&self) -> MemoryUsage {
        let bytes = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        MemoryUsage {
            cache: bytes(self.cache.get_usage())
                .saturating_add(self.rows.bytes() + self.segments.values.memory_bytes()),
            write_buffers: bytes(self.write_buffers.get_usage()),
        }
    }

    pub(crate) fn database(&self, mut options: Options) -> Options {
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_write_buffer_manager(&self.write_buffers);
        options.set_max_background_jobs(self.background_jobs);
        DatabaseRole::Data.limit_open_files(&mut options);
        pace_files(&mut options);
        options.set_max_total_wal_size(WAL_BYTES_MAX as u64);
        // A crash can leave a torn tail. Damage before the tail is data loss, and is rejected.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        // A node with a full disk must still open, so that it can serve reads and deletions.
        options.set_avoid_flush_during_recovery(true);
        // With lenient checks, RocksDB's own flush at shutdown waits forever if it fails.
        options.set_avoid_flush_during_shutdown(true);
        options.set_manifest_preallocation_size(MANIFEST_ROOM_BYTES);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(16 * MEBIBYTE);
        options
    }

    /// The options of a family that holds a shard's rows. The family counts toward the division of
    /// memory until [`Tuning::release_shard_family`] is called.
    pub(crate) fn shard_family(
        &self,
        rules: Arc<RetentionRules>,
        obsolete: Arc<Obsolete>,
    ) -> Result<Options, StoreError> {
        let mut options = self.family(btree_options()?);
        options.set_max_bytes_for_level_base(self.base_level_bytes as u64);
        options.set_level_zero_slowdown_writes_trigger(large_rows::SLOWDOWN_FILES);
        options.set_level_zero_stop_writes_trigger(large_rows::STOP_FILES);
        options.set_merge_operator_associative("breccia.monoid.v1", |_key, present, operands| {
            row::merge_states(present.into_iter().chain(operands.iter()))
        });
        options.set_compaction_filter_factory(ExpiryFilterFactory::new(rules, obsolete));
        options.set_memtable_whole_key_filtering(true);
        let ordinal = self.shards.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        options.set_memtable_prefix_bloom_ratio(self.filter_ratio(ordinal));
        options.set_arena_block_size(self.arena_block_bytes(ordinal));
        options.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
        options.set_max_successive_merges(SUCCESSIVE_MERGES_MAX);
        options.set_periodic_compaction_seconds(PERIODIC_COMPACTION_SECONDS);
        options.add_compact_on_deletion_collector_factory(
            DELETION_WINDOW,
            DELETION_TRIGGER,
            DELETION_RATIO,
        );
        Ok(options)
    }

    /// Records that a shard's family was dropped, or could not be created.
    pub(super) fn release_shard_family(&self) {
        self.shards.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the fraction of its write buffer that the nth shard's filter takes. The final
    /// number of shards is unknown, so each filter is smaller than the previous one, and a thousand
    /// shards take a fifth of all buffers.
    fn filter_ratio(&self, ordinal: usize) -> f64 {
        let share = self.filters_bytes / ordinal.max(FILTERS_MIN);
        let bytes = share.min(self.write_buffer_bytes / FILTER_DIVISOR);
        bytes as f64 / self.write_buffer_bytes as f64
    }

    /// Returns the increment in which the nth shard's write buffer grows. It shrinks as the filters
    /// do: if one block for each shard filled the buffers, every write would flush a shard.
    fn arena_block_bytes(&self, ordinal: usize) -> usize {
        let share = (self.filters_bytes / ordinal).next_power_of_two();
        share.clamp(ARENA_BLOCK_BYTES_MIN, ARENA_BLOCK_BYTES)
    }

    /// The options of a family without a shard's rows.
    pub(crate) fn plain_family(&self) -> Options {
        self.family(Options::default())
    }

    /// Adds the options that all families have.
    fn family(&self, mut options: Options) -> Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_block_size(BLOCK_BYTES);
        table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        // Filters and indexes outgrow the cache. A miss then loads one partition of 4 KiB, and not
        // the filter of a whole file, which is a hundred times as large.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_enable_index_compression(false);
        table.set_pin_top_level_index_and_filter(true);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table.set_optimize_filters_for_memory(true);
        table.set_format_version(6);

        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(self.write_buffer_bytes);
        options.set_arena_block_size(ARENA_BLOCK_BYTES);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_bottommost_compression_type(DBCompressionType::Zstd);
        options.set_bottommost_compression_options(WINDOW_BITS, ZSTD_LEVEL, 0, 0, true);
        options
    }
}

/// Returns the options for a compaction that rewrites every file, including the last level, so that
/// the space of all rows that the filter drops is reclaimed.
pub(crate) fn full_compaction() -> CompactOptions {
    let mut options = CompactOptions::default();
    // Do not rewrite files that this compaction has just created.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    options.set_exclusive_manual_compaction(false);
    options
}

#[cfg(test)]
mod tests {
    use breccia_types::ShardId;

    use super::*;
    use crate::{Engine, RocksEngine};

    #[test]
    fn removed_shards_do_not_shrink_the_write_buffers_of_later_ones() {
        let options =
            RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Create };
        let directory = tempfile::tempdir().expect("a directory");
        let engine = RocksEngine::open(directory.path(), &options, Arc::default()).expect("opens");
        engine.open_shard(ShardId::new(1)).expect("creates");
        for _ in 0..2 {
            engine.open_shard(ShardId::new(2)).expect("creates");
            engine.remove_shard(ShardId::new(2)).expect("removes");
        }
        assert_eq!(engine.tuning.shards.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn one_row_in_each_of_a_thousand_shards_does_not_fill_the_write_buffers() {
        let options =
            RocksOptions { memory_bytes: 128 << 20, background_jobs: 2, new: IfMissing::Create };
        let tuning = Tuning::new(&options);
        let blocks: usize = (1..=1_024).map(|ordinal| tuning.arena_block_bytes(ordinal)).sum();
        assert!(blocks < tuning.write_buffers.get_buffer_size() / 3, "{blocks}");
        assert_eq!(tuning.arena_block_bytes(BUSY_SHARDS), ARENA_BLOCK_BYTES);
    }
}
