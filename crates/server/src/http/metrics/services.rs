//! The metrics of an application's own services, which are read at each scrape.

use std::fmt;

use breccia_toolkit::Calls;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::node::encode_seconds;

/// Collects the metrics of a node's services.
pub(super) struct ServicesCollector(pub(super) Calls);

impl fmt::Debug for ServicesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServicesCollector").finish_non_exhaustive()
    }
}

impl Collector for ServicesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let metrics = self.0.metrics();
        for (name, help, value) in [
            ("service_functions", "Executions of service write functions", metrics.functions),
            (
                "service_functions_busy_microseconds",
                "Deprecated: use breccia_service_functions_busy_seconds_total",
                metrics.function_micros,
            ),
            ("service_commits", "Groups of calls that were committed together", metrics.commits),
            (
                "service_overtaken",
                "Groups of calls that were run again because of a conflicting write",
                metrics.overtaken,
            ),
            ("service_later", "Scheduled calls that have completed", metrics.later),
            (
                "service_later_failed",
                "Failed attempts to run a scheduled call; each is retried",
                metrics.later_failed,
            ),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let help = "Time spent in service write functions";
        encode_seconds(&mut encoder, "service_functions_busy", help, metrics.function_micros)
    }
}
