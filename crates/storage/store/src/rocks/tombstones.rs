//! Counts the tombstones that cursors skip in each large Redis collection, and in scans.
//!
//! RocksDB drops a tombstone only in a compaction, and nothing makes it flush or compact a range
//! merely because reads of that range have become slow.

use std::collections::BTreeMap;

use breccia_types::table::{MEMBERS_TABLE_ID, RowKind};
use parking_lot::Mutex;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::disable_perf_counters;
use crate::engine::Bounds;
use crate::key;

/// The length of the start of a key that identifies a collection: its database and its id.
const COLLECTION_BYTES: usize = 9;
/// A cursor that skips fewer tombstones is not recorded.
const SKIPPED_MIN: u64 = 128;
/// The number of collections that are recorded. The one with the lowest count is replaced.
const COLLECTIONS_MAX: usize = 64;

type Collection = [u8; COLLECTION_BYTES];

/// The number of skipped tombstones in each collection of a shard, since its last compaction.
#[derive(Debug, Default)]
pub(super) struct SkippedTombstones(Mutex<BTreeMap<Collection, u64>>);

/// Adds the tombstones that this thread skips, until it is dropped.
pub(super) struct SkipCounter<'a> {
    skipped: &'a SkippedTombstones,
    collection: Collection,
    before: u64,
}

/// Counts the keys that this thread's cursors step over, whether they are deleted or not.
#[derive(Default)]
pub(super) struct StepMeter {
    context: PerfContext,
    /// The thread's total when counting was last resumed.
    before: u64,
    steps: u64,
}

impl SkippedTombstones {
    /// Returns a counter for a cursor over `bounds`, if they are within a collection.
    pub(super) fn counter(&self, bounds: &Bounds) -> Option<SkipCounter<'_>> {
        let lower = Some(&bounds.lower).filter(|it| key::table_of(it) == Some(MEMBERS_TABLE_ID))?;
        let collection = *key::key_of_row(lower)?.first_chunk()?;
        let is_within = key::key_of_row(&bounds.upper)?.first() == collection.first();
        is_within.then(|| SkipCounter { skipped: self, collection, before: skipped_by_thread() })
    }

    /// Returns the ranges of the collections in which at least `count` tombstones were skipped, and
    /// resets their counts.
    pub(super) fn take(&self, count: u64) -> Vec<Bounds> {
        let mut counts = self.0.lock();
        let due = counts.extract_if(.., |_, skipped| *skipped >= count);
        due.map(|(it, _)| key::bounds_of_prefix(MEMBERS_TABLE_ID, RowKind::Plain, &it)).collect()
    }
}

impl SkipCounter<'_> {
    /// Enables RocksDB's counters for this thread. Every other read disables them.
    pub(super) fn start(&self) {
        set_perf_stats(PerfStatsLevel::EnableCount);
    }
}

impl Drop for SkipCounter<'_> {
    fn drop(&mut self) {
        let skipped = skipped_by_thread().saturating_sub(self.before);
        disable_perf_counters();
        if skipped < SKIPPED_MIN {
            return;
        }
        let mut counts = self.skipped.0.lock();
        if counts.len() >= COLLECTIONS_MAX
            && !counts.contains_key(&self.collection)
            && let Some((lowest, _)) = counts.iter().min_by_key(|(_, count)| **count)
        {
            let lowest = *lowest;
            counts.remove(&lowest);
        }
        *counts.entry(self.collection).or_default() += skipped;
    }
}

impl StepMeter {
    /// Starts to count. Any other read on this thread stops RocksDB's counters.
    pub(super) fn resume(&mut self) {
        set_perf_stats(PerfStatsLevel::EnableCount);
        self.before = self.total();
    }

    /// Adds the steps since [`StepMeter::resume`], and stops counting.
    pub(super) fn pause(&mut self) {
        self.steps += self.total().saturating_sub(self.before);
        disable_perf_counters();
    }

    /// Adds the cost of a cursor, whose creation has stopped RocksDB's counters, and restarts them.
    pub(super) fn on_new_cursor(&mut self, steps: u64) {
        set_perf_stats(PerfStatsLevel::EnableCount);
        self.steps += steps;
    }

    /// Returns the count, and resets it.
    pub(super) fn take(&mut self) -> u64 {
        std::mem::take(&mut self.steps)
    }

    fn total(&self) -> u64 {
        self.context.metric(PerfMetric::InternalKeySkippedCount)
            + self.context.metric(PerfMetric::InternalDeleteSkippedCount)
    }
}

fn skipped_by_thread() -> u64 {
    PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount)
}
