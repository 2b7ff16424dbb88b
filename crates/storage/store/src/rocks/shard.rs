//! One shard: a column family of the node's database.

mod held;
mod reclaiming;
mod scan;
mod snapshot;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use breccia_types::{ShardId, TableId, Timestamp};
use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{BoundColumnFamily, ReadOptions, ReadTier, WriteBatch};

use crate::engine::{Bounds, Cursor, Durability, HeldSnapshot, Lookup, Reader, ShardEngine, Usage};
use crate::error::StoreError;
use crate::export::{CapturedExport, Checksums};
use crate::lazy::FailedCursor;
use crate::retention::RetentionRules;
use crate::row;
use crate::segments::ShardSegments;
use crate::slots::{self, SlotFilter};
use crate::stats::{RangeStats, StatsQuery};

use self::snapshot::RocksSnapshot;
use super::cursor::RocksCursor;
use super::damage::KnownDamage;
use super::filter::Obsolete;
use super::gaps::Gaps;
use super::generation::Family;
use super::hidden::HiddenBytes;
use super::large_rows::RecentRows;
use super::old_versions::OldVersions;
use super::options::Tuning;
use super::pacing::LOAD;
use super::page_cache::{WithoutWaiting, without_waiting};
use super::reclaim::{DeletedRanges, Expiries};
use super::row_cache::{RowLookup, ShardRowCache};
use super::tombstones::SkippedTombstones;
use super::verify::verify_family;
use super::wal::WriteAheadLog;
use super::{OpenDatabase, disable_perf_counters, flush};

/// The number of deleted or overwritten rows that a cursor may skip on a thread that must not block.
const SKIPPED_AT_ONCE_MAX: u64 = 2_000;

/// A shard's column family and its in-memory state.
pub struct RocksShard {
    name: Family,
    // Declared before the database that it points into: fields drop in this order.
    family: Arc<BoundColumnFamily<'static>>,
    database: Arc<OpenDatabase>,
    log: Arc<WriteAheadLog>,
    tuning: Arc<Tuning>,
    durable_only: ReadOptions,
    full: ReadOptions,
    rows: ShardRowCache,
    pub(super) segments: ShardSegments,
    pub(super) gaps: Gaps,
    /// The checksums of the files that the latest backup linked.
    pub(super) checksums: Checksums,
    /// Whether a write since the last flush bypassed the write-ahead log.
    volatile: AtomicBool,
    expiries: Mutex<Expiries>,
    /// Whether the expiries of the rows that were in files when the shard was opened are recorded.
    is_surveyed: AtomicBool,
    /// The bytes written since the last call of `reclaimable`.
    written: AtomicU64,
    recent: Mutex<RecentRows>,
    /// Whether the last check found the shard idle and nothing to reclaim.
    is_tidy: AtomicBool,
    has_deletions: AtomicBool,
    deleted: Mutex<DeletedRanges>,
    hidden: Mutex<HiddenBytes>,
    skipped: SkippedTombstones,
    old_versions: OldVersions,
    obsolete: Arc<Obsolete>,
    damage: Arc<KnownDamage>,
    /// Set once the slot filter has been read from the shard.
    has_read_filter: OnceLock<()>,
}

