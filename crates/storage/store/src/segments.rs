//! Caches data derived from ranges of rows, such as columns, until one of the rows is written.
//!
//! Readers divide the keys of a shard into *segments*. The shard's writes are numbered, and each
//! write records its number in the segments that it touches before it becomes visible in the
//! database. A snapshot knows the number up to which all writes had finished when it was taken. If
//! a segment's number is no higher, the snapshot has exactly the same rows in that segment as every
//! other such snapshot. Only then does the snapshot use the cache for that segment.
//!
//! A segment is divided into *blocks*, which also record write numbers. Data that was cached before
//! some writes is therefore still valid for the blocks that those writes did not touch.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::batch::ShardBatch;
use crate::engine::Bounds;
use blocks::Blocks;
use budget::Budget;
use values::Values;

mod blocks;
mod budget;
mod values;

pub(crate) use blocks::BlockStarts;
pub use values::Storable;
pub(crate) use values::{CachedValue, Codec, Purge};

/// The approximate fixed overhead of a segment boundary, in bytes.
const OVERHEAD_BYTES: usize = 256;
/// The shares of the cache's memory, in sixteenths.
const CUTS_SHARE: usize = 2;
const BLOCKS_SHARE: usize = 4;
const FILE_ENTRIES_SHARE: usize = 3;
const VALUES_SHARE: usize = 16 - CUTS_SHARE - BLOCKS_SHARE - FILE_ENTRIES_SHARE;
/// The number of blocks in a full segment.
pub(crate) const BLOCKS: u64 = 128;
/// The number of blocks once half of their memory is in use. Larger blocks let the other half cover
/// many more rows.
const FEW_BLOCKS: u64 = 16;

/// The segments and cached values of all shards of a node, within one size limit.
pub(crate) struct SegmentCache {
    pub(crate) values: Values,
    ids: AtomicU64,
    for_cuts: Budget,
    for_blocks: Budget,
}

/// The segments of one shard.
pub(crate) struct ShardSegments {
    cache: Arc<SegmentCache>,
    state: Mutex<SegmentMap>,
}

/// The segments of a shard, as seen by one snapshot.
#[derive(Clone, Copy)]
pub struct Segments<'a> {
    shard: &'a ShardSegments,
    /// The snapshot includes all writes up to this number.
    ended: u64,
}

#[derive(Default)]
struct SegmentMap {
    /// The segments by first raw key. Each ends where the next begins. Keys before the first
    /// boundary are in no segment.
    cuts: BTreeMap<Vec<u8>, SegmentBoundary>,
    begun: u64,
    ended: u64,
    under_way: u32,
}

struct SegmentBoundary {
    blocks: Option<Blocks>,
    version: SegmentVersion,
    /// The number of the segment's last write before the previous purge.
    written_at_purge: u64,
    /// Whether the segment was within its target size when it was created.
    is_sized: bool,
    /// How often all rows of the segment have been read.
    reads: u8,
}

/// Identifies the contents of a segment between two writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentVersion {
    /// The segment's id, which is never used for another key range on this node.
    id: u64,
    written: u64,
}

/// The next segment, or partial segment, that a reader will reach.
#[derive(Default)]
pub(crate) struct NextSegment {
    /// The next boundary, or the end of the range that is being read.
    pub(crate) upper: Vec<u8>,
    pub(crate) is_sized: bool,
    /// How often all rows have been read, if this is a whole segment.
    pub(crate) reads: u8,
    /// The version, if this is a whole segment and the snapshot includes its last write.
    pub(crate) version: Option<SegmentVersion>,
    /// The id, if this is a whole segment.
    pub(crate) id: Option<u64>,
    /// The block boundaries, if this is a whole segment with blocks.
    pub(crate) starts: Option<BlockStarts>,
}

/// A write in progress, which ends when this guard is dropped.
#[must_use]
pub(crate) struct SegmentWrite<'a>(&'a ShardSegments);

impl SegmentCache {
    /// Creates a cache with a capacity of `bytes`.
    pub(crate) fn new(bytes: usize) -> Self {
        let share = |sixteenths| bytes / 16 * sixteenths;
        Self {
            values: Values::new(share(VALUES_SHARE), share(FILE_ENTRIES_SHARE)),
            ids: AtomicU64::default(),
            for_cuts: Budget::new(share(CUTS_SHARE)),
            for_blocks: Budget::new(share(BLOCKS_SHARE)),
        }
    }

