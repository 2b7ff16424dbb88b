//! The metrics of index builds, which are read at each scrape.

use std::fmt;

use breccia_node::Node;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

/// Collects the metrics of the builds that a node leads.
pub(super) struct IndexesCollector(pub(super) Node);

impl fmt::Debug for IndexesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexesCollector").finish_non_exhaustive()
    }
}

impl Collector for IndexesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let metrics = self.0.indexes().metrics();
        for (name, what, value) in [
            ("index_building_shards", "are building an index", metrics.building_shards),
            ("index_paused_shards", "have paused the build of an index", metrics.paused_shards),
        ] {
            let help = format!("Shards that this node leads and that {what}");
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}
