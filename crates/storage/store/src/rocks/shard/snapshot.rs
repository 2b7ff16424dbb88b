//! A snapshot of a shard.

use breccia_types::Timestamp;
use bytes::Bytes;
use rocksdb::{Range, ReadOptions, SizeApproximationFlags, SnapshotWithThreadMode};

use super::RocksShard;
use super::scan::GapCursor;
use crate::engine::{Bounds, Cursor, Reader, ShardEngine};
use crate::error::StoreError;
use crate::rocks::Database;
use crate::rocks::page_cache::without_waiting;
use crate::rocks::row_cache::RowLookup;
use crate::rocks::strata::scale;
use crate::segments::Segments;

pub(super) struct RocksSnapshot<'a> {
    pub(super) shard: &'a RocksShard,
    segments: Segments<'a>,
    /// The snapshot includes all writes up to this number.
    pub(super) writes: u64,
    snapshot: SnapshotWithThreadMode<'a, Database>,
    /// The cache of rows agrees with the snapshot for as long as it has this version.
    cache_version: Option<u64>,
    may_wait: bool,
}

impl<'a> RocksSnapshot<'a> {
    pub(super) fn new(shard: &'a RocksShard) -> Self {
        let segments = shard.segments.before_snapshot();
        let writes = shard.gaps.before_snapshot();
        let snapshot = shard.database.snapshot();
        Self { shard, segments, writes, snapshot, cache_version: None, may_wait: true }
    }

    /// See [`ShardEngine::brief_snapshot`].
    pub(super) fn brief(shard: &'a RocksShard, may_wait: bool) -> Self {
        let cache_version = shard.rows.version();
        Self { cache_version, may_wait, ..Self::new(shard) }
    }

    fn find_cached(&self, key: &[u8]) -> RowLookup<'a> {
        let rows = &self.shard.rows;
        let found = self.cache_version.map(|_| rows.find(key));
        found.filter(|_| rows.version() == self.cache_version).unwrap_or(RowLookup::Nothing)
    }

    fn read<T>(&self, read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if self.may_wait {
            return read();
        }
        without_waiting(read).unwrap_or(Err(StoreError::Overtaken { shard: self.shard.shard() }))
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options
    }
}

impl Reader for RocksSnapshot<'_> {
    fn segments(&self) -> Option<Segments<'_>> {
        Some(self.segments)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let place = match self.find_cached(key) {
            RowLookup::Value(value) => return Ok(Some(value)),
            RowLookup::Absent => return Ok(None),
            RowLookup::Placeholder(place) => Some(place),
            RowLookup::Nothing => None,
        };
        let stored = self.read(|| self.shard.get_with(key, &self.options()))?;
        if let Some(place) = place {
            place.fill(key, stored.as_deref());
        }
        Ok(stored)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.read(|| self.shard.multi_get_with(keys, &self.options()))
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        if self.may_wait {
            self.shard.cursor_with(self.options(), bounds)
        } else {
            self.shard.cursor_without_waiting(self.options(), bounds)
        }
    }

    fn scan_cursor(&self, bounds: Bounds, now: Timestamp) -> Box<dyn Cursor + '_> {
        Box::new(GapCursor::new(self, bounds, now))
    }

    fn rows_estimate(&self, bounds: &Bounds) -> u64 {
        if bounds.lower >= bounds.upper {
            return 0;
        }
        let RocksShard { database, family, .. } = self.shard;
        let all = Bounds::all();
        let ranges = [bounds, &all].map(|range| Range::new(&range.lower, &range.upper));
        let everywhere =
            SizeApproximationFlags::INCLUDE_FILES | SizeApproximationFlags::INCLUDE_MEMTABLE;
        let sizes = database.get_approximate_sizes_cf_with_flags(family, everywhere, &ranges);
        let Ok(&[part, whole]) = sizes.as_deref() else { return 0 };
        scale(part, whole.max(part), self.shard.usage().keys_estimate)
    }
}
