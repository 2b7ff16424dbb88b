//! Measures how long the log waits for its disk.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The upper bounds of the histogram's buckets, in microseconds. A last bucket has no bound.
const BOUNDS_MICROS: [u64; 12] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    5_000_000,
];

/// A histogram of the durations of the log's synced writes.
#[derive(Debug, Clone, Default)]
pub struct SyncTimes {
    counts: [u64; BOUNDS_MICROS.len() + 1],
    total: Duration,
}

impl SyncTimes {
    /// Returns the upper bound of each bucket, or `None` for the last, and the number of syncs in
    /// that bucket alone.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bounds = BOUNDS_MICROS.map(|micros| Some(Duration::from_micros(micros)));
        bounds.into_iter().chain([None]).zip(self.counts)
    }

    /// Returns the sum of all durations.
    #[must_use]
    pub const fn total(&self) -> Duration {
        self.total
    }

    fn add(&mut self, took: Duration) {
        let bucket = BOUNDS_MICROS.partition_point(|bound| Duration::from_micros(*bound) < took);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += 1;
        }
        self.total += took;
    }
}

/// The log's current disk operation, and the durations of its past syncs.
#[derive(Default)]
pub(super) struct Latency {
    pending_since: Mutex<Option<Instant>>,
    syncs: Mutex<SyncTimes>,
}

impl Latency {
    pub(super) fn measure<T>(&self, is_sync: bool, operation: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        *self.pending_since.lock() = Some(began);
        let result = operation();
        *self.pending_since.lock() = None;
        if is_sync {
            self.syncs.lock().add(began.elapsed());
        }
        result
    }

    pub(super) fn pending_for(&self) -> Duration {
        self.pending_since.lock().map(|since| since.elapsed()).unwrap_or_default()
    }

    pub(super) fn sync_times(&self) -> SyncTimes {
        self.syncs.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_is_counted_in_the_first_bucket_that_includes_it() {
        let mut times = SyncTimes::default();
        [1, 3, 5, 60_000].into_iter().for_each(|millis| times.add(Duration::from_millis(millis)));
        let used = times.buckets().filter(|(_, count)| *count > 0);
        let used: Vec<_> =
            used.map(|(bound, count)| (bound.map(|it| it.as_millis()), count)).collect();
        assert_eq!(used, [(Some(1), 1), (Some(5), 2), (None, 1)]);
        assert_eq!(times.total(), Duration::from_millis(60_009));
    }
}
