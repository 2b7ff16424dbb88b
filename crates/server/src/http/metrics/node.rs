//! How the node and its shards stand, read when it is asked for.

use std::fmt;
use std::time::Duration;

use breccia_node::status::WriteStall;
use breccia_node::{
    DiskSpace, Heard, Node, NodeMetrics, NodeStatus, RouterMetrics, ShardRole, ShardStatus, Watched,
};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Tells of a node.
pub(super) struct NodeCollector {
    node: Node,
}

impl NodeCollector {
    pub(super) const fn new(node: Node) -> Self {
        Self { node }
    }
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeCollector").finish_non_exhaustive()
    }
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let status = self.node.status();
        encode_node(&mut encoder, &status)?;
        encode_disk(&mut encoder, self.node.disk_space())?;
        encode_stalls(&mut encoder, &self.node.write_stalls())?;
        encode_counters(&mut encoder, self.node.metrics())?;
        encode_routing(&mut encoder, self.node.router_metrics())?;
        encode_watched(&mut encoder, &self.node.watched())?;
        encode_shards(&mut encoder, &status.shards)
    }
}

fn encode_node(encoder: &mut DescriptorEncoder<'_>, status: &NodeStatus) -> fmt::Result {
    let labels = [("id", status.id.as_str()), ("version", status.version.as_str())];
    let info = ConstGauge::new(1u64);
    let mut family =
        encoder.encode_descriptor("node_info", "Which node this is", None, MetricType::Gauge)?;
    info.encode(family.encode_family(&labels)?)?;
    let memory = &status.memory;
    for (name, help, unit, value) in [
        ("ready", "1 if the node takes all reads and writes", None, u64::from(status.ready)),
        (
            "read_only",
            "1 if the node takes no writes; an operator must act",
            None,
            u64::from(status.read_only.is_some()),
        ),
        ("uptime", "Time since the node was started", Some(Unit::Seconds), status.uptime_seconds),
        ("tables", "Tables that there are", None, count(status.tables)),
        (
            "memory_budget",
            "What block cache, write buffers and the rest may take together",
            Some(Unit::Bytes),
            count(memory.budget_bytes),
        ),
        (
            "memory_cache",
            "What the block cache, write buffers included, and cached rows take",
            Some(Unit::Bytes),
            memory.cache_bytes,
        ),
        (
            "memory_write_buffer",
            "What the write buffers take",
            Some(Unit::Bytes),
            memory.write_buffer_bytes,
        ),
    ] {
        let gauge = ConstGauge::new(value);
        gauge.encode(encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?)?;
    }
    let help = "What the node adds to its clock to go by the other nodes'; 0 if its clock is right";
    let (name, unit) = ("clock_correction", Unit::Seconds);
    let correction = ConstGauge::new(status.clock_correction_millis / 1_000);
    correction.encode(encoder.encode_descriptor(name, help, Some(&unit), MetricType::Gauge)?)
}

fn encode_disk(encoder: &mut DescriptorEncoder<'_>, space: Option<DiskSpace>) -> fmt::Result {
    let Some(space) = space else { return Ok(()) };
    for (name, help, bytes) in [
        ("disk_free", "Free space of the disk with the data", space.free_bytes),
        ("disk", "All space of the disk with the data", space.all_bytes),
    ] {
        let unit = Some(&Unit::Bytes);
        let gauge = ConstGauge::new(bytes);
        gauge.encode(encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?)?;
    }
    Ok(())
}

fn encode_stalls(
    encoder: &mut DescriptorEncoder<'_>,
    stalls: &[(&str, WriteStall)],
) -> fmt::Result {
    let gauges: [Gauge<(&str, WriteStall)>; 2] = [
        (
            "storage_writes_stopped",
            "1 if RocksDB blocks writes until flushes or compactions catch up",
            None,
            |(_, stall)| u64::from(stall.is_stopped),
        ),
        (
            "storage_write_throttle_bytes_per_second",
            "The rate to which RocksDB limits writes while compactions lag; 0 if it does not",
            None,
            |(_, stall)| stall.delayed_bytes_per_second,
        ),
    ];
    encode_each(encoder, &gauges, stalls, |(database, _)| ("database", (*database).to_owned()))
}

fn encode_watched(encoder: &mut DescriptorEncoder<'_>, watched: &[Watched]) -> fmt::Result {
    let gauges: [Gauge<Watched>; 4] = [
        ("member_heard", "1 if another node is heard of", None, |member| {
            u64::from(member.heard == Heard::Lately)
        }),
        ("member_leaders", "Shards that another node leads", None, |member| member.load.leaders),
        ("member_disk_free", "Free space that another node has", Some(Unit::Bytes), |member| {
            member.load.disk_free_bytes
        }),
        ("member_disk", "All space that another node has", Some(Unit::Bytes), |member| {
            member.load.disk_bytes
        }),
    ];
    encode_each(encoder, &gauges, watched, |member| ("node", member.node.to_cluster_name()))
}

