//! The metrics of the node and its shards, which are read at each scrape.

use std::fmt;
use std::time::Duration;

use breccia_node::backup::BackupTimes;
use breccia_node::status::WriteStall;
use breccia_node::{
    Certificates, DAMAGE_PREFIX, DiskSpace, Heard, Node, NodeMetrics, NodeStatus, RouterMetrics,
    ShardRole, ShardStatus, Watched,
};
use breccia_resources::budget::resident_bytes_max;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Collects the metrics of a node.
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
        let status = self.node.reports().status();
        encode_node(&mut encoder, &status)?;
        encode_disk(&mut encoder, self.node.reports().disk_space())?;
        encode_retained(&mut encoder, self.node.reports().retained_log_bytes())?;
        encode_syncs(&mut encoder, &self.node)?;
        encode_certificate(&mut encoder, &self.node)?;
        encode_backups(&mut encoder, self.node.backups().backup_times())?;
        encode_blocked_splits(&mut encoder, self.node.splits().blocked_splits())?;
        encode_stalls(&mut encoder, &self.node.reports().write_stalls())?;
        encode_counters(&mut encoder, self.node.reports().metrics())?;
        encode_routing(&mut encoder, self.node.reports().router_metrics())?;
        encode_watched(&mut encoder, &self.node.cluster().watched())?;
        encode_shards(&mut encoder, &status.shards)
    }
}

fn encode_node(encoder: &mut DescriptorEncoder<'_>, status: &NodeStatus) -> fmt::Result {
    let labels = [("id", status.id.as_str()), ("version", status.version.as_str())];
    let info = ConstGauge::new(1u64);
    let mut family = encoder.encode_descriptor(
        "node_info",
        "Id and version of this node",
        None,
        MetricType::Gauge,
    )?;
    info.encode(family.encode_family(&labels)?)?;
    let memory = &status.memory;
    for (name, help, unit, value) in [
        ("ready", "1 if the node accepts all reads and writes", None, u64::from(status.ready)),
        (
            "read_only",
            "1 if the node rejects writes; an operator must act",
            None,
            u64::from(status.read_only.is_some()),
        ),
        ("uptime", "Time since the node was started", Some(Unit::Seconds), status.uptime_seconds),
        ("tables", "Number of tables", None, count(status.tables)),
        (
            "memory_budget",
            "Total memory budget for the block cache, write buffers and all other uses",
            Some(Unit::Bytes),
            count(memory.budget_bytes),
        ),
        (
            "memory_resident_max",
            "Resident memory that a node with this budget stays below",
            Some(Unit::Bytes),
            count(resident_bytes_max(memory.budget_bytes)),
        ),
        (
            "memory_cache",
            "Memory used by the block cache, including write buffers, and by cached rows",
            Some(Unit::Bytes),
            memory.cache_bytes,
        ),
        (
            "memory_write_buffer",
            "Memory used by write buffers",
            Some(Unit::Bytes),
            memory.write_buffer_bytes,
        ),
    ] {
        let gauge = ConstGauge::new(value);
        gauge.encode(encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?)?;
    }
    let help = "Offset added to this node's clock to match the other nodes; 0 if it is correct";
    let (name, unit) = ("clock_correction", Unit::Seconds);
    let correction = ConstGauge::new(status.clock_correction_millis / 1_000);
    correction.encode(encoder.encode_descriptor(name, help, Some(&unit), MetricType::Gauge)?)
}

fn encode_disk(encoder: &mut DescriptorEncoder<'_>, space: Option<DiskSpace>) -> fmt::Result {
    let Some(space) = space else { return Ok(()) };
    for (name, help, bytes) in [
        ("disk_free", "Free space on the data disk", space.free_bytes),
        ("disk", "Total size of the data disk", space.all_bytes),
    ] {
        let unit = Some(&Unit::Bytes);
        let gauge = ConstGauge::new(bytes);
        gauge.encode(encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?)?;
    }
    Ok(())
}

fn encode_retained(encoder: &mut DescriptorEncoder<'_>, bytes: u64) -> fmt::Result {
    let help = "Size of the log entries that are retained for replicas that are behind";
    let unit = Some(&Unit::Bytes);
    let descriptor = encoder.encode_descriptor("log_retained", help, unit, MetricType::Gauge)?;
    ConstGauge::new(bytes).encode(descriptor)
}

fn encode_syncs(encoder: &mut DescriptorEncoder<'_>, node: &Node) -> fmt::Result {
    let help = "1 if a write or sync has been waiting for the disk for two seconds";
    let descriptor = encoder.encode_descriptor("disk_hung", help, None, MetricType::Gauge)?;
    ConstGauge::new(u64::from(node.reports().is_disk_hung())).encode(descriptor)?;
    let times = node.reports().sync_times();
    // The library writes the largest float as `+Inf`.
    let seconds = |bound: Option<Duration>| bound.map_or(f64::MAX, |it| it.as_secs_f64());
    let buckets: Vec<_> = times.buckets().map(|(bound, count)| (seconds(bound), count)).collect();
    let (sum, count) = (times.total().as_secs_f64(), buckets.iter().map(|it| it.1).sum());
    let (help, unit) = ("Duration of the synced writes of the log", Some(&Unit::Seconds));
    let mut histogram = encoder.encode_descriptor("log_sync", help, unit, MetricType::Histogram)?;
    histogram.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
}

