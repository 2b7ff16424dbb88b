//! The metrics that `/metrics` serves. Every name starts with `breccia_` or `process_`.

mod connections;
mod format;
mod indexes;
mod methods;
mod node;
mod passes;
mod process;
mod requests;
mod services;
mod snapshots;
mod transactions;

use std::fmt;

use breccia_node::Node;
use breccia_toolkit::Calls;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

pub(crate) use self::connections::Connections;
pub(crate) use self::format::Format;
use self::node::NodeCollector;
use self::process::ProcessCollector;
use self::requests::Requests;
pub(crate) use self::requests::measure;
use self::services::ServicesCollector;

/// The metrics of one server.
pub(crate) struct Metrics {
    registry: Registry,
    requests: Requests,
}

impl Metrics {
    /// Registers the metrics of the node and its services, of this server's connections and
    /// requests, and of other front ends.
    pub(crate) fn new(
        node: &Node,
        services: Calls,
        connections: Connections,
        others: Vec<Box<dyn Collector>>,
    ) -> Self {
        let mut root = Registry::default();
        root.sub_registry_with_prefix("process").register_collector(Box::new(ProcessCollector));
        let registry = root.sub_registry_with_prefix("breccia");
        let requests = Requests::register(registry, super::grpc::method_names(&services));
        registry.register_collector(Box::new(connections));
        registry.register_collector(Box::new(NodeCollector::new(node.clone())));
        registry.register_collector(Box::new(indexes::IndexesCollector(node.clone())));
        registry.register_collector(Box::new(passes::PassesCollector(node.clone())));
        registry.register_collector(Box::new(snapshots::SnapshotsCollector(node.clone())));
        registry.register_collector(Box::new(transactions::TransactionsCollector(node.clone())));
        registry.register_collector(Box::new(ServicesCollector(node.clone(), services)));
        for other in others {
            registry.register_collector(other);
        }
        Self { registry: root, requests }
    }

    /// Encodes all metrics as text. This queries the storage engine, so it may wait for the disk.
    ///
    /// # Errors
    /// If a collector fails.
    pub(crate) fn text(&self, format: Format) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(format.convert(text))
    }
}