    fn new_cut(&self, written: u64) -> SegmentBoundary {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let version = SegmentVersion { id, written };
        SegmentBoundary {
            version,
            written_at_purge: written,
            is_sized: false,
            reads: 0,
            blocks: None,
        }
    }

    fn take_room(&self, key: &[u8]) -> bool {
        self.for_cuts.take(key.len() + OVERHEAD_BYTES)
    }

    fn remove_cut(&self, key: &[u8], cut: &SegmentBoundary) {
        self.for_cuts.give(key.len() + OVERHEAD_BYTES);
        self.values.forget(cut.version.id);
    }

    fn replace_cut(&self, cut: &mut SegmentBoundary, written: u64) {
        self.values.forget(cut.version.id);
        *cut = self.new_cut(written);
    }
}

impl ShardSegments {
    pub(crate) fn new(cache: &Arc<SegmentCache>) -> Self {
        Self { cache: Arc::clone(cache), state: Mutex::default() }
    }

    /// Starts a write. Must be called before any part of the write is visible in the database.
    pub(crate) fn begin(&self, batch: &ShardBatch) -> SegmentWrite<'_> {
        let mut state = self.state.lock();
        state.begun += 1;
        state.under_way += 1;
        if !state.cuts.is_empty() {
            state.mark_rows(batch);
            batch.deleted_ranges().iter().for_each(|range| state.join(range, &self.cache));
        }
        SegmentWrite(self)
    }

    /// Makes a purge remove the values that were already outdated at the previous one. Until then,
    /// a reader can still use the blocks that were not written.
    pub(crate) fn add_to(&self, purge: &mut Purge) {
        for cut in self.state.lock().cuts.values_mut() {
            purge.written.insert(cut.version.id, cut.written_at_purge);
            cut.written_at_purge = cut.version.written;
        }
    }

    /// Returns the view for a snapshot that is taken after this call.
    pub(crate) fn before_snapshot(&self) -> Segments<'_> {
        Segments { shard: self, ended: self.state.lock().ended }
    }
}

impl Drop for ShardSegments {
    fn drop(&mut self) {
        self.state.get_mut().cuts.iter().for_each(|(key, cut)| self.cache.remove_cut(key, cut));
    }
}

impl Drop for SegmentWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.under_way -= 1;
        if state.under_way == 0 {
            state.ended = state.begun;
        }
    }
}

impl SegmentMap {
    /// Records the last write in the segments of its rows. In descending order, a segment's first
    /// key shows which further rows it has, so each segment is searched for once.
    fn mark_rows(&mut self, batch: &ShardBatch) {
        let number = self.begun;
        let mut keys = batch.rows().rev().map(|(key, _)| key).peekable();
        while let Some(&last) = keys.peek() {
            let mut before = self.cuts.range_mut::<[u8], _>((Unbounded, Included(last)));
            let Some((first, cut)) = before.next_back() else { return };
            cut.version.written = number;
            while let Some(key) = keys.next_if(|key| *key >= first.as_slice()) {
                cut.blocks.iter_mut().for_each(|blocks| blocks.on_written(key, number));
            }
        }
    }

    fn around(&mut self, key: &[u8]) -> Option<&mut SegmentBoundary> {
        let mut before = self.cuts.range_mut::<[u8], _>((Unbounded, Included(key)));
        before.next_back().map(|(_, cut)| cut)
    }

    fn cut(&mut self, key: &[u8], cache: &SegmentCache) {
        if self.cuts.contains_key(key) || !cache.take_room(key) {
            return;
        }
        let mut written = self.begun;
        if let Some(whole) = self.around(key) {
            written = whole.version.written;
            cache.replace_cut(whole, written);
        }
        self.cuts.insert(key.to_vec(), cache.new_cut(written));
    }

    /// Merges all segments that overlap a range into one, as if the last write had touched it.
    fn join(&mut self, range: &Bounds, cache: &SegmentCache) {
        if range.lower >= range.upper {
            return;
        }
        let within = range.lower.clone()..range.upper.clone();
        self.cuts
            .extract_if(within, |_, _| true)
            .for_each(|(key, cut)| cache.remove_cut(&key, &cut));
        let begun = self.begun;
        self.around(&range.lower).into_iter().for_each(|cut| cache.replace_cut(cut, begun));
    }
}