impl RocksShard {
    pub(super) fn new(
        name: Family,
        (log, tuning): (&Arc<WriteAheadLog>, &Arc<Tuning>),
        rules: Arc<RetentionRules>,
        obsolete: Arc<Obsolete>,
        damage: Arc<KnownDamage>,
    ) -> Option<Self> {
        let database = log.database();
        let family = database.cf_handle(&name.to_string())?;
        // SAFETY: the handle points into `database`, which this value keeps alive through
        // its own `Arc` and drops after the handle; nothing hands the handle out with a
        // life longer than `&self`.
        let family = unsafe {
            std::mem::transmute::<Arc<BoundColumnFamily<'_>>, Arc<BoundColumnFamily<'static>>>(
                family,
            )
        };
        let mut durable_only = ReadOptions::default();
        durable_only.set_read_tier(ReadTier::Persisted);
        Some(Self {
            name,
            family,
            database: Arc::clone(database),
            log: Arc::clone(log),
            tuning: Arc::clone(tuning),
            durable_only,
            full: ReadOptions::default(),
            rows: ShardRowCache::new(tuning.rows()),
            segments: ShardSegments::new(&tuning.segments),
            gaps: Gaps::default(),
            checksums: Checksums::default(),
            volatile: AtomicBool::default(),
            expiries: Mutex::default(),
            is_surveyed: AtomicBool::default(),
            written: AtomicU64::default(),
            recent: Mutex::default(),
            is_tidy: AtomicBool::default(),
            has_deletions: AtomicBool::default(),
            deleted: Mutex::default(),
            hidden: Mutex::new(HiddenBytes::new()),
            skipped: SkippedTombstones::default(),
            old_versions: OldVersions::new(rules),
            obsolete,
            damage,
            has_read_filter: OnceLock::new(),
        })
    }

    pub(super) fn family(&self) -> &Arc<BoundColumnFamily<'static>> {
        &self.family
    }

    pub(super) const fn family_name(&self) -> Family {
        self.name
    }

    pub(super) const fn database(&self) -> &Arc<OpenDatabase> {
        &self.database
    }

    pub(super) fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    pub(super) const fn rows(&self) -> &ShardRowCache {
        &self.rows
    }

    /// Records that a batch bypassed the write-ahead log.
    pub(super) fn note_volatile(&self) {
        self.volatile.store(true, Ordering::Release);
    }

    /// Whether a write since the last flush bypassed the write-ahead log.
    pub(super) fn is_volatile(&self) -> bool {
        self.volatile.load(Ordering::Acquire)
    }

    /// Returns the filter that hides the rows of other slots, unless the shard is trimmed. Call this
    /// before reading rows, because they may be trimmed at any time.
    ///
    /// The filter is read on first use, so that a damaged file affects only this shard.
    pub(super) fn filter(&self) -> Result<Option<Arc<SlotFilter>>, StoreError> {
        if self.has_read_filter.get().is_none() {
            let stored = self.get_unfiltered(slots::RECORD, &self.full)?;
            let filter = stored.map(|stored| SlotFilter::decode(&stored)).transpose()?;
            self.has_read_filter.get_or_init(|| self.obsolete.slots.store(filter.map(Arc::new)));
        }
        Ok(self.obsolete.slots.load().as_ref().map(Arc::clone))
    }

    pub(super) fn set_filter(&self, filter: Option<SlotFilter>) {
        self.has_read_filter.get_or_init(|| ());
        self.obsolete.slots.store(filter.map(Arc::new));
    }

    /// Deletes a record that no reader sees, bypassing the write-ahead log.
    pub(super) fn delete_unlogged(&self, key: &[u8]) -> Result<(), StoreError> {
        let mut write = WriteBatch::default();
        write.delete_cf(&self.family, key);
        self.log.write(&write, Durability::Volatile)
    }

    fn cursor_with(&self, options: ReadOptions, bounds: Bounds) -> Box<dyn Cursor + '_> {
        let Self { name, database, family, .. } = self;
        match self.filter() {
            Ok(filter) => {
                let counter = self.skipped.counter(&bounds);
                let cursor = RocksCursor::new(name.shard, database, family, options, bounds);
                Box::new(cursor.with_filter(filter).with_counter(counter))
            }
            Err(error) => Box::new(FailedCursor(error)),
        }
    }

    fn cursor_without_waiting(
        &self,
        mut options: ReadOptions,
        bounds: Bounds,
    ) -> Box<dyn Cursor + '_> {
        options.set_max_skippable_internal_keys(SKIPPED_AT_ONCE_MAX);
        match without_waiting(|| self.cursor_with(options, bounds)) {
            Some(cursor) => Box::new(WithoutWaiting(cursor)),
            None => Box::new(FailedCursor(StoreError::Overtaken { shard: self.name.shard })),
        }
    }

    fn get_with(&self, key: &[u8], options: &ReadOptions) -> Result<Option<Bytes>, StoreError> {
        match self.filter()? {
            Some(filter) if filter.hides(key) => Ok(None),
            _ => self.get_unfiltered(key, options),
        }
    }

    fn get_unfiltered(
        &self,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<Bytes>, StoreError> {
        disable_perf_counters();
        self.database
            .get_pinned_cf_opt(&self.family, key, options)
            .map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| self.error(&error, "read"))
    }

    fn multi_get_with(
        &self,
        keys: &[Vec<u8>],
        options: &ReadOptions,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let filter = self.filter()?;
        self.database
            .batched_multi_get_cf_opt(&self.family, keys.iter(), false, options)
            .into_iter()
            .zip(keys)
            .map(|(found, key)| {
                found
                    .map(|value| value.filter(|_| !filter.as_ref().is_some_and(|it| it.hides(key))))
                    .map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
                    .map_err(|error| self.error(&error, "read"))
            })
            .collect()
    }

    fn corrupt_here(&self, error: StoreError) -> StoreError {
        match error {
            StoreError::CorruptLog { detail } => {
                StoreError::Corrupt { shard: self.name.shard, detail }
            }
            other => other,
        }
    }

    pub(super) fn error(&self, error: &rocksdb::Error, operation: &'static str) -> StoreError {
        StoreError::from_rocks(error, operation, self.name.shard)
    }
}

