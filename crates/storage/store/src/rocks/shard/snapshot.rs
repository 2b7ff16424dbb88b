//! A snapshot of a shard.

use breccia_types::Timestamp;
use bytes::Bytes;
use rocksdb::{Range, ReadOptions, SizeApproximationFlags, SnapshotWithThreadMode};

use super::RocksShard;
use super::scan::GapCursor;
use crate::engine::{Bounds, Cursor, Reader, ShardEngine};
use crate::error::StoreError;
use crate::rocks::Database;
use crate::rocks::strata::scale;
use crate::segments::Segments;

pub(super) struct RocksSnapshot<'a> {
    pub(super) shard: &'a RocksShard,
    segments: Segments<'a>,
    /// The snapshot includes all writes up to this number.
    pub(super) writes: u64,
    snapshot: SnapshotWithThreadMode<'a, Database>,
}

impl<'a> RocksSnapshot<'a> {
    pub(super) fn new(shard: &'a RocksShard) -> Self {
        let segments = shard.segments.before_snapshot();
        let writes = shard.gaps.before_snapshot();
        Self { shard, segments, writes, snapshot: shard.database.snapshot() }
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
        self.shard.get_with(key, &self.options())
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.shard.multi_get_with(keys, &self.options())
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.shard.cursor_with(self.options(), bounds)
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