fn encode_certificate(encoder: &mut DescriptorEncoder<'_>, node: &Node) -> fmt::Result {
    let status = Certificates::of(node).first_to_expire().unwrap_or_default();
    for (name, help, seconds) in [
        (
            "certificate_expiry_timestamp",
            "Unix time at which the certificate of --tls-cert expires; 0 if there is none",
            status.not_after,
        ),
        (
            "certificate_issuer_expiry_timestamp",
            "Unix time at which the first of the issuers in --tls-cert expires; 0 if there is none",
            status.issuers_not_after.unwrap_or(0),
        ),
    ] {
        let unit = Some(&Unit::Seconds);
        let gauge = ConstGauge::new(seconds);
        gauge.encode(encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?)?;
    }
    Ok(())
}

fn encode_backups(encoder: &mut DescriptorEncoder<'_>, times: BackupTimes) -> fmt::Result {
    for (name, help, time) in [
        (
            "backup_last_timestamp",
            "Unix time that the last complete backup captures; 0 if there is none",
            times.last_backup,
        ),
        (
            "backup_drill_last_timestamp",
            "Unix time at which the last successful restore drill ended; 0 if there is none",
            times.last_drill,
        ),
    ] {
        let unit = Some(&Unit::Seconds);
        let gauge = ConstGauge::new(time.map_or(0, |time| time.as_micros() / 1_000_000));
        gauge.encode(encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?)?;
    }
    Ok(())
}

fn encode_blocked_splits(encoder: &mut DescriptorEncoder<'_>, shards: usize) -> fmt::Result {
    let help = "Shards that cannot be split until an operator acts; 0 unless this node leads the \
                meta shard";
    let descriptor = encoder.encode_descriptor("blocked_splits", help, None, MetricType::Gauge)?;
    ConstGauge::new(count(shards)).encode(descriptor)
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
        ("member_heard", "1 if another node was heard from recently", None, |member| {
            u64::from(member.heard == Heard::Lately)
        }),
        ("member_leaders", "Shards that another node leads", None, |member| member.load.leaders),
        ("member_disk_free", "Free disk space on another node", Some(Unit::Bytes), |member| {
            member.load.disk_free_bytes
        }),
        ("member_disk", "Total disk space on another node", Some(Unit::Bytes), |member| {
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
            "snapshots_sent",
            "Shard snapshots that this node started to send to other nodes",
            None,
            metrics.snapshots_sent,
        ),
        (
            "snapshot_sent",
            "Bytes of snapshots that were sent to other nodes",
            Some(Unit::Bytes),
            metrics.snapshot_bytes_sent,
        ),
        ("shard_splits", "Shards that have been split in the cluster", None, metrics.splits),
    ] {
        let counter = ConstCounter::new(value);
        counter.encode(encoder.encode_descriptor(
            name,
            help,
            unit.as_ref(),
            MetricType::Counter,
        )?)?;
    }
    let help = "Time that the log writer was busy";
    encode_seconds(encoder, "log_writer_busy", help, metrics.writer_busy_micros)
}

/// Encodes a counter of microseconds in seconds.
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
        ("router_forwards", "Attempts to forward a request to another node", metrics.forwards),
        ("router_hops", "Requests from other nodes forwarded to a third node", metrics.hops),
        ("router_retries", "Retries of requests", metrics.retries),
        ("router_wrong_owners", "Requests that were sent to the wrong node", metrics.wrong_owners),
        ("router_unreachable", "Failed attempts to reach another node", metrics.unreachable),
        (
            "router_outcomes_unknown",
            "Writes whose outcome was reported to the client as unknown",
            metrics.outcomes_unknown,
        ),
        (
            "router_refused_busy",
            "Requests rejected because too many bytes were waiting for other nodes",
            metrics.refused_busy,
        ),
    ] {
        let counter = ConstCounter::new(value);
        counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
    }
    Ok(())
}

fn encode_shards(encoder: &mut DescriptorEncoder<'_>, shards: &[ShardStatus]) -> fmt::Result {
    let gauges: [Gauge<ShardStatus>; 11] = [
        ("shard_leader", "1 if this node leads the shard", None, |shard| {
            u64::from(shard.role == ShardRole::Leader)
        }),
        (
            "shard_quarantined",
            "1 if the shard is out of service; an operator must act",
            None,
            |shard| u64::from(shard.quarantined.is_some()),
        ),
        ("shard_damaged", "1 if the replica has a damaged file but is in service", None, |shard| {
            u64::from(shard.trouble.as_ref().is_some_and(|it| it.starts_with(DAMAGE_PREFIX)))
        }),
        ("shard_replicas", "Number of nodes that hold the shard", None, |shard| {
            count(shard.voters + shard.learners)
        }),
        (
            "shard_applied_index",
            "Index of the last log entry applied; the shard is stuck if this does not advance \
             while commands are waiting",
            None,
            |shard| shard.applied,
        ),
        (
            "shard_last_index",
            "Index of the last log entry on this node; the applied index trails it",
            None,
            |shard| shard.last_index,
        ),
        ("shard_waiting_commands", "Commands waiting for the log", None, |shard| {
            count(shard.waiting)
        }),
        ("shard_rows_estimate", "Estimated number of rows and versions", None, |shard| {
            shard.rows_estimate
        }),
        ("shard_disk", "Disk space used by the shard", Some(Unit::Bytes), |shard| shard.disk_bytes),
        (
            "shard_request_id",
            "Part of the shard's disk space that request ids and their responses use",
            Some(Unit::Bytes),
            |shard| shard.request_id_bytes,
        ),
        ("shard_memory", "Memory used by the shard's write buffers", Some(Unit::Bytes), |shard| {
            shard.memory_bytes
        }),
    ];
    encode_each(encoder, &gauges, shards, |shard| ("shard", shard.shard.to_string()))
}

/// A gauge's name, help text and unit, and the function that reads its value.
type Gauge<T> = (&'static str, &'static str, Option<Unit>, fn(&T) -> u64);

/// Encodes every gauge for every item, with the item's label.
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
