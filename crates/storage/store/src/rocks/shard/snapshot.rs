//! A snapshot of a shard, and its reads of index entries.

use std::ops::ControlFlow;

use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use bytes::Bytes;
use rocksdb::{Range, ReadOptions, SizeApproximationFlags, SnapshotWithThreadMode};

use super::RocksShard;
use crate::engine::{Bounds, Cursor, Reader, ShardEngine};
use crate::entries;
use crate::error::StoreError;
use crate::rocks::Database;
use crate::rocks::gaps::Viewpoint;
use crate::rocks::strata::scale;
use crate::rocks::tombstones::StepMeter;
use crate::segments::Segments;

/// The number of RocksDB's steps between two live entries from which that range is reported as a gap.
const GAP_STEPS_MIN: u64 = 64;
/// The number of steps that a new cursor counts as, so that the holes between gaps are closed too.
const STEPS_PER_CURSOR: u64 = 16;

pub(super) struct RocksSnapshot<'a> {
    shard: &'a RocksShard,
    segments: Segments<'a>,
    /// The snapshot includes all writes to index entries up to this number.
    entry_writes: u64,
    snapshot: SnapshotWithThreadMode<'a, Database>,
}

impl<'a> RocksSnapshot<'a> {
    pub(super) fn new(shard: &'a RocksShard) -> Self {
        let segments = shard.segments.before_snapshot();
        let entry_writes = shard.gaps.before_snapshot();
        Self { shard, segments, entry_writes, snapshot: shard.database.snapshot() }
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

    fn visit_entries(
        &self,
        bounds: &Bounds,
        direction: Direction,
        now: Timestamp,
        on_entry: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let RocksShard { gaps, tuning, .. } = self.shard;
        let viewpoint = Viewpoint { writes: self.entry_writes, now };
        let report = |empty: &Bounds| {
            // Writes to other tables do not cut gaps.
            if entries::contain(empty) {
                gaps.report(empty, viewpoint, tuning.gap_bytes_max());
            }
        };
        let mut meter = StepMeter::default();
        let mut unread = bounds.clone();
        let mut beyond_last_entry = bounds.clone();
        // Only its bounds stop a cursor among tombstones, so each span needs its own.
        while let Some(span) = gaps.next_span(&mut unread, direction, viewpoint) {
            let mut cursor = self.cursor(span);
            meter.add(STEPS_PER_CURSOR);
            meter.resume();
            let flow = entries::visit(cursor.as_mut(), direction, now, &mut |raw| {
                meter.pause();
                if meter.take() >= GAP_STEPS_MIN {
                    let mut empty = beyond_last_entry.clone();
                    keep_beyond(&mut empty, raw, opposite(direction));
                    report(&empty);
                }
                keep_beyond(&mut beyond_last_entry, raw, direction);
                let flow = on_entry(raw);
                meter.resume();
                flow
            });
            meter.pause();
            if flow?.is_break() {
                return Ok(());
            }
        }
        if meter.take() >= GAP_STEPS_MIN {
            report(&beyond_last_entry);
        }
        Ok(())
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

/// Narrows a range to the keys that follow `raw` in a direction.
fn keep_beyond(range: &mut Bounds, raw: &[u8], direction: Direction) {
    match direction {
        Direction::Forward => {
            raw.clone_into(&mut range.lower);
            range.lower.push(0);
        }
        Direction::Reverse => raw.clone_into(&mut range.upper),
    }
}

const fn opposite(direction: Direction) -> Direction {
    match direction {
        Direction::Forward => Direction::Reverse,
        Direction::Reverse => Direction::Forward,
    }
}
