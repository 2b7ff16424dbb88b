//! The metrics of non-atomic statements and schema changes, which are read at each scrape.

use std::fmt;

use breccia_node::Node;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Collects the metrics of the passes in the shards that a node leads.
pub(super) struct PassesCollector(pub(super) Node);

impl fmt::Debug for PassesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PassesCollector").finish_non_exhaustive()
    }
}

impl Collector for PassesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let metrics = self.0.passes().metrics();
        for (name, what, value) in [
            ("pass_running_shards", "are running a pass", metrics.running_shards),
            ("pass_paused_shards", "have paused a pass", metrics.paused_shards),
        ] {
            let help = format!("Shards that this node leads and that {what}");
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?)?;
        }
        let help = "Rows that passes have changed in the shards that this node leads";
        let rows =
            encoder.encode_descriptor("pass_changed_rows", help, None, MetricType::Counter)?;
        ConstCounter::new(metrics.rows_changed).encode(rows)
    }
}