impl Reader for RocksShard {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        // Every command on a collection reads its head, so heads are worth caching even for writes.
        let place = match self.rows.find(key) {
            RowLookup::Value(head) if row::is_collection(&head) => return Ok(Some(head)),
            RowLookup::Placeholder(place) => Some(place),
            _ => None,
        };
        let stored = self.get_with(key, &self.full)?;
        if let Some(place) = place.filter(|_| stored.as_deref().is_some_and(row::is_collection)) {
            place.fill(key, stored.as_deref());
        }
        Ok(stored)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.multi_get_with(keys, &self.full)
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.cursor_with(ReadOptions::default(), bounds)
    }

    fn impatient_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(SKIPPED_AT_ONCE_MAX);
        self.cursor_with(options, bounds)
    }
}

impl ShardEngine for RocksShard {
    fn shard(&self) -> ShardId {
        self.name.shard
    }

    fn get_cached(&self, key: &[u8]) -> Result<Lookup, StoreError> {
        let place = match self.rows.find(key) {
            RowLookup::Value(value) => return Ok(Lookup::Found(value)),
            RowLookup::Absent => return Ok(Lookup::Absent),
            RowLookup::Placeholder(place) => Some(place),
            RowLookup::Nothing => None,
        };
        let Some(value) = without_waiting(|| self.get_with(key, &self.full)).transpose()? else {
            return Ok(Lookup::NotCached);
        };
        if let Some(place) = place {
            place.fill(key, value.as_deref());
        }
        Ok(value.map_or(Lookup::Absent, Lookup::Found))
    }

    fn get_durable(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get_with(key, &self.durable_only)
    }

    fn flush(&self) -> Result<(), StoreError> {
        let _hurry = LOAD.hurry();
        self.flush_slowly()
    }

    fn flush_slowly(&self) -> Result<(), StoreError> {
        // A flush starts a new write-ahead file, which must not happen after a torn record.
        self.log.check()?;
        // Clear the flag first, so that writes made during the flush count toward the next one.
        self.volatile.store(false, Ordering::Release);
        let flushed = flush::flush(&self.database, &self.family, self.log.checks());
        flushed.map_err(|error| {
            self.note_volatile();
            self.corrupt_here(error)
        })
    }

    fn export(&self, into: &Path, on_settled: &mut dyn FnMut()) -> Result<(), StoreError> {
        self.export_to(into, on_settled, &|| Ok(()), (&Checksums::default(), &|| {}))
    }

