//! A node's counters for its services.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counters for the shards that a node has led since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Metrics {
    /// The number of times that write functions have run.
    pub functions: u64,
    /// The total run time of groups of write functions, in microseconds.
    pub function_micros: u64,
    /// The number of groups of calls that were committed.
    pub commits: u64,
    /// The number of groups that were run again because of a conflicting write.
    pub overtaken: u64,
    /// The number of scheduled calls that have finished.
    pub later: u64,
    /// The number of failed attempts of scheduled calls. Each failure leads to a retry.
    pub later_failed: u64,
}

/// The live counters behind [`Metrics`].
#[derive(Default)]
pub(crate) struct Counters {
    functions: AtomicU64,
    function_micros: AtomicU64,
    commits: AtomicU64,
    overtaken: AtomicU64,
    later: AtomicU64,
    later_failed: AtomicU64,
}

impl Counters {
    pub(crate) fn read(&self) -> Metrics {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Metrics {
            functions: read(&self.functions),
            function_micros: read(&self.function_micros),
            commits: read(&self.commits),
            overtaken: read(&self.overtaken),
            later: read(&self.later),
            later_failed: read(&self.later_failed),
        }
    }

    pub(crate) fn ran(&self, functions: usize, took: Duration) {
        let add = |counter: &AtomicU64, count| counter.fetch_add(count, Ordering::Relaxed);
        add(&self.functions, u64::try_from(functions).unwrap_or_default());
        add(&self.function_micros, u64::try_from(took.as_micros()).unwrap_or_default());
    }

    pub(crate) fn committed(&self, was_overtaken: bool) {
        let counter = if was_overtaken { &self.overtaken } else { &self.commits };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn made_later(&self, has_failed: bool) {
        let counter = if has_failed { &self.later_failed } else { &self.later };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}
