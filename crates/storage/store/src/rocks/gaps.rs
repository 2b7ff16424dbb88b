//! Remembers *gaps*: ranges of a shard in which all rows are deleted or have expired.
//!
//! RocksDB steps over such rows one by one until a compaction drops them. In a table or index that
//! serves as a queue, they all lie before the first live row, so each read would be slower than the
//! last.
//!
//! Writes are numbered, and a put cuts its key out of any gap before it becomes visible.
//! A reader reports the ranges that were empty in its snapshot. Later writes may already have put
//! rows there, so a new gap is at first only watched. It is confirmed by a reader that finds it
//! empty in a snapshot with all writes from before the watch. Readers jump over a confirmed gap
//! unless their snapshot or their time is older than the confirmation.
//!
//! Gaps exist only in memory, and forgetting one is always safe.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use parking_lot::Mutex;

use crate::batch::{Pending, ShardBatch};
use crate::engine::Bounds;

#[cfg(test)]
mod tests;

/// The approximate memory of a gap without its bounds, in bytes.
const OVERHEAD_BYTES: usize = 160;
/// The age from which adjacent gaps are merged. The result counts as confirmed when its newest part
/// was, so merging at once would take a long gap away from the readers that are already running.
const MERGE_AGE: Duration = Duration::from_millis(500);
/// Adjacent gaps of any age are merged if they take more than the shard's limit divided by this.
const CROWDED_DIVISOR: usize = 4;
/// Gaps that no reader has used for this long are evicted first.
const IDLE_AGE: Duration = Duration::from_secs(60);
/// A gap is forgotten if this many puts cut it while no reader uses it, so that a load into a
/// formerly empty range does not keep paying for the cuts.
const UNUSED_CUTS_MAX: u32 = 4_096;

/// The gaps of one shard.
#[derive(Default)]
pub(super) struct Gaps {
    map: Mutex<GapMap>,
    /// All writes up to this number have ended.
    ended: AtomicU64,
}

/// The state of a shard that a reader sees.
#[derive(Debug, Clone, Copy)]
pub(super) struct Viewpoint {
    /// The reader's snapshot includes all writes up to this number, and possibly later ones.
    pub(super) writes: u64,
    /// The time at which the reader evaluates expiry.
    pub(super) now: Timestamp,
}

/// A write in progress, which ends when this guard is dropped.
#[must_use]
pub(super) struct GapWrite<'a>(&'a Gaps);

#[derive(Default)]
struct GapMap {
    /// The gaps by their inclusive lower bound. They are not empty and do not overlap.
    gaps: BTreeMap<Vec<u8>, Gap>,
    bytes: usize,
    bytes_max: usize,
    begun: u64,
    under_way: u32,
}

#[derive(Debug, Clone)]
struct Gap {
    /// The exclusive upper bound.
    upper: Vec<u8>,
    /// No write with a higher number has put a row into the gap.
    since: u64,
    /// The time from which the gap is empty after the write `since`. `None` while it is only watched.
    confirmed_at: Option<Timestamp>,
    used_at: Timestamp,
    /// The number of puts that have narrowed the gap since its last use.
    cuts: u32,
}

