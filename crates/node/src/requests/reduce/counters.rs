//! Counts the reductions on this node's replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct ReduceCounters {
    pub(super) running: AtomicU64,
    pub(super) finished: AtomicU64,
    pub(super) broken_off: AtomicU64,
}

impl ReduceCounters {
    pub(super) fn begin(self: Arc<Self>) -> RunningReduction {
        self.running.fetch_add(1, Ordering::Relaxed);
        RunningReduction { counters: self, is_finished: false }
    }
}

/// Counts a shard read as running until this guard is dropped.
pub(super) struct RunningReduction {
    counters: Arc<ReduceCounters>,
    is_finished: bool,
}

impl RunningReduction {
    pub(super) fn has_finished(mut self) {
        self.is_finished = true;
    }
}

impl Drop for RunningReduction {
    fn drop(&mut self) {
        let ended = match self.is_finished {
            true => &self.counters.finished,
            false => &self.counters.broken_off,
        };
        ended.fetch_add(1, Ordering::Relaxed);
        self.counters.running.fetch_sub(1, Ordering::Relaxed);
    }
}
