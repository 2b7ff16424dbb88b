//! A node's counters for its services.

mod methods;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::calls::Calls;

pub use methods::{AttemptMetrics, MethodMetrics};
pub(crate) use methods::{Attempted, MethodCounters};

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
    /// The number of sends, timers and scheduled calls that have finished.
    pub later: u64,
    /// The number of failed attempts of sends, timers and scheduled calls.
    pub later_failed: u64,
}

/// Counters for the effects that a node has run since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct EffectMetrics {
    /// The number of attempts that succeeded.
    pub succeeded: u64,
    /// The number of attempts that returned `FAILED_PRECONDITION`.
    pub rejected: u64,
    /// The number of attempts that failed, so that the effect was retried or parked.
    pub failed: u64,
}

impl Calls {
    /// The node's counters for its effects.
    #[must_use]
    pub fn effect_metrics(&self) -> EffectMetrics {
        let counters = &self.registry().counters;
        EffectMetrics {
            succeeded: counters.effects_succeeded.load(Ordering::Relaxed),
            rejected: counters.effects_rejected.load(Ordering::Relaxed),
            failed: counters.effects_failed.load(Ordering::Relaxed),
        }
    }
}

/// The live counters behind [`Metrics`] and [`EffectMetrics`].
#[derive(Default)]
pub(crate) struct Counters {
    functions: AtomicU64,
    function_micros: AtomicU64,
    commits: AtomicU64,
    overtaken: AtomicU64,
    later: AtomicU64,
    later_failed: AtomicU64,
    effects_succeeded: AtomicU64,
    effects_rejected: AtomicU64,
    effects_failed: AtomicU64,
    methods: OnceLock<methods::Methods>,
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

    pub(crate) fn effect_succeeded(&self) {
        self.effects_succeeded.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn effect_rejected(&self) {
        self.effects_rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn effect_failed(&self) {
        self.effects_failed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn made_later(&self, has_failed: bool) {
        let counter = if has_failed { &self.later_failed } else { &self.later };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}
