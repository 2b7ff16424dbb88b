//! The status of the cluster, as the messages that gRPC sends and REST serializes as JSON.

use breccia_api::v1;
use breccia_node::status::MemoryStatus;
use breccia_node::{
    Finding, Heard, Maintenance, NodeMetrics, NodeOverview, NodeStatus, REASON_HIDDEN,
    ReplicaOverview, Severity, ShardOverview, ShardRole, ShardStatus, UpgradeStatus,
};
use breccia_types::{Level, MemberStatus, NodeId, RequestError, ShardId, Timestamp};

use super::app::App;

pub(super) async fn status(app: &App) -> Result<v1::NodeStatus, RequestError> {
    Ok(node_status(app.status().await?, app.node.reports().metrics()))
}

pub(super) async fn nodes(app: &App) -> Result<v1::NodesResponse, RequestError> {
    let overview = app.node.reports().overview().await?;
    let describe = if app.node.access().may_observe() { node_summary } else { node_route };
    let maintenance = Maintenance::new(&app.node);
    let nodes = overview.nodes.iter().map(|node| v1::NodeSummary {
        maintenance_until_micros: maintenance.until(&node.member).map(Timestamp::as_micros),
        ..describe(node)
    });
    Ok(v1::NodesResponse {
        cluster: overview.cluster.clone(),
        replicas_wanted: u32::from(overview.replicas_wanted),
        nodes: nodes.collect(),
    })
}

pub(super) async fn shards(app: &App) -> Result<v1::ShardsResponse, RequestError> {
    let overview = app.node.reports().overview().await?;
    let describe = if app.node.access().may_observe() { shard } else { shard_route };
    let shards = overview.shards.iter().map(describe);
    Ok(v1::ShardsResponse { epoch: overview.epoch, shards: shards.collect() })
}

pub(super) async fn doctor(app: &App) -> Result<v1::DoctorResponse, RequestError> {
    let findings = app.node.reports().doctor().await?;
    Ok(v1::DoctorResponse { findings: findings.into_iter().map(finding).collect() })
}

pub(super) fn upgrade(status: UpgradeStatus) -> v1::UpgradeResponse {
    let number = |level: Level| u32::from(level.get());
    let (level, next_level) = (number(status.level), status.next_level().map(number));
    let nodes = status.nodes.into_iter().map(|node| v1::NodeVersion {
        node: node.member.node.to_cluster_name(),
        peer: node.member.peer,
        version: node.version,
        level_known: node.level_known.map(number),
        needed_by: node.needed_by,
        holds_upgrade: node.holds_upgrade,
    });
    v1::UpgradeResponse { level, next_level, nodes: nodes.collect() }
}

/// Describes a node with only the fields that a client needs to send requests to it.
fn node_route(node: &NodeOverview) -> v1::NodeSummary {
    let v1::NodeSummary { id, address, resp, ready, leaving, unreachable, .. } = node_summary(node);
    let unreachable = unreachable.map(|_| REASON_HIDDEN.to_owned());
    v1::NodeSummary { id, address, resp, ready, leaving, unreachable, ..Default::default() }
}

/// Describes a shard with only the fields that a client needs to find its leader or a working
/// replica.
fn shard_route(overview: &ShardOverview) -> v1::Shard {
    let v1::Shard { name, shard, slot_first, slot_last, leader, replicas, .. } = shard(overview);
    let replicas =
        replicas.into_iter().map(|v1::Replica { node, role, votes, trouble, .. }| {
            let trouble = trouble.map(|_| REASON_HIDDEN.to_owned());
            v1::Replica { node, role, votes, trouble, ..Default::default() }
        });
    let replicas = replicas.collect();
    v1::Shard { name, shard, slot_first, slot_last, leader, replicas, ..Default::default() }
}