fn encode_counters(encoder: &mut DescriptorEncoder<'_>, metrics: NodeMetrics) -> fmt::Result {
    for (name, help, unit, value) in [
        ("log_entries", "Log entries applied", None, metrics.entries),
        ("log_commands", "Commands applied", None, metrics.commands),
        ("log_command", "Bytes of the commands applied", Some(Unit::Bytes), metrics.bytes),
        ("log_writes", "Batches written", None, metrics.writes),
        ("log_fsyncs", "Fsyncs of the log", None, metrics.fsyncs),
        (
            "log_writer_busy_microseconds",
            "Deprecated: use breccia_log_writer_busy_seconds_total",
            None,
            metrics.writer_busy_micros,
        ),
        (
            "snapshots_sent",
            "Snapshots of shards that were begun to be sent to other nodes",
            None,
            metrics.snapshots_sent,
        ),
        (
            "snapshot_sent",
            "Bytes of snapshots that were sent to other nodes",
            Some(Unit::Bytes),
            metrics.snapshot_bytes_sent,
        ),
    ] {
        let counter = ConstCounter::new(value);
        counter.encode(encoder.encode_descriptor(
            name,
            help,
            unit.as_ref(),
            MetricType::Counter,
        )?)?;
    }
    let help = "Time that the log's writer was busy";
    encode_seconds(encoder, "log_writer_busy", help, metrics.writer_busy_micros)
}

/// A counter of seconds.
pub(super) fn encode_seconds(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    micros: u64,
) -> fmt::Result {
    let counter = ConstCounter::new(Duration::from_micros(micros).as_secs_f64());
    counter.encode(encoder.encode_descriptor(
        name,
        help,
        Some(&Unit::Seconds),
        MetricType::Counter,
    )?)
}

fn encode_routing(encoder: &mut DescriptorEncoder<'_>, metrics: RouterMetrics) -> fmt::Result {
    for (name, help, value) in [
        ("router_forwards", "Requests sent to another node, each try counted", metrics.forwards),
        ("router_hops", "Requests of other nodes that were passed on to a third", metrics.hops),
        ("router_retries", "Rounds after the first of a request", metrics.retries),
        ("router_wrong_owners", "Times that a node was asked in vain", metrics.wrong_owners),
        ("router_unreachable", "Times that a node could not be reached", metrics.unreachable),
        (
            "router_outcomes_unknown",
            "Writes that may or may not have been applied, as their clients were told",
            metrics.outcomes_unknown,
        ),
        (
            "router_refused_busy",
            "Requests refused because too many bytes wait for other nodes",
            metrics.refused_busy,
        ),
    ] {
        let counter = ConstCounter::new(value);
        counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
    }
    Ok(())
}

fn encode_shards(encoder: &mut DescriptorEncoder<'_>, shards: &[ShardStatus]) -> fmt::Result {
    let gauges: [Gauge<ShardStatus>; 9] = [
        ("shard_leader", "1 if this node orders the shard's writes", None, |shard| {
            u64::from(shard.role == ShardRole::Leader)
        }),
        (
            "shard_quarantined",
            "1 if the shard is out of service; an operator must act",
            None,
            |shard| u64::from(shard.quarantined.is_some()),
        ),
        ("shard_replicas", "How many nodes hold the shard", None, |shard| {
            count(shard.voters + shard.learners)
        }),
        (
            "shard_applied_index",
            "Index of the last log entry applied; one that stands still while commands wait \
               is stuck",
            None,
            |shard| shard.applied,
        ),
        (
            "shard_last_index",
            "Index of the last log entry on this node; what is applied follows it",
            None,
            |shard| shard.last_index,
        ),
        ("shard_waiting_commands", "Commands that wait for the log", None, |shard| {
            count(shard.waiting)
        }),
        ("shard_rows_estimate", "Rows and versions, roughly", None, |shard| shard.rows_estimate),
        ("shard_disk", "What the shard's files take", Some(Unit::Bytes), |shard| shard.disk_bytes),
        ("shard_memory", "What the shard's write buffers take", Some(Unit::Bytes), |shard| {
            shard.memory_bytes
        }),
    ];
    encode_each(encoder, &gauges, shards, |shard| ("shard", shard.shard.to_string()))
}

/// A name, its help and unit, and how the value is read.
type Gauge<T> = (&'static str, &'static str, Option<Unit>, fn(&T) -> u64);

/// Each gauge of each item, under the item's label.
fn encode_each<T>(
    encoder: &mut DescriptorEncoder<'_>,
    gauges: &[Gauge<T>],
    items: &[T],
    label: fn(&T) -> (&'static str, String),
) -> fmt::Result {
    for (name, help, unit, read) in gauges {
        let mut family = encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        for item in items {
            ConstGauge::new(read(item)).encode(family.encode_family(&[label(item)])?)?;
        }
    }
    Ok(())
}

fn count(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
