//! Reports partial failures, which clients may not have noticed yet: damaged files and broken links.

use breccia_types::ShardId;

use crate::cluster::probe::Probes;
use crate::report::doctor::{Finding, Severity, name_of};
use crate::report::overview::{ClusterOverview, ReplicaOverview, ShardOverview};
use crate::report::status::DAMAGE_PREFIX;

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

/// Describes the damage of a replica that has a damaged file but is still in service.
pub(super) fn damage_of(replica: &ReplicaOverview) -> Option<&str> {
    replica.trouble.as_ref()?.strip_prefix(DAMAGE_PREFIX)
}

/// Reports the replicas of a shard that have a damaged file but are still in service.
pub(super) fn damage_findings(overview: &ClusterOverview, shard: &ShardOverview) -> Vec<Finding> {
    let mut voters = shard.replicas.iter().filter(|replica| replica.votes);
    let (severity, advice) = match voters.any(|voter| damage_of(voter).is_none()) {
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
