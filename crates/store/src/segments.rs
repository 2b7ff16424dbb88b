//! What readers have made of ranges of rows, such as columns, kept in memory until one of the rows is written.
//!
//! Readers cut the keys of a shard into *segments*. The shard's writes are numbered, and each leaves its number
//! in the segments that it touches before the database shows anything of it. A snapshot knows up to which number
//! all writes had ended before it was taken. If a segment's number is no higher, the snapshot has exactly the
//! rows that every other such snapshot has there; only then is anything kept or found.
//!
//! A segment is divided into *blocks*, which have such numbers, too. So what was kept before some writes
//! still holds for the blocks that they have not touched.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use crate::batch::ShardBatch;
use crate::engine::Bounds;
use crate::table::Segment;
use blocks::Blocks;
use budget::Budget;

mod blocks;
mod budget;

pub(crate) use blocks::Starts;

/// What a cut, or something that is kept, takes beside its own bytes, roughly.
const OVERHEAD_BYTES: usize = 256;
/// One part of so many of the memory is for the cuts, and one for their blocks.
const CUTS_DIVISOR: usize = 8;

/// What is kept for all shards of a node, within one bound.
pub(crate) struct SegmentCache {
    /// By the id of a segment, and a name.
    kept: Cache<(u64, Arc<str>), Kept, Weight>,
    ids: AtomicU64,
    for_cuts: Budget,
    for_blocks: Budget,
}

/// The segments of one shard.
pub(crate) struct ShardSegments {
    cache: Arc<SegmentCache>,
    state: Mutex<State>,
}

/// The segments of a shard, as one snapshot of it may use them.
#[derive(Clone, Copy)]
pub struct Segments<'a> {
    shard: &'a ShardSegments,
    /// The snapshot has all writes up to this one.
    ended: u64,
}

#[derive(Default)]
struct State {
    /// By their first raw key; each ends where the next begins. What lies before the first is none.
    cuts: BTreeMap<Vec<u8>, Cut>,
    begun: u64,
    ended: u64,
    under_way: u32,
}

struct Cut {
    blocks: Option<Blocks>,
    version: Version,
    /// Whether it had no more rows than a segment should when it was cut.
    is_sized: bool,
}

/// The rows of a segment between two writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    /// No other range of keys on this node ever has it.
    id: u64,
    written: u64,
}

/// What lies ahead of a reader.
#[derive(Default)]
pub(crate) struct Ahead {
    /// The next cut, or the end of what is read.
    pub(crate) upper: Vec<u8>,
    pub(crate) is_sized: bool,
    /// If that is a whole segment, and the snapshot has its last write.
    pub(crate) version: Option<Version>,
    /// If that is a whole segment.
    pub(crate) id: Option<u64>,
    /// If that is a whole segment with blocks.
    pub(crate) starts: Option<Starts>,
}

/// Something that was made of the rows of a segment.
#[derive(Clone)]
pub(crate) struct Kept {
    pub(crate) segment: Segment,
    pub(crate) value: Arc<dyn Any + Send + Sync>,
    pub(crate) bytes: usize,
}

/// A write that is under way, until this is dropped.
#[must_use]
pub(crate) struct Write<'a>(&'a ShardSegments);

#[derive(Clone)]
struct Weight;

impl SegmentCache {
    /// For so many bytes at most.
    #[expect(clippy::expect_used, reason = "options that have a capacity are complete")]
    pub(crate) fn new(bytes: usize) -> Self {
        let room = bytes / CUTS_DIVISOR;
        let options =
            OptionsBuilder::new().shards(1).weight_capacity((bytes - 2 * room) as u64).build();
        let (hasher, lifecycle) = (DefaultHashBuilder::default(), DefaultLifecycle::default());
        let kept = Cache::with_options(options.expect("a capacity"), Weight, hasher, lifecycle);
        let (for_cuts, for_blocks) = (Budget::new(room), Budget::new(room));
        Self { kept, ids: AtomicU64::default(), for_cuts, for_blocks }
    }

    /// What is kept, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.weight()
    }

    fn new_cut(&self, written: u64) -> Cut {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        Cut { version: Version { id, written }, is_sized: false, blocks: None }
    }

    fn take_room(&self, key: &[u8]) -> bool {
        self.for_cuts.take(key.len() + OVERHEAD_BYTES)
    }

    fn give_room(&self, key: &[u8]) {
        self.for_cuts.give(key.len() + OVERHEAD_BYTES);
    }
}

impl ShardSegments {
    pub(crate) fn new(cache: &Arc<SegmentCache>) -> Self {
        Self { cache: Arc::clone(cache), state: Mutex::default() }
    }

    /// Begins a write: before the database may show anything of it.
    pub(crate) fn begin(&self, batch: &ShardBatch) -> Write<'_> {
        let mut state = self.state.lock();
        state.begun += 1;
        state.under_way += 1;
        if !state.cuts.is_empty() {
            let number = state.begun;
            for (key, _) in batch.rows() {
                let Some(cut) = state.around(key) else { continue };
                cut.version.written = number;
                cut.blocks.iter_mut().for_each(|blocks| blocks.on_written(key, number));
            }
            batch.deleted_ranges().iter().for_each(|range| state.join(range, &self.cache));
        }
        Write(self)
    }

    /// For a snapshot that is taken afterwards.
    pub(crate) fn before_snapshot(&self) -> Segments<'_> {
        Segments { shard: self, ended: self.state.lock().ended }
    }
}