impl Gaps {
    /// Starts a write. Must be called before any part of the write is visible in the database.
    pub(super) fn begin(&self, batch: &ShardBatch) -> GapWrite<'_> {
        let mut map = self.map.lock();
        map.begun += 1;
        map.under_way += 1;
        if !map.gaps.is_empty() {
            map.cut_out_puts(batch);
        }
        GapWrite(self)
    }

    /// Returns [`Viewpoint::writes`] for a snapshot that is taken after this call.
    pub(super) fn before_snapshot(&self) -> u64 {
        self.ended.load(Ordering::Acquire)
    }

    /// Whether a reader can jump over any part of a range.
    pub(super) fn any_within(&self, range: &Bounds, viewpoint: Viewpoint) -> bool {
        range.lower < range.upper && self.map.lock().usable(range, viewpoint).next().is_some()
    }

    /// Returns the first part of `unread`, in a direction, that may hold rows.
    pub(super) fn next_span(
        &self,
        unread: &Bounds,
        direction: Direction,
        viewpoint: Viewpoint,
    ) -> Option<Bounds> {
        if unread.lower >= unread.upper {
            return None;
        }
        self.map.lock().first_span(unread, direction, viewpoint)
    }

    /// Records that a reader has found no live row in a range. From now on, the shard's gaps take
    /// at most `bytes_max` bytes.
    pub(super) fn report(&self, empty: &Bounds, viewpoint: Viewpoint, bytes_max: usize) {
        if empty.lower >= empty.upper {
            return;
        }
        let mut map = self.map.lock();
        map.bytes_max = bytes_max;
        let mut parts = map.take_covering(empty, viewpoint.now);
        for (_, gap) in &mut parts {
            if gap.since <= viewpoint.writes && !gap.is_empty_for(viewpoint) {
                // The reader may have seen the deletions of any write that has begun.
                gap.since = map.begun;
                gap.confirmed_at = Some(viewpoint.now);
            }
            gap.note_use(viewpoint.now);
        }
        let bytes: usize = parts.iter().map(|(lower, gap)| gap.bytes(lower)).sum();
        let age = if bytes > bytes_max / CROWDED_DIVISOR { Duration::ZERO } else { MERGE_AGE };
        parts.dedup_by(|(_, next), (_, gap)| gap.absorb(next, age, viewpoint.now));
        for (lower, gap) in parts {
            map.insert(lower, gap);
        }
        map.evict();
    }
}

impl Drop for GapWrite<'_> {
    fn drop(&mut self) {
        let mut map = self.0.map.lock();
        map.under_way -= 1;
        if map.under_way == 0 {
            self.0.ended.store(map.begun, Ordering::Release);
        }
    }
}

impl GapMap {
    /// Removes the keys that a batch puts from the gaps, with one search for each run of other keys.
    fn cut_out_puts(&mut self, batch: &ShardBatch) {
        let puts = batch.rows().filter(|(_, pending)| **pending != Pending::Delete);
        let mut puts = puts.map(|(raw, _)| raw).peekable();
        while let Some(raw) = puts.next() {
            if let Some(start) = self.start_of_gap_around(raw).cloned() {
                self.cut_out(start, raw);
                continue;
            }
            let mut later = self.gaps.range::<[u8], _>((Excluded(raw), Unbounded));
            let Some((start, _)) = later.next() else { return };
            while puts.next_if(|raw| *raw < start.as_slice()).is_some() {}
        }
    }

    /// Removes one key from the gap that begins at `start`.
    fn cut_out(&mut self, start: Vec<u8>, raw: &[u8]) {
        let Some(mut gap) = self.remove(&start).filter(|gap| gap.cuts < UNUSED_CUTS_MAX) else {
            return;
        };
        gap.cuts += 1;
        if start.as_slice() < raw {
            self.insert(start, Gap { upper: raw.to_vec(), ..gap });
        }
        let after = [raw, &[0]].concat();
        if after < gap.upper {
            self.insert(after, gap);
        }
        self.evict();
    }

