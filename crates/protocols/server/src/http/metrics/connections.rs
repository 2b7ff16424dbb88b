//! The connections of the HTTP port, and the memory of all clients' requests.

use std::fmt;
use std::sync::Arc;

use breccia_resources::memory::MemoryPool;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::sockets::ConnectionCounts;

/// The resources that clients hold.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) counts: Arc<ConnectionCounts>,
    pub(crate) memory: MemoryPool,
}

impl Collector for Connections {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let memory = self.memory.usage();
        for (name, help, value) in [
            ("http_connections", "Open gRPC and REST connections", self.counts.open()),
            ("http_connections_max", "Limit on gRPC and REST connections", self.counts.max()),
            ("request_memory_bytes", "Memory reserved by requests", memory.reserved_bytes),
            ("request_memory_max_bytes", "Size of the request memory pool", memory.capacity_bytes),
            ("request_memory_waiting", "Requests that are waiting for memory", memory.waiting),
        ] {
            let gauge = ConstGauge::new(u64::try_from(value).unwrap_or(u64::MAX));
            let metric = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(metric)?;
        }
        for (name, help, value) in [
            (
                "http_connections_rejected",
                "gRPC and REST connections that were rejected because too many were open",
                self.counts.rejected(),
            ),
            (
                "request_memory_evictions",
                "Connections that were closed because their client stalled while memory was short",
                memory.evictions,
            ),
        ] {
            let counter = ConstCounter::new(value);
            let metric = encoder.encode_descriptor(name, help, None, counter.metric_type())?;
            counter.encode(metric)?;
        }
        Ok(())
    }
}
