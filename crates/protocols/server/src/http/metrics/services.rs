//! The metrics of an application's own services, which are read at each scrape.

use std::fmt;

use breccia_node::{Backlog, Node};
use breccia_toolkit::Calls;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::methods;
use super::node::encode_seconds;

/// Collects the metrics of a node's services.
pub(super) struct ServicesCollector(pub(super) Node, pub(super) Calls);

impl fmt::Debug for ServicesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServicesCollector").finish_non_exhaustive()
    }
}

impl Collector for ServicesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Self(node, calls) = self;
        let (metrics, effects) = (calls.metrics(), calls.effect_metrics());
        for (name, help, value) in [
            ("service_functions", "Executions of service write functions", metrics.functions),
            ("service_commits", "Groups of calls that were committed together", metrics.commits),
            (
                "service_overtaken",
                "Groups of calls that were run again because of a conflicting write",
                metrics.overtaken,
            ),
            (
                "service_later",
                "Sends, timers and scheduled calls that have completed",
                metrics.later,
            ),
            (
                "service_later_failed",
                "Failed attempts to run a send, a timer or a scheduled call",
                metrics.later_failed,
            ),
            ("service_effects_succeeded", "Attempts of effects that succeeded", effects.succeeded),
            (
                "service_effects_rejected",
                "Attempts of effects that were rejected",
                effects.rejected,
            ),
            ("service_effects_failed", "Attempts of effects that failed", effects.failed),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        methods::encode_counters(&mut encoder, &calls.method_metrics())?;
        methods::encode_faults(&mut encoder, node.reports().method_health())?;
        encode_backlog(&mut encoder, &node.reports().backlog())?;
        let help = "Time spent in service write functions";
        encode_seconds(&mut encoder, "service_functions_busy", help, metrics.function_micros)
    }
}

/// Encodes the backlog of the shards that the node leads. The sum over all nodes is the cluster's.
fn encode_backlog(encoder: &mut DescriptorEncoder<'_>, backlog: &Backlog) -> fmt::Result {
    for (name, what, value) in [
        ("service_pending_sends", "Sends that have not ended", backlog.sends),
        ("service_pending_timers", "Timers and scheduled calls", backlog.timers),
        ("service_pending_effects", "Effects that have not ended", backlog.effects),
        ("service_failing_calls", "Calls that have failed and will be retried", backlog.failing),
        ("service_parked_calls", "Calls that are no longer retried", backlog.parked),
        ("service_dead_letters", "Rejected calls without a compensation", backlog.dead),
        ("service_held_effects", "Effects that are held after a restore", backlog.held_effects),
        ("service_incomplete_indexes", "Incomplete indexes", backlog.incomplete_indexes),
    ] {
        let help = format!("{what}, summed over the shards that this node leads");
        let gauge = ConstGauge::new(value);
        gauge.encode(encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?)?;
    }
    Ok(())
}