    /// Returns the gaps that a reader can use in a range that is not empty, by their lower bounds.
    fn usable(
        &mut self,
        range: &Bounds,
        viewpoint: Viewpoint,
    ) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &mut Gap)> + use<'_> {
        let start = self.start_of_gap_around(&range.lower).cloned();
        let overlapping =
            (Included(start.as_ref().unwrap_or(&range.lower)), Excluded(&range.upper));
        let gaps = self.gaps.range_mut::<Vec<u8>, _>(overlapping);
        gaps.filter(move |(_, gap)| gap.is_empty_for(viewpoint))
    }

    /// Returns the first part of a range, in a direction, that lies between the reader's gaps.
    fn first_span(
        &mut self,
        range: &Bounds,
        direction: Direction,
        viewpoint: Viewpoint,
    ) -> Option<Bounds> {
        let mut lower = range.lower.as_slice();
        let mut upper = range.upper.as_slice();
        let gaps = self.usable(range, viewpoint);
        if direction == Direction::Forward {
            for (start, gap) in gaps {
                if start.as_slice() > lower {
                    upper = start.as_slice();
                    break;
                }
                gap.note_use(viewpoint.now);
                lower = gap.upper.as_slice();
            }
        } else {
            for (start, gap) in gaps.rev() {
                if gap.upper.as_slice() < upper {
                    lower = gap.upper.as_slice();
                    break;
                }
                gap.note_use(viewpoint.now);
                upper = start.as_slice();
            }
        }
        (lower < upper).then(|| Bounds { lower: lower.to_vec(), upper: upper.to_vec() })
    }

    /// Removes the gaps within a range. Returns them in order by their lower bounds, with newly
    /// watched gaps for the rest of the range.
    fn take_covering(&mut self, range: &Bounds, now: Timestamp) -> Vec<(Vec<u8>, Gap)> {
        self.split_at(&range.lower);
        self.split_at(&range.upper);
        let since = self.begun;
        let watched = |upper| Gap { upper, since, confirmed_at: None, used_at: now, cuts: 0 };
        let mut parts = Vec::new();
        let mut covered = range.lower.clone();
        let within = range.lower.clone()..range.upper.clone();
        for (lower, gap) in self.gaps.extract_if(within, |_, _| true) {
            self.bytes -= gap.bytes(&lower);
            if covered < lower {
                parts.push((covered.clone(), watched(lower.clone())));
            }
            covered.clone_from(&gap.upper);
            parts.push((lower, gap));
        }
        if covered < range.upper {
            parts.push((covered, watched(range.upper.clone())));
        }
        parts
    }

    /// Frees half of the memory once the limit is exceeded. The gaps whose bounds have the longest
    /// common prefix go first, after the idle ones: consecutive puts leave many such slivers.
    fn evict(&mut self) {
        if self.bytes <= self.bytes_max {
            return;
        }
        let mut gaps: Vec<_> = std::mem::take(&mut self.gaps).into_iter().collect();
        self.bytes = 0;
        let last_use = gaps.iter().map(|(_, gap)| gap.used_at).fold(Timestamp::MIN, Ord::max);
        gaps.sort_by_cached_key(|(lower, gap)| {
            let is_idle = gap.used_at.saturating_add(IDLE_AGE) < last_use;
            (is_idle, lower.iter().zip(&gap.upper).take_while(|(a, b)| a == b).count())
        });
        for (lower, gap) in gaps {
            if self.bytes + gap.bytes(&lower) <= self.bytes_max / 2 {
                self.insert(lower, gap);
            }
        }
    }

    /// Divides the gap around a key, so that its second part starts at the key.
    fn split_at(&mut self, raw: &[u8]) {
        let start = self.start_of_gap_around(raw).filter(|start| start.as_slice() < raw).cloned();
        if let Some(start) = start
            && let Some(gap) = self.remove(&start)
        {
            self.insert(start, Gap { upper: raw.to_vec(), ..gap });
            self.insert(raw.to_vec(), gap);
        }
    }

    fn start_of_gap_around(&self, raw: &[u8]) -> Option<&Vec<u8>> {
        let (start, gap) = self.gaps.range::<[u8], _>((Unbounded, Included(raw))).next_back()?;
        (raw < gap.upper.as_slice()).then_some(start)
    }

    fn insert(&mut self, lower: Vec<u8>, gap: Gap) {
        self.bytes += gap.bytes(&lower);
        self.gaps.insert(lower, gap);
    }

    fn remove(&mut self, lower: &[u8]) -> Option<Gap> {
        let gap = self.gaps.remove(lower)?;
        self.bytes -= gap.bytes(lower);
        Some(gap)
    }
}

impl Gap {
    fn is_empty_for(&self, viewpoint: Viewpoint) -> bool {
        self.since <= viewpoint.writes && self.confirmed_at.is_some_and(|at| at <= viewpoint.now)
    }

    const fn note_use(&mut self, now: Timestamp) {
        self.used_at = now;
        self.cuts = 0;
    }

    /// Extends the gap over the adjacent one, if both are in the same state or were confirmed at
    /// least `age` ago. Returns whether it did.
    fn absorb(&mut self, next: &Self, age: Duration, now: Timestamp) -> bool {
        let is_old = |gap: &Self| gap.confirmed_at.is_some_and(|at| at.saturating_add(age) <= now);
        let is_alike = self.since == next.since && self.confirmed_at == next.confirmed_at;
        let merges = is_alike || (is_old(self) && is_old(next));
        if merges {
            self.upper.clone_from(&next.upper);
            self.since = self.since.max(next.since);
            self.confirmed_at = self.confirmed_at.max(next.confirmed_at);
        }
        merges
    }

    const fn bytes(&self, lower: &[u8]) -> usize {
        OVERHEAD_BYTES + lower.len() + self.upper.len()
    }
}