impl Segments<'_> {
    /// Returns the first part of a range that no boundary divides.
    pub(crate) fn ahead(self, range: &Bounds) -> NextSegment {
        let state = self.shard.state.lock();
        let mut later = state.cuts.range::<[u8], _>((Excluded(range.lower.as_slice()), Unbounded));
        let next = later.next().map(|(key, _)| key).filter(|key| **key <= range.upper);
        let own = state.cuts.get(&range.lower).filter(|_| next.is_some());
        NextSegment {
            upper: next.unwrap_or(&range.upper).clone(),
            is_sized: own.is_some_and(|own| own.is_sized),
            reads: own.map_or(0, |own| own.reads),
            version: own.map(|own| own.version).filter(|version| version.written <= self.ended),
            id: own.map(|own| own.version.id),
            starts: own.and_then(|own| own.blocks.as_ref()).map(|it| Arc::clone(&it.starts)),
        }
    }

    /// Makes a range a segment, unless there is no memory for its boundaries or another reader has
    /// divided it in the meantime.
    pub(crate) fn cut(self, range: &Bounds, is_sized: bool) {
        let mut state = self.shard.state.lock();
        state.cut(&range.lower, &self.shard.cache);
        state.cut(&range.upper, &self.shard.cache);
        state.cuts.get_mut(&range.lower).into_iter().for_each(|cut| cut.is_sized = is_sized);
    }

    /// Records that all rows of the segment that starts at this key have been read.
    pub(crate) fn count_read(self, lower: &[u8]) {
        let mut state = self.shard.state.lock();
        state
            .cuts
            .get_mut(lower)
            .into_iter()
            .for_each(|cut| cut.reads = cut.reads.saturating_add(1));
    }

    /// Divides a range into blocks, if it is a segment without blocks and there is enough memory.
    pub(crate) fn divide(self, range: &Bounds, starts: &BlockStarts) {
        let mut state = self.shard.state.lock();
        let mut cuts =
            state.cuts.range_mut::<[u8], _>((Included(range.lower.as_slice()), Unbounded));
        if let Some(((lower, cut), (upper, _))) = cuts.next().zip(cuts.next())
            && (lower, upper) == (&range.lower, &range.upper)
            && cut.blocks.is_none()
        {
            cut.blocks =
                Blocks::new(range, starts, cut.version.written, &self.shard.cache.for_blocks);
        }
    }

    /// Returns a segment's cached value for each name, and for each block whether it was written
    /// after the oldest of those values or after the snapshot.
    pub(crate) fn written_since(
        self,
        lower: &[u8],
        id: u64,
        names: &[Arc<str>],
    ) -> Option<(Vec<CachedValue>, Vec<bool>)> {
        let kept = names.iter().map(|name| self.shard.cache.values.get(id, name));
        let kept: Vec<_> = kept.collect::<Option<_>>()?;
        let versions = kept.iter().filter_map(|kept| kept.segment.version);
        let since = versions.map(|version| version.written).fold(self.ended, u64::min);
        let state = self.shard.state.lock();
        let blocks = state.cuts.get(lower).filter(|cut| cut.version.id == id)?.blocks.as_ref()?;
        Some((kept, blocks.written_since(since)))
    }

    /// Removes the boundaries within a range.
    pub(crate) fn join(self, range: &Bounds) {
        self.shard.state.lock().join(range, &self.shard.cache);
    }

    pub(crate) fn find(self, version: SegmentVersion, name: &Arc<str>) -> Option<CachedValue> {
        let kept = self.shard.cache.values.get(version.id, name);
        kept.filter(|kept| kept.segment.version == Some(version))
    }

    pub(crate) fn contains(self, version: SegmentVersion, name: &Arc<str>) -> bool {
        self.shard.cache.values.contains(version, name)
    }

    /// Returns the number of blocks into which a new segment should be divided.
    pub(crate) fn blocks_wanted(self) -> u64 {
        if self.shard.cache.for_blocks.is_half_used() { FEW_BLOCKS } else { BLOCKS }
    }

    pub(crate) fn keep(self, name: &Arc<str>, kept: CachedValue) {
        if let Some(version) = kept.segment.version {
            self.shard.cache.values.insert(version.id, name, kept);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_marks_exactly_the_segments_of_its_rows() {
        let shard = ShardSegments::new(&Arc::new(SegmentCache::new(1 << 20)));
        for first in [10, 20, 30, 40] {
            shard.state.lock().cut(&[first], &shard.cache);
        }
        let mut batch = ShardBatch::default();
        for key in [5, 29, 30, 31] {
            batch.delete(vec![key]);
        }
        drop(shard.begin(&batch));
        let state = shard.state.lock();
        let written: Vec<u64> = state.cuts.values().map(|cut| cut.version.written).collect();
        assert_eq!(written, [0, 1, 1, 0]);
    }
}
