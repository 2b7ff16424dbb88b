//! The standard metrics of the process, under the names that all Prometheus libraries use.

use std::fmt;

use breccia_resources::descriptors;
use breccia_resources::usage::ProcessUsage;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Collects the metrics of this process, and omits those that cannot be read.
#[derive(Debug)]
pub(super) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let usage = ProcessUsage::own();
        let (bytes, seconds) = (Some(&Unit::Bytes), Some(&Unit::Seconds));
        if let Some(time) = usage.processor_time {
            let help = "Processor time in user and kernel mode";
            let metric = encoder.encode_descriptor("cpu", help, seconds, MetricType::Counter)?;
            ConstCounter::new(time.as_secs_f64()).encode(metric)?;
        }
        let descriptors_max = u64::try_from(descriptors::limit()).ok();
        for (name, help, unit, value) in [
            ("resident_memory", "Resident memory", bytes, usage.resident_bytes),
            ("virtual_memory", "Size of the address space", bytes, usage.virtual_bytes),
            ("threads", "Number of threads", None, usage.threads),
            ("open_fds", "Number of open file descriptors", None, usage.descriptors),
            ("max_fds", "Limit on open file descriptors", None, descriptors_max),
            ("start_time", "Start time as a Unix timestamp", seconds, usage.started_at_seconds),
        ] {
            let Some(value) = value.and_then(|value| i64::try_from(value).ok()) else { continue };
            let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
            ConstGauge::new(value).encode(metric)?;
        }
        Ok(())
    }
}
