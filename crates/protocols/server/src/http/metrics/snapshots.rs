//! The metrics of the snapshots that readers hold, which are read at each scrape.

use std::fmt;

use breccia_node::Node;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Collects the metrics of the snapshots that a node holds.
pub(super) struct SnapshotsCollector(pub(super) Node);

impl fmt::Debug for SnapshotsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotsCollector").finish_non_exhaustive()
    }
}

impl Collector for SnapshotsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = self.0.reports().snapshot_metrics();
        let help = "Snapshots of shards that this node holds for transactions, queries and exports";
        let held = encoder.encode_descriptor("read_snapshots", help, None, MetricType::Gauge)?;
        ConstGauge::new(metrics.held as u64).encode(held)?;

        let help = "Age of the oldest snapshot that this node holds for a reader";
        let unit = Some(&Unit::Seconds);
        let oldest =
            encoder.encode_descriptor("read_snapshot_oldest", help, unit, MetricType::Gauge)?;
        ConstGauge::new(metrics.oldest.as_secs()).encode(oldest)?;

        let help = "Snapshots of shards that this node has ended to free disk space";
        let ended =
            encoder.encode_descriptor("read_snapshots_ended", help, None, MetricType::Counter)?;
        ConstCounter::new(metrics.ended as u64).encode(ended)
    }
}