impl Drop for ShardSegments {
    fn drop(&mut self) {
        self.state.get_mut().cuts.keys().for_each(|key| self.cache.give_room(key));
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.under_way -= 1;
        if state.under_way == 0 {
            state.ended = state.begun;
        }
    }
}

impl State {
    fn around(&mut self, key: &[u8]) -> Option<&mut Cut> {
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
            *whole = cache.new_cut(written);
        }
        self.cuts.insert(key.to_vec(), cache.new_cut(written));
    }

    /// Makes one segment of all that have keys of a range, as if the last write had touched it.
    fn join(&mut self, range: &Bounds, cache: &SegmentCache) {
        if range.lower >= range.upper {
            return;
        }
        let within = range.lower.clone()..range.upper.clone();
        self.cuts.extract_if(within, |_, _| true).for_each(|(key, _)| cache.give_room(&key));
        let begun = self.begun;
        self.around(&range.lower).into_iter().for_each(|cut| *cut = cache.new_cut(begun));
    }
}

impl Segments<'_> {
    /// The first part of a range that no cut divides.
    pub(crate) fn ahead(self, range: &Bounds) -> Ahead {
        let state = self.shard.state.lock();
        let mut later = state.cuts.range::<[u8], _>((Excluded(range.lower.as_slice()), Unbounded));
        let next = later.next().map(|(key, _)| key).filter(|key| **key <= range.upper);
        let own = state.cuts.get(&range.lower).filter(|_| next.is_some());
        Ahead {
            upper: next.unwrap_or(&range.upper).clone(),
            is_sized: own.is_some_and(|own| own.is_sized),
            version: own.map(|own| own.version).filter(|version| version.written <= self.ended),
            id: own.map(|own| own.version.id),
            starts: own.and_then(|own| own.blocks.as_ref()).map(|it| Arc::clone(&it.starts)),
        }
    }

    /// Makes a segment of a range, unless there is no room for that, or somebody has cut it meanwhile.
    pub(crate) fn cut(self, range: &Bounds, is_sized: bool) {
        let mut state = self.shard.state.lock();
        state.cut(&range.lower, &self.shard.cache);
        state.cut(&range.upper, &self.shard.cache);
        state.cuts.get_mut(&range.lower).into_iter().for_each(|cut| cut.is_sized = is_sized);
    }

    /// Divides a range into blocks, if it is a segment without any, and there is room.
    pub(crate) fn divide(self, range: &Bounds, starts: &Starts) {
        let mut state = self.shard.state.lock();
        let mut cuts =
            state.cuts.range_mut::<[u8], _>((Included(range.lower.as_slice()), Unbounded));
        if let Some(((lower, cut), (upper, _))) = cuts.next().zip(cuts.next())
            && (lower, upper) == (&range.lower, &range.upper)
            && cut.blocks.is_none()
        {
            cut.blocks = Blocks::new(starts, cut.version.written, &self.shard.cache.for_blocks);
        }
    }

    /// What is kept of a segment under each name, and of each block whether it was written to after
    /// the oldest of that, or after the snapshot.
    pub(crate) fn written_since(
        self,
        lower: &[u8],
        id: u64,
        names: &[Arc<str>],
    ) -> Option<(Vec<Kept>, Vec<bool>)> {
        let kept = names.iter().map(|name| self.shard.cache.kept.get(&(id, Arc::clone(name))));
        let kept: Vec<_> = kept.collect::<Option<_>>()?;
        let versions = kept.iter().filter_map(|kept| kept.segment.version);
        let since = versions.map(|version| version.written).fold(self.ended, u64::min);
        let state = self.shard.state.lock();
        let blocks = state.cuts.get(lower).filter(|cut| cut.version.id == id)?.blocks.as_ref()?;
        Some((kept, blocks.written.iter().map(|written| *written > since).collect()))
    }

    /// Forgets how a range was cut.
    pub(crate) fn join(self, range: &Bounds) {
        self.shard.state.lock().join(range, &self.shard.cache);
    }

    pub(crate) fn find(self, version: Version, name: &Arc<str>) -> Option<Kept> {
        let kept = self.shard.cache.kept.get(&(version.id, Arc::clone(name)));
        kept.filter(|kept| kept.segment.version == Some(version))
    }

    pub(crate) fn keep(self, name: &Arc<str>, kept: Kept) {
        if let Some(version) = kept.segment.version {
            self.shard.cache.kept.insert((version.id, Arc::clone(name)), kept);
        }
    }
}

impl Weighter<(u64, Arc<str>), Kept> for Weight {
    fn weight(&self, (_, name): &(u64, Arc<str>), kept: &Kept) -> u64 {
        let Segment { last_key, blocks, .. } = &kept.segment;
        (kept.bytes + last_key.len() + size_of_val(&**blocks) + name.len() + OVERHEAD_BYTES) as u64
    }
}
