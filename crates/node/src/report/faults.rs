//! Reports partial failures, which clients may not have noticed yet: damaged files, slow disks,
//! broken links and conflicting histories.

use std::collections::BTreeSet;

use breccia_meta::ClusterState;
use breccia_transport::TcpTransport;
use breccia_transport::tcp::{RejectedConnection, Rejection};
use breccia_types::ShardId;

use crate::cluster::probe::Probes;
use crate::report::doctor::{Finding, Severity, name_of};
use crate::report::overview::{ClusterOverview, ReplicaOverview, ShardOverview};
use crate::report::status::{DAMAGE_PREFIX, HUNG};

pub(super) const DIVERGENCE_ADVICE: &str =
    "follow \"Conflicting histories\" in docs/troubleshooting.md";

/// Reports each running node that cannot connect to other running nodes.
pub(super) fn link_findings(overview: &ClusterOverview, probes: &Probes) -> Vec<Finding> {
    let findings = overview.nodes.iter().filter_map(|from| {
        let members = overview.nodes.iter().map(|to| &to.member);
        let blocked = members.filter(|to| probes.is_blocked(from.member.node, to.node));
        let addresses: Vec<_> = blocked.map(|to| to.peer.as_str()).collect();
        (!addresses.is_empty()).then(|| Finding {
            severity: Severity::Warning,
            subject: name_of(from),
            message: format!("cannot connect to {}", addresses.join(", ")),
            advice: "check the firewalls and routes between these nodes: every node must be able \
                     to connect to the --peer address of every other node"
                .into(),
        })
    });
    findings.collect()
}

/// Reports connections to or from other nodes that were rejected.
pub(super) fn connection_findings(network: &TcpTransport, state: &ClusterState) -> Vec<Finding> {
    let finding = |RejectedConnection { address, rejection, .. }| {
        let advice = match &rejection {
            // A new member has replaced the node at that address.
            Rejection::OtherNode { found, .. } if state.members.contains_key(found) => return None,
            Rejection::Banned { .. } => "stop the banned node",
            Rejection::OtherArchitecture { .. } => "move the node to a machine like the others",
            _ => {
                "check that each node has its own data directory, and that all addresses belong to \
                 nodes of one cluster"
            }
        };
        Some(Finding {
            severity: Severity::Warning,
            subject: "node".into(),
            message: format!("a connection with {address} was rejected: {rejection}"),
            advice: advice.into(),
        })
    };
    network.status().rejected.into_iter().filter_map(finding).collect()
}

/// Reports the nodes whose disks are hung or slow, or have been a moment ago.
pub(super) fn disk_findings(overview: &ClusterOverview, probes: &Probes) -> Vec<Finding> {
    let findings = overview.nodes.iter().filter_map(|node| {
        let disk = probes.0.get(&node.member.node)?.disk;
        let (pending, own) = (disk.pending.as_secs(), disk.fastest.as_millis());
        let (severity, message) = if disk.is_hung {
            (
                Severity::Critical,
                format!("{HUNG}: a write or sync has been waiting for {pending} s"),
            )
        } else if disk.is_suspect() {
            let others = disk.slower_than.map(|it| it.as_millis().max(1));
            let others = others.map(|it| format!(", but {it} ms on the other nodes"));
            let others = others.unwrap_or_default();
            let severity = if disk.is_avoided { Severity::Warning } else { Severity::Info };
            let prefix = if disk.is_avoided { "its disk is slow: " } else { "" };
            (severity, format!("{prefix}a sync takes {own} ms{others}"))
        } else if disk.is_avoided {
            (Severity::Info, "its disk has recovered; it leads again within a minute".to_owned())
        } else {
            return None;
        };
        let advice = "check the kernel log, the volume's I/O limits and other users of the disk; \
                      if it is failing, replace the node";
        Some(Finding { severity, subject: name_of(node), message, advice: advice.into() })
    });
    findings.collect()
}

/// Reports the nodes in whose Raft log the scrub has found damage.
pub(super) fn log_findings(overview: &ClusterOverview, probes: &Probes) -> Vec<Finding> {
    let findings = overview.nodes.iter().filter_map(|node| {
        let damage = probes.0.get(&node.member.node)?.log_damage.as_ref()?;
        Some(Finding {
            severity: Severity::Critical,
            subject: name_of(node),
            message: format!(
                "its Raft log is damaged, so it may fail or not start again: {damage}"
            ),
            advice: "follow \"The Raft log is damaged\" in docs/troubleshooting.md".into(),
        })
    });
    findings.collect()
}

/// Reports the shards whose replicas have had different committed entries.
pub(super) fn divergence_finding(probes: &Probes) -> Option<Finding> {
    let shards: BTreeSet<_> = probes.0.values().flat_map(|probe| &probe.diverged).collect();
    let shards: Vec<_> = shards.into_iter().map(ToString::to_string).collect();
    (!shards.is_empty()).then(|| Finding {
        severity: Severity::Critical,
        subject: "cluster".into(),
        message: format!(
            "acknowledged writes may be lost in any shard: {} had conflicting histories, so a \
             node was started from an old copy of its disk, or its disk does not sync",
            shards.join(", ")
        ),
        advice: DIVERGENCE_ADVICE.into(),
    })
}

/// Describes the damage of a replica that has a damaged file but is still in service.
pub(super) fn damage_of(replica: &ReplicaOverview) -> Option<&str> {
    replica.trouble.as_ref()?.strip_prefix(DAMAGE_PREFIX)
}

/// Reports the replicas of a shard that have a damaged file but are still in service.
pub(super) fn damage_findings(overview: &ClusterOverview, shard: &ShardOverview) -> Vec<Finding> {
    let mut voters = shard.replicas.iter().filter(|replica| replica.votes);
    let has_intact_copy = shard.replicas.iter().any(|it| it.role.is_some() && it.trouble.is_none());
    let (severity, advice) = match voters.any(|voter| damage_of(voter).is_none()) {
        false if has_intact_copy => (
            Severity::Critical,
            "no voting replica is intact, so backups fail, but a replica without a vote may be; \
             follow \"No replica is intact\" in docs/troubleshooting.md",
        ),
        true => (
            Severity::Warning,
            "check that node's disk; the replica is rebuilt automatically as soon as all other \
             replicas of the shard are running and up to date",
        ),
        false => (
            Severity::Critical,
            "no voting replica is intact, so backups fail, and a read of the damaged block takes \
             the shard out of service; restore the last backup, or follow \"No replica is intact\" \
             in docs/troubleshooting.md",
        ),
    };
    let findings = shard.replicas.iter().filter_map(|replica| {
        let damage = damage_of(replica)?;
        let node = name_of(overview.nodes.iter().find(|it| it.member.node == replica.node)?);
        let message = format!("the replica on {node} is damaged: {damage}");
        let subject = ShardId::new(shard.shard).to_string();
        Some(Finding { severity, subject, message, advice: advice.into() })
    });
    findings.collect()
}