    fn export_checked(
        &self,
        into: &Path,
        on_settled: &mut dyn FnMut(),
        may_copy: &dyn Fn() -> Result<(), StoreError>,
        on_read: &dyn Fn(),
    ) -> Result<(), StoreError> {
        self.export_to(into, on_settled, may_copy, (&self.checksums, on_read))
    }

    fn capture_export(
        self: Arc<Self>,
        into: &Path,
        has_space: bool,
    ) -> Result<Box<dyn CapturedExport>, StoreError> {
        Ok(Box::new(super::export::RocksExport::capture(self, into, has_space)?))
    }

    fn postpone_deletions(&self) -> Option<Box<dyn Send>> {
        Some(Box::new(super::export::PostponedDeletions::begin(&self.database)?))
    }

    fn verify_files(
        &self,
        on_file: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let was_damaged = self.damage().is_some();
        let family = self.name.to_string();
        let verified = verify_family(&self.database, &family, self.name.shard, on_file);
        match &verified {
            Ok(ControlFlow::Continue(())) if was_damaged => self.damage.clear(self.name),
            Ok(_) => {}
            Err(error) => self.note_damage(error),
        }
        verified
    }

    fn note_damage(&self, error: &StoreError) {
        if let StoreError::Corrupt { detail, .. } = error {
            self.damage.note(self.name, detail, false);
        }
    }

    fn damage(&self) -> Option<String> {
        self.damage.of(self.name)
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + '_> {
        Box::new(RocksSnapshot::new(self))
    }

    fn brief_snapshot(&self, may_wait: bool) -> Box<dyn Reader + Send + '_> {
        Box::new(RocksSnapshot::brief(self, may_wait))
    }

    fn uncached_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.cursor_with(options, bounds)
    }

    fn cached_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.cursor_without_waiting(ReadOptions::default(), bounds)
    }

    fn held_snapshot(
        self: Arc<Self>,
        now: Timestamp,
        tables: &[TableId],
    ) -> Option<Arc<dyn HeldSnapshot>> {
        Some(Arc::new(held::RocksHeldSnapshot::new(self, now, tables)))
    }

    fn usage(&self) -> Usage {
        let property = |name| {
            self.database.property_int_value_cf(&self.family, name).ok().flatten().unwrap_or(0)
        };
        Usage {
            keys_estimate: property("rocksdb.estimate-num-keys"),
            disk_bytes: property("rocksdb.total-sst-files-size"),
            memory_bytes: property("rocksdb.size-all-mem-tables"),
        }
    }

    fn advance_horizon(&self, to: Timestamp) {
        self.obsolete.horizon.advance(to);
    }

    fn expires_between(&self, from: Timestamp, to: Timestamp) -> bool {
        let gone_by = |time| {
            let expired = self.expiries.lock().expired_bytes(time);
            expired.saturating_add(self.old_versions.hidden_bytes(time))
        };
        gone_by(from) < gone_by(to)
    }

    fn reclaimable(&self, now: Timestamp) -> Vec<Bounds> {
        self.ranges_worth_compacting(self.obsolete.held_back(now))
    }

    fn take_sparse_ranges(&self, skipped_min: u64) -> Vec<Bounds> {
        self.skipped.take(skipped_min)
    }

    fn is_trimmed(&self) -> bool {
        self.filter().is_ok_and(|filter| filter.is_none())
    }

    fn trim(&self, may_continue: &dyn Fn() -> bool) -> Result<(), StoreError> {
        self.trim_files(may_continue)
    }

    fn sample_keys(&self) -> Result<Vec<(Vec<u8>, u64)>, StoreError> {
        self.sample_files()
    }

    fn disk_bytes(&self, range: &Bounds) -> Result<u64, StoreError> {
        super::strata::disk_bytes(self, range)
    }

    fn stats(&self, query: &StatsQuery<'_>) -> Result<RangeStats, StoreError> {
        super::stats::stats(self, query)
    }

    fn has_deletions(&self) -> bool {
        self.has_deletions.load(Ordering::Relaxed)
    }

    fn compact(&self, range: &Bounds) {
        self.compact_in_steps(range);
    }
}
