//! The metrics of transactions and of waits for their locks, which are read at each scrape.

use std::fmt;

use breccia_node::{Node, TransactionMetrics};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Markers are not kept in memory, so this bounds the rows that a scrape reads.
const MARKERS_COUNTED_MAX: u64 = 100_000;

/// Collects the metrics of a node's transactions.
pub(super) struct TransactionsCollector(pub(super) Node);

impl fmt::Debug for TransactionsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionsCollector").finish_non_exhaustive()
    }
}

impl Collector for TransactionsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = self.0.transactions().metrics();
        let markers = self.0.transactions().markers(MARKERS_COUNTED_MAX);
        encode_counters(&mut encoder, &metrics)?;
        for (name, help, value) in [
            ("transactions_running", "Transactions that this node coordinates", metrics.running),
            ("transaction_locks", "Locked rows in led shards", metrics.locks),
            ("transaction_parts", "Prepared parts of transactions in led shards", metrics.parts),
            ("transaction_decisions", "Unsettled commits in led shards", metrics.decisions),
            ("transaction_markers", "Remembered attempts in led shards, up to a limit", markers),
            ("lock_waiters", "Requests that are waiting for locks", metrics.lock_waiters),
        ] {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value).encode(gauge)?;
        }
        for (name, help, age) in [
            ("transaction_oldest", "Age of the oldest part or unsettled commit", metrics.oldest),
            ("lock_wait_longest", "Age of the oldest wait for locks", metrics.longest_lock_wait),
        ] {
            let gauge =
                encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
            ConstGauge::new(age.as_secs_f64()).encode(gauge)?;
        }
        Ok(())
    }
}

fn encode_counters(
    encoder: &mut DescriptorEncoder<'_>,
    metrics: &TransactionMetrics,
) -> fmt::Result {
    let help = "Transactions that this node has received, by the outcome that the client got";
    let mut family = encoder.encode_descriptor("transactions", help, None, MetricType::Counter)?;
    for (outcome, count) in [
        ("committed", metrics.committed),
        ("guard_failed", metrics.guard_failed),
        ("rejected", metrics.rejected),
        ("unknown", metrics.unknown),
    ] {
        ConstCounter::new(count).encode(family.encode_family(&[("outcome", outcome)])?)?;
    }
    for (name, help, count) in [
        ("transactions_resolved", "Parts that ended without their coordinator", metrics.resolved),
        ("lock_waits", "Requests that have waited for locks", metrics.lock_waits),
        ("lock_timeouts", "Requests that have given up waiting for locks", metrics.lock_timeouts),
    ] {
        let counter = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count).encode(counter)?;
    }
    let help = "Time that requests have waited for locks";
    let counter =
        encoder.encode_descriptor("lock_wait", help, Some(&Unit::Seconds), MetricType::Counter)?;
    ConstCounter::new(metrics.lock_wait_time.as_secs_f64()).encode(counter)
}
