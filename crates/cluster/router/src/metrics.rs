//! The router's counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts of the router's activity since the node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RouterMetrics {
    /// Requests that this node served itself, for clients and for other nodes.
    pub here: u64,
    /// Requests that this node forwarded to another node.
    pub forwards: u64,
    /// Requests from other nodes that this node relayed to a third node.
    pub hops: u64,
    /// Retries: the rounds of attempts after a request's first round.
    pub retries: u64,
    /// Responses in which another node reported that it is the wrong node for the request.
    pub wrong_owners: u64,
    /// Attempts that failed because another node was unreachable.
    pub unreachable: u64,
    /// Requests that ended with an unknown outcome.
    pub outcomes_unknown: u64,
    /// Requests rejected because too many bytes were already waiting for other nodes.
    pub refused_busy: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RouterCounters {
    pub(crate) here: AtomicU64,
    pub(crate) forwards: AtomicU64,
    pub(crate) hops: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) wrong_owners: AtomicU64,
    pub(crate) unreachable: AtomicU64,
    pub(crate) outcomes_unknown: AtomicU64,
    pub(crate) refused_busy: AtomicU64,
}

/// Increments a counter.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl RouterCounters {
    pub(crate) fn snapshot(&self) -> RouterMetrics {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RouterMetrics {
            here: of(&self.here),
            forwards: of(&self.forwards),
            hops: of(&self.hops),
            retries: of(&self.retries),
            wrong_owners: of(&self.wrong_owners),
            unreachable: of(&self.unreachable),
            outcomes_unknown: of(&self.outcomes_unknown),
            refused_busy: of(&self.refused_busy),
        }
    }
}