fn node_summary(node: &NodeOverview) -> v1::NodeSummary {
    let member = &node.member;
    let status = node.status.as_ref();
    let shards = status.map(|status| status.shards.as_slice()).unwrap_or_default();
    let leaders = shards.iter().filter(|shard| shard.role == ShardRole::Leader).count();
    v1::NodeSummary {
        id: member.node.to_cluster_name(),
        version: status.map(|status| status.version.clone()).unwrap_or_default(),
        address: member.http.clone(),
        resp: member.resp.clone(),
        peer: member.peer.clone(),
        zone: member.zone.clone(),
        ready: status.is_some_and(|status| status.ready),
        incarnation: member.incarnation,
        uptime_seconds: status.map_or(0, |status| status.uptime_seconds),
        shards: u32::try_from(shards.len()).unwrap_or(u32::MAX),
        leaders: u32::try_from(leaders).unwrap_or(u32::MAX),
        disk_bytes: shards.iter().map(|shard| shard.disk_bytes).sum(),
        read_only: status.and_then(|status| status.read_only.clone()),
        unreachable: node.unreachable.clone(),
        silent_seconds: match node.heard {
            Some(Heard::Nothing { seconds }) => Some(seconds),
            Some(Heard::Lately) | None => None,
        },
        leaving: member.status == MemberStatus::Draining,
        maintenance_until_micros: None,
    }
}

fn shard(shard: &ShardOverview) -> v1::Shard {
    let status = shard.status.as_ref();
    v1::Shard {
        name: ShardId::new(shard.shard).to_string(),
        shard: shard.shard,
        slot_first: u32::from(shard.slot_first),
        slot_last: u32::from(shard.slot_last),
        leader: shard.leader.map(NodeId::to_cluster_name).unwrap_or_default(),
        replicas: shard.replicas.iter().map(replica).collect(),
        applied: status.map_or(0, |status| status.applied),
        rows_estimate: status.map_or(0, |status| status.rows_estimate),
        disk_bytes: status.map_or(0, |status| status.disk_bytes),
        waiting: status.map_or(0, |status| count(status.waiting)),
        term: status.map_or(0, |status| status.term),
        trimming: status.is_some_and(|status| status.is_untrimmed),
    }
}

fn replica(replica: &ReplicaOverview) -> v1::Replica {
    v1::Replica {
        node: replica.node.to_cluster_name(),
        role: replica.role.map(ShardRole::name).unwrap_or_default().to_owned(),
        votes: replica.votes,
        lag: replica.lag,
        behind_millis: replica.behind_millis,
        trouble: replica.trouble.clone(),
    }
}

fn node_status(status: NodeStatus, metrics: NodeMetrics) -> v1::NodeStatus {
    v1::NodeStatus {
        shards: status.shards.into_iter().map(shard_status).collect(),
        id: status.id,
        version: status.version,
        started_at_micros: status.started_at_micros,
        uptime_seconds: status.uptime_seconds,
        data_dir: status.data_dir,
        fsync: status.fsync,
        read_only: status.read_only,
        tables: count(status.tables),
        memory: Some(memory_status(status.memory)),
        ready: status.ready,
        metrics: Some(node_metrics(metrics)),
    }
}

fn memory_status(memory: MemoryStatus) -> v1::MemoryStatus {
    v1::MemoryStatus {
        budget_bytes: count(memory.budget_bytes),
        cache_bytes: memory.cache_bytes,
        write_buffer_bytes: memory.write_buffer_bytes,
    }
}

fn shard_status(shard: ShardStatus) -> v1::ShardStatus {
    v1::ShardStatus {
        shard: shard.shard,
        slot_first: u32::from(shard.slot_first),
        slot_last: u32::from(shard.slot_last),
        role: shard.role.name().to_owned(),
        replicas: u32::try_from(shard.voters + shard.learners).unwrap_or(u32::MAX),
        applied: shard.applied,
        rows_estimate: shard.rows_estimate,
        disk_bytes: shard.disk_bytes,
        memory_bytes: shard.memory_bytes,
        waiting: count(shard.waiting),
        quarantined: shard.quarantined.or(shard.trouble),
        leader: shard.leader.map(NodeId::to_cluster_name).unwrap_or_default(),
        term: shard.term,
        last_index: shard.last_index,
        heard_millis_ago: shard.heard_millis_ago,
    }
}

const fn node_metrics(metrics: NodeMetrics) -> v1::NodeMetrics {
    v1::NodeMetrics {
        entries: metrics.entries,
        commands: metrics.commands,
        command_bytes: metrics.bytes,
        writes: metrics.writes,
        fsyncs: metrics.fsyncs,
        writer_busy_micros: metrics.writer_busy_micros,
    }
}

fn finding(finding: Finding) -> v1::Finding {
    let severity = match finding.severity {
        Severity::Info => v1::Severity::Info,
        Severity::Warning => v1::Severity::Warning,
        Severity::Critical => v1::Severity::Critical,
    };
    v1::Finding {
        severity: severity.into(),
        subject: finding.subject,
        message: finding.message,
        what_to_do: finding.advice,
    }
}

fn count(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
