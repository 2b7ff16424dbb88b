//! The progress of a reduction, counted across all tasks that work on it.

use std::sync::atomic::{AtomicU64, Ordering};

/// The progress of a running reduction. The final result reports its coverage separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The number of shards completed.
    pub shards: u64,
    /// The number of rows read.
    pub rows: u64,
    /// The total size of the keys and values read.
    pub bytes: u64,
}

impl Progress {
    /// Returns the progress made since `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self {
            shards: self.shards.saturating_sub(earlier.shards),
            rows: self.rows.saturating_sub(earlier.rows),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

/// Counts the progress of a reduction. Work that has to be repeated is subtracted again.
#[derive(Debug, Default)]
pub struct Meter {
    shards: AtomicU64,
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Meter {
    /// Adds completed work.
    pub fn add(&self, done: Progress) {
        self.shards.fetch_add(done.shards, Ordering::Relaxed);
        self.rows.fetch_add(done.rows, Ordering::Relaxed);
        self.bytes.fetch_add(done.bytes, Ordering::Relaxed);
    }

    /// Subtracts work that was added earlier but has to be repeated.
    pub fn take_back(&self, done: Progress) {
        self.shards.fetch_sub(done.shards, Ordering::Relaxed);
        self.rows.fetch_sub(done.rows, Ordering::Relaxed);
        self.bytes.fetch_sub(done.bytes, Ordering::Relaxed);
    }

    /// Returns the progress so far.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Progress { shards: of(&self.shards), rows: of(&self.rows), bytes: of(&self.bytes) }
    }
}
