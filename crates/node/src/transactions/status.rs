//! The state of transactions, for metrics and `doctor`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_shard::transactions::count_markers;
use breccia_transactions::is_unknown;
use breccia_types::{NodeId, RequestError, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cluster::is_led;
use super::{Handle, NodeCluster};

/// The age from which `doctor` reports a part, a decision or a wait. The failure of one node
/// causes none that is so old.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The transactions that a node has received, and those in the shards that it leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionMetrics {
    /// The number of transactions that have committed.
    pub committed: u64,
    /// The number of transactions with a guard that did not hold.
    pub guard_failed: u64,
    /// The number of transactions that failed for another reason, and wrote nothing.
    pub rejected: u64,
    /// The number of transactions whose clients did not learn the outcome.
    pub unknown: u64,
    /// The number of transactions that the node is coordinating.
    pub running: u64,
    /// The number of parts that the node has ended in place of their coordinators.
    pub resolved: u64,
    /// The number of locked rows.
    pub locks: u64,
    /// The number of parts: the locks and pending writes of one transaction in one shard.
    pub parts: u64,
    /// The number of commits whose parts are not known to be finished.
    pub decisions: u64,
    /// For how long the node has seen its oldest part or decision.
    pub oldest: Duration,
    /// The number of requests that have had to wait for locks in the node's replicas.
    pub lock_waits: u64,
    /// The number of those requests that have given up.
    pub lock_timeouts: u64,
    /// The total duration of the waits that have ended.
    pub lock_wait_time: Duration,
    /// The number of requests that are waiting for locks.
    pub lock_waiters: u64,
    /// For how long the first of the waiting requests has waited.
    pub longest_lock_wait: Duration,
}

/// The records of transactions in all replicas on a node.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredTransactions {
    /// The number of parts.
    pub parts: u64,
    /// The number of open decisions.
    pub decisions: u64,
    /// The number of markers that have not expired.
    pub markers: u64,
}

/// The overdue parts, decisions or waits of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overdue {
    pub(crate) shard: ShardId,
    pub(crate) count: u64,
    /// The age of the oldest one.
    pub(crate) seconds: u64,
    pub(crate) oldest: OverdueItem,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum OverdueItem {
    Part { attempt: String, coordinator: NodeId, home: ShardId },
    Decision { attempt: String },
    Wait,
}

/// Counts transactions by the outcomes that their clients got.
#[derive(Default)]
pub(super) struct Outcomes {
    committed: AtomicU64,
    guard_failed: AtomicU64,
    rejected: AtomicU64,
    unknown: AtomicU64,
}

/// Counts one transaction when it is dropped, so that a canceled request counts as unknown.
pub(super) struct PendingOutcome<'a> {
    outcomes: &'a Outcomes,
    counter: &'a AtomicU64,
}

impl TransactionMetrics {
    pub(super) fn of(handle: &Handle) -> Self {
        let outcomes = &handle.coordinators.outcomes;
        let resolver = &handle.resolver.state;
        let oldest = resolver.schedule.lock().ages(Instant::now()).map(|(_, age)| age).max();
        let mut metrics = Self {
            committed: outcomes.committed.load(Ordering::Relaxed),
            guard_failed: outcomes.guard_failed.load(Ordering::Relaxed),
            rejected: outcomes.rejected.load(Ordering::Relaxed),
            unknown: outcomes.unknown.load(Ordering::Relaxed),
            running: handle.coordinators.running.len() as u64,
            resolved: resolver.resolved.load(Ordering::Relaxed),
            oldest: oldest.unwrap_or_default(),
            ..Self::default()
        };
        for shard in handle.cluster.active_shards() {
            let table = shard.data.locks().read();
            metrics.locks += table.locked_rows() as u64;
            metrics.parts += table.parts().len() as u64;
            metrics.decisions += table.open_decisions().len() as u64;
        }
        for shard in handle.cluster.shards.load().values() {
            let counters = shard.data.waits.counters();
            metrics.locks += counters.open_locks;
            metrics.lock_waits += counters.waits;
            metrics.lock_timeouts += counters.timeouts;
            metrics.lock_wait_time += Duration::from_micros(counters.wait_micros);
            metrics.lock_waiters += counters.waiting;
            metrics.longest_lock_wait = metrics.longest_lock_wait.max(counters.longest);
        }
        metrics
    }
}

impl StoredTransactions {
    /// Blocks on the disk.
    pub(super) fn of(cluster: &NodeCluster) -> Result<Self, RequestError> {
        let mut stored = Self::default();
        for shard in cluster.shards.load_full().values().filter(|it| !it.data.is_sealed()) {
            let markers =
                count_markers(shard.data.engine().as_ref(), cluster.clock.now(), u64::MAX);
            stored.markers += markers.map_err(|error| shard.on_read_error(&error))?;
            let table = shard.data.locks().read();
            stored.parts += (table.parts().len() + table.spills().iter().len()) as u64;
            stored.decisions += table.open_decisions().len() as u64;
        }
        Ok(stored)
    }
}

/// Blocks on the disk. A shard that cannot be read is omitted, because its status reports that.
pub(super) fn led_markers(cluster: &NodeCluster, max: u64) -> u64 {
    let now = cluster.clock.now();
    cluster.shards.load_full().values().filter(|it| is_led(it)).fold(0, |sum, shard| {
        sum + count_markers(shard.data.engine().as_ref(), now, max - sum).unwrap_or_default()
    })
}

impl Handle {
    /// Reports what is overdue in the shards that this node leads.
    pub(crate) fn overdue(&self) -> Vec<Overdue> {
        let mut records = Vec::new();
        for (record, age) in self.resolver.state.schedule.lock().ages(Instant::now()) {
            if age >= OVERDUE_AFTER {
                records.push((age, *record));
            }
        }
        records.sort_unstable();
        let placement = self.cluster.view.placement();
        let mut groups = BTreeMap::new();
        for (age, record) in records.into_iter().rev() {
            let group = groups.entry((record.shard, record.is_decision)).or_insert_with(|| {
                let attempt = record.attempt.to_string();
                let oldest = if record.is_decision {
                    OverdueItem::Decision { attempt }
                } else {
                    let home = placement.shard_of(record.attempt.home);
                    OverdueItem::Part { attempt, coordinator: record.attempt.coordinator, home }
                };
                Overdue { shard: record.shard, count: 0, seconds: age.as_secs(), oldest }
            });
            group.count += 1;
        }
        let shards = self.cluster.shards.load();
        let waits = shards.values().filter_map(|shard| {
            let counters = shard.data.waits.counters();
            (counters.longest >= OVERDUE_AFTER).then(|| Overdue {
                shard: shard.id(),
                count: counters.waiting,
                seconds: counters.longest.as_secs(),
                oldest: OverdueItem::Wait,
            })
        });
        groups.into_values().chain(waits).collect()
    }
}

impl Outcomes {
    pub(super) const fn begin(&self) -> PendingOutcome<'_> {
        PendingOutcome { outcomes: self, counter: &self.unknown }
    }
}

impl PendingOutcome<'_> {
    pub(super) fn end<T>(&mut self, result: Result<T, RequestError>) -> Result<T, RequestError> {
        self.counter = match &result {
            Ok(_) => &self.outcomes.committed,
            Err(RequestError::GuardFailed { .. }) => &self.outcomes.guard_failed,
            Err(error) if is_unknown(error) => &self.outcomes.unknown,
            Err(_) => &self.outcomes.rejected,
        };
        result
    }
}

impl Drop for PendingOutcome<'_> {
    fn drop(&mut self) {
        self.counter.fetch_add(1, Ordering::Relaxed);
    }
}
