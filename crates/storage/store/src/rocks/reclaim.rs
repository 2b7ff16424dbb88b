//! Tracks expired bytes and deleted ranges in a shard, so that compactions are requested only when
//! and where they are worthwhile.

use std::collections::BTreeMap;

use breccia_types::Timestamp;

use crate::engine::Bounds;

/// The width of an expiry bucket, in microseconds: one minute.
const BUCKET_MICROS: i64 = 60_000_000;
/// The maximum number of buckets. At this limit, rows are counted in a later existing bucket.
const BUCKETS_MAX: usize = 4_096;

/// Bytes that were written with an expiry, by when they expire. In memory only.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    bytes_by_bucket: BTreeMap<i64, u64>,
}

impl Expiries {
    pub(super) fn note(&mut self, expires_at: Timestamp, bytes: u64) {
        let bucket = expires_at.as_micros().div_euclid(BUCKET_MICROS);
        let later = self.bytes_by_bucket.range(bucket..).next().map(|(later, _)| *later);
        let last = self.bytes_by_bucket.last_key_value().map(|(last, _)| *last);
        let bucket = match later.or(last) {
            Some(nearest) if self.bytes_by_bucket.len() >= BUCKETS_MAX => nearest,
            _ => bucket,
        };
        *self.bytes_by_bucket.entry(bucket).or_default() += bytes;
    }

    /// Adds the counts of `other`.
    pub(super) fn absorb(&mut self, other: Self) {
        for (bucket, bytes) in other.bytes_by_bucket {
            self.note(Timestamp::from_micros(bucket.saturating_mul(BUCKET_MICROS)), bytes);
        }
    }

    /// Bytes whose whole bucket has expired.
    pub(super) fn expired_bytes(&self, now: Timestamp) -> u64 {
        let bucket = now.as_micros().div_euclid(BUCKET_MICROS);
        self.bytes_by_bucket.range(..bucket).map(|(_, bytes)| bytes).sum()
    }

    /// Keeps only the buckets that have expired.
    pub(super) fn only_expired(mut self, now: Timestamp) -> Self {
        self.bytes_by_bucket.split_off(&now.as_micros().div_euclid(BUCKET_MICROS));
        self
    }

    /// Forgets what has expired, because a compaction is about to drop it.
    pub(super) fn forget_expired(&mut self, now: Timestamp) {
        let bucket = now.as_micros().div_euclid(BUCKET_MICROS);
        self.bytes_by_bucket = self.bytes_by_bucket.split_off(&bucket);
    }
}

/// The maximum number of ranges. Beyond it, neighboring ranges are merged across their gap.
const RANGES_MAX: usize = 64;

/// The ranges that were deleted since they were last compacted, as a map from lower to upper bound.
/// The ranges neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges {
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl DeletedRanges {
    pub(super) fn note(&mut self, range: &Bounds) {
        let Bounds { mut lower, mut upper } = range.clone();
        let last = |ends: &BTreeMap<Vec<u8>, Vec<u8>>, upto: &Vec<u8>| {
            ends.range(..=upto.clone()).next_back().map(|(start, end)| (start.clone(), end.clone()))
        };
        while let Some((start, end)) = last(&self.ends, &upper)
            && end >= lower
        {
            self.ends.remove(&start);
            lower = lower.min(start);
            upper = upper.max(end);
        }
        self.ends.insert(lower, upper);
        if self.ends.len() > RANGES_MAX
            && let Some((_, end)) = self.ends.pop_last()
            && let Some(mut before) = self.ends.last_entry()
        {
            before.insert(end);
        }
    }

    pub(super) fn all(&self) -> Vec<Bounds> {
        let ends = self.ends.iter();
        ends.map(|(lower, upper)| Bounds { lower: lower.clone(), upper: upper.clone() }).collect()
    }

    /// Forgets what lies within a range.
    pub(super) fn forget(&mut self, range: &Bounds) {
        self.ends.retain(|lower, upper| *lower < range.lower || *upper > range.upper);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(lower: u8, upper: u8) -> Bounds {
        Bounds { lower: vec![lower], upper: vec![upper] }
    }

    #[test]
    fn ranges_that_touch_become_one_and_are_forgotten_with_what_was_compacted() {
        let mut deleted = DeletedRanges::default();
        for (lower, upper) in [(10, 20), (40, 50), (60, 70), (20, 30), (45, 65), (5, 6)] {
            deleted.note(&range(lower, upper));
        }
        assert_eq!(deleted.all(), [range(5, 6), range(10, 30), range(40, 70)]);
        deleted.forget(&range(10, 60));
        assert_eq!(deleted.all(), [range(5, 6), range(40, 70)]);
        deleted.forget(&Bounds::all());
        assert_eq!(deleted.all(), []);
    }

    #[test]
    fn too_many_ranges_are_joined_and_none_is_lost() {
        let mut deleted = DeletedRanges::default();
        for lower in 0..100 {
            deleted.note(&range(2 * lower, 2 * lower + 1));
        }
        let ranges = deleted.all();
        assert_eq!(ranges.len(), RANGES_MAX);
        assert_eq!(ranges.last().map(|last| last.upper.clone()), Some(vec![199]));
    }

    #[test]
    fn the_buckets_are_bounded_and_no_byte_is_lost() {
        let mut expiries = Expiries::default();
        let last = 2 * i64::try_from(BUCKETS_MAX).expect("small");
        for minute in (0..=last).rev() {
            expiries.note(Timestamp::from_micros(minute * BUCKET_MICROS), 1);
        }
        assert_eq!(expiries.bytes_by_bucket.len(), BUCKETS_MAX);
        let late = Timestamp::from_micros((last + 1) * BUCKET_MICROS);
        assert_eq!(expiries.expired_bytes(late), u64::try_from(last + 1).expect("positive"));
    }

    #[test]
    fn bytes_count_as_expired_once_their_minute_is_over() {
        let minute = |n: i64| Timestamp::from_micros(n * BUCKET_MICROS);
        let mut expiries = Expiries::default();
        expiries.note(minute(1), 10);
        expiries.note(minute(2), 5);
        assert_eq!(expiries.expired_bytes(minute(1)), 0);
        assert_eq!(expiries.expired_bytes(minute(2)), 10);
        let copy = Expiries { bytes_by_bucket: expiries.bytes_by_bucket.clone() };
        assert_eq!(copy.only_expired(minute(2)).expired_bytes(minute(9)), 10);
        expiries.forget_expired(minute(2));
        assert_eq!(expiries.expired_bytes(minute(9)), 5);
    }
}
