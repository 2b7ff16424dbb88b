//! The findings of `doctor`: problems that an operator should know about, and their remedies.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use breccia_store::transient_remedy;
use breccia_types::time::CLOCK_JUMP_MAX;
use breccia_types::{AccessMode, MemberStatus, NodeId, RequestError, ShardId};
use futures::future::BoxFuture;
use serde::Serialize;

use crate::cluster::membership::Heard;
use crate::cluster::probe::Probes;
use crate::cluster::replica_health::ReplicaHealth;
use crate::cluster::upgrade::UpgradeStatus;
use crate::handles::ReportsHandle;
use crate::report::certificates::certificate_findings;
use crate::report::faults::{
    DIVERGENCE_ADVICE, connection_findings, damage_findings, damage_of, disk_findings,
    divergence_finding, link_findings, log_findings,
};
use crate::report::indexes::index_findings;
use crate::report::locks::lock_findings;
use crate::report::maintenance::maintenance_findings;
use crate::report::overview::{ClusterOverview, NodeOverview, ShardOverview};
use crate::report::passes::pass_findings;
use crate::report::settings::setting_findings;
use crate::report::shard_keys::shard_key_findings;
use crate::report::snapshots::snapshot_findings;
use crate::report::space::space_findings;
use crate::report::status::{HUNG, NodeStatus, StrandedShard};
use crate::report::storage::{read_only_advice, stall_finding};
use crate::report::transactions::transaction_findings;
use crate::report::zones::zone_findings;
use crate::storage::health::RESTART;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No action is urgent.
    Info,
    /// A problem that should be fixed before it affects clients.
    Warning,
    /// Something is out of service.
    Critical,
}

/// A condition that an operator should know about.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// The severity of the condition.
    pub severity: Severity,
    /// What the finding is about: `node` for the reporting node, any node by its address,
    /// `cluster`, or a shard such as `s3`.
    pub subject: String,
    /// A description of the condition.
    pub message: String,
    /// The recommended action.
    pub advice: String,
}

impl ReportsHandle {
    /// Checks this node and the cluster, and returns the findings, the most severe first.
    ///
    /// # Errors
    /// Fails if this node cannot determine its own status.
    pub fn doctor(&self) -> BoxFuture<'_, Result<Vec<Finding>, RequestError>> {
        Box::pin(async move {
            let (mut overview, view) = (self.overview().await?, &self.node.inner.shared.view);
            // Banned nodes remain members for a while, but need no attention.
            overview.nodes.retain(|node| !view.is_banned(node.member.node));
            let status = self.blocking_status().await?;
            let mut findings = self.node_findings(&status);
            findings.extend(self.task_findings(&overview).await);
            findings.extend(self.recovery_finding());
            findings.extend(self.backup_findings());
            findings.extend(self.table_findings());
            let (indexes, shard_keys) =
                tokio::join!(index_findings(&self.node), shard_key_findings(&self.node));
            findings.extend(indexes.into_iter().chain(shard_keys));
            findings.extend(pass_findings(&self.node).await);
            findings.extend(self.access_finding());
            findings.extend(self.authority_finding());
            findings.extend(self.clock_findings());
            let state = view.known_state()?;
            findings.extend(
                self.node
                    .inner
                    .shared
                    .network
                    .iter()
                    .flat_map(|it| connection_findings(it, &state)),
            );
            findings.extend(setting_findings(&overview, &state));
            findings.extend(self.service_findings(&overview).await);
            let (transactions, locks) = tokio::join!(
                transaction_findings(&self.node, &overview),
                lock_findings(&self.node)
            );
            findings.extend(transactions.into_iter().chain(locks));
            let (splits, space) =
                tokio::join!(self.node.splits().split_findings(), space_findings(&self.node));
            findings.extend(splits.into_iter().chain(space));
            findings.extend(node_list_findings(&overview));
            findings.extend(zone_findings(&overview, |it| state.weight(it).unwrap_or_default()));
            let now = self.node.clock().now();
            findings.extend(maintenance_findings(&overview, &state.maintenance, now));
            let probes = Probes::collect(&self.node.inner, &overview).await;
            findings.extend(certificate_findings(&overview, &probes, now));
            findings.extend(link_findings(&overview, &probes));
            findings.extend(disk_findings(&overview, &probes));
            findings.extend(log_findings(&overview, &probes));
            findings.extend(snapshot_findings(&overview, &probes));
            findings.extend(divergence_finding(&probes));
            // The level of a replica that is still empty says nothing about an upgrade.
            let upgrade =
                UpgradeStatus { level: state.level, ..UpgradeStatus::new(&overview, &probes) };
            findings.extend(upgrade_finding(&upgrade));
            for shard in &overview.shards {
                findings.extend(damage_findings(&overview, shard));
                findings.extend(shard_findings(&overview, shard, &probes));
            }
            let told = overview.nodes.iter().filter_map(|node| node.status.as_ref());
            for StrandedShard { shard, reason } in told.flat_map(|status| &status.stranded) {
                findings.push(Finding {
                    severity: Severity::Critical,
                    subject: ShardId::new(*shard).to_string(),
                    message: format!("cannot be repaired: {reason}"),
                    advice: "undo any drain or reduction of replicas, and restart the nodes that \
                             hold it, with their data directories; if those are lost for good, \
                             run `breccia recover`"
                        .into(),
                });
            }
            findings.sort_by_key(|finding| Reverse(finding.severity));
            Ok(findings)
        })
    }

    fn node_findings(&self, status: &NodeStatus) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(reason) = &status.read_only {
            findings.push(Finding {
                severity: Severity::Critical,
                subject: "node".into(),
                message: format!("rejects writes: {reason}"),
                advice: match self.node.inner.shared.health.failed() {
                    None => read_only_advice(reason).into(),
                    Some(_) if self.node.inner.shared.health.is_banned() => "stop this node".into(),
                    Some(_) => RESTART.into(),
                },
            });
        }
        let stalls = self.write_stalls().into_iter();
        findings.extend(stalls.filter_map(|(database, stall)| stall_finding(database, stall)));
        if self.node.inner.storage.options.fsync != crate::FsyncPolicy::Always {
            findings.push(Finding {
                severity: Severity::Warning,
                subject: "node".into(),
                message: format!("acknowledges writes before fsync (--fsync {})", status.fsync),
                advice: "use --fsync always if a power failure must not lose data".into(),
            });
        }
        if status.data_dir.is_none() {
            findings.push(Finding {
                severity: Severity::Warning,
                subject: "node".into(),
                message: "keeps its data in memory only".into(),
                advice: "start it with a data directory".into(),
            });
        }
        findings
    }

    fn recovery_finding(&self) -> Option<Finding> {
        self.node.inner.shared.view.is_recovering().then(|| Finding {
            severity: Severity::Critical,
            subject: "cluster".into(),
            message: "has an unfinished recovery: replicas do not move, and tables cannot change"
                .into(),
            advice: "if `breccia recover` is not running, run it again".into(),
        })
    }

    /// Reports unrestricted access, if the node may be reachable from other machines.
    fn access_finding(&self) -> Option<Finding> {
        let own = self.node.inner.cluster.member.borrow().clone();
        let is_near = |address: &String| {
            address.is_empty()
                || address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback())
        };
        if [own.http, own.resp, own.peer].iter().all(is_near) {
            return None;
        }
        let (severity, message) = match self.node.access().access_mode() {
            AccessMode::Open => {
                (Severity::Warning, "any client that can reach a node has full access")
            }
            AccessMode::Mixed => (Severity::Info, "clients that do not sign in have full access"),
            AccessMode::Required => return None,
        };
        Some(Finding {
            severity,
            subject: "cluster".into(),
            message: message.into(),
            advice: "create a user and a token for each client (`breccia user create`, `breccia \
                     token`), then run `breccia secure required`"
                .into(),
        })
    }

    /// Reports a CA that is still being distributed. That takes seconds if all nodes are running.
    fn authority_finding(&self) -> Option<Finding> {
        let state = self.node.inner.shared.view.state()?;
        let message = match &state.authorities {
            None if state.access == AccessMode::Open => return None,
            Some(agreed) if agreed.is_settled() => return None,
            Some(agreed) if agreed.is_required => {
                "its CA is being rotated; the old CA is still trusted"
            }
            _ => "its nodes still communicate in plain text: not all of them have the CA yet",
        };
        Some(Finding {
            severity: Severity::Warning,
            subject: "cluster".into(),
            message: message.into(),
            advice: "wait; start nodes that are down, or remove them with `breccia drain`".into(),
        })
    }

    fn clock_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let jump = self.node.inner.shared.clock.refused_jump_micros() / 1_000_000;
        if jump != 0 {
            findings.push(Finding {
                severity: Severity::Critical,
                subject: "node".into(),
                message: format!("the system clock jumped by {jump} s; the node ignores the jump"),
                advice: "correct the clock; if it is correct now, restart the node".into(),
            });
        }
        let lead = self.node.inner.shared.clock.lead();
        if lead > CLOCK_JUMP_MAX {
            findings.push(Finding {
                severity: Severity::Critical,
                subject: "node".into(),
                message: format!(
                    "its latest write is {} s ahead of the system clock",
                    lead.as_secs()
                ),
                advice: "correct the clock; until then, expiry is delayed by that difference"
                    .into(),
            });
        }
        findings
    }
}

const START_AGAIN: &str = "restart it; if its disk is lost, start a node with an empty data \
                           directory at its address, with --join; if it will not return, remove it \
                           with `breccia drain`";

fn silent_node(node: &NodeOverview, reason: &str) -> Finding {
    let (heard, advice) = match node.heard {
        Some(Heard::Lately) => (
            "; other nodes heard from it a moment ago".to_owned(),
            "restart it if it has stopped; if it is running, check the network: every node must be \
             able to connect to its --peer address over TCP",
        ),
        Some(Heard::Nothing { seconds }) => {
            (format!("; no node has heard from it for {seconds} s"), START_AGAIN)
        }
        None => (String::new(), START_AGAIN),
    };
    Finding {
        severity: Severity::Critical,
        subject: name_of(node),
        message: format!("does not respond: {reason}{heard}"),
        advice: advice.into(),
    }
}

fn node_list_findings(overview: &ClusterOverview) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in &overview.nodes {
        findings.extend(wrong_clock(node));
        if node.member.status == MemberStatus::Draining {
            findings.push(leaving_node(overview, node));
        } else if node.is_joining {
            findings.push(Finding {
                severity: Severity::Info,
                subject: name_of(node),
                message: "is joining the cluster".into(),
                advice: "no action needed: it receives its shards automatically".into(),
            });
        } else if let Some(reason) = &node.unreachable {
            findings.push(silent_node(node, reason));
        }
        if let Some(reason) = node.status.as_ref().and_then(|status| status.read_only.as_ref())
            && node.member.node != overview.node
        {
            findings.push(Finding {
                severity: Severity::Critical,
                subject: name_of(node),
                message: format!("rejects writes: {reason}"),
                advice: read_only_advice(reason).into(),
            });
        }
    }
    let wanted = usize::from(overview.replicas_wanted);
    let count = staying(overview);
    if count < wanted {
        let (have, missing) = match count {
            1 => ("each row has one copy".to_owned(), "two more nodes"),
            2 => (
                "each row has two copies, and writes depend on one node".to_owned(),
                "a third node",
            ),
            count => (format!("each row has {count} copies"), "more nodes"),
        };
        findings.push(Finding {
            severity: if count == 1 { Severity::Info } else { Severity::Warning },
            subject: "cluster".into(),
            message: format!("has {count} of the {wanted} nodes that its replicas need: {have}"),
            advice: format!("add {missing} with --join; until then keep a backup"),
        });
    }
    findings
}

fn wrong_clock(node: &NodeOverview) -> Option<Finding> {
    let correction = node.status.as_ref()?.clock_correction_millis;
    let seconds = (correction.unsigned_abs() + 500) / 1_000;
    let where_to = if correction < 0 { "ahead of" } else { "behind" };
    (correction != 0).then(|| Finding {
        severity: Severity::Critical,
        subject: name_of(node),
        message: format!(
            "its clock is {seconds} s {where_to} the other nodes: it uses their time and leads no \
             shards"
        ),
        advice: "correct its clock, for example with NTP, and restart the node".into(),
    })
}

/// Reports an upgrade that is in progress or held.
fn upgrade_finding(status: &UpgradeStatus) -> Option<Finding> {
    let newest = status.nodes.iter().filter_map(|node| node.level_known).max()?;
    if newest <= status.level {
        return None;
    }
    let (state, advice) = if status.level_known.is_none() {
        ("a node does not respond", "start that node with the new version, or drain it")
    } else if status.next_level().is_none() {
        (
            "some nodes still run the older version",
            "upgrade the remaining nodes one at a time: `breccia upgrade` shows which is next",
        )
    } else if status.is_held() {
        (
            "every node runs the new version, but --hold-upgrade keeps the old feature level",
            "when you are sure that you will not roll back, run `breccia upgrade finish`",
        )
    } else {
        ("every node runs the new version", "wait a few seconds for the feature level to rise")
    };
    Some(Finding {
        severity: Severity::Info,
        subject: "cluster".to_owned(),
        message: format!("is being upgraded, so SQL is unavailable: {state}"),
        advice: advice.to_owned(),
    })
}

fn leaving_node(overview: &ClusterOverview, node: &NodeOverview) -> Finding {
    let is_on_it = |shard: &&ShardOverview| {
        shard.shard != ShardId::META.get()
            && shard.replicas.iter().any(|replica| replica.node == node.member.node)
    };
    let (message, advice) = match (overview.shards.iter().filter(is_on_it).count(), &node.status) {
        (0, Some(_)) => (
            "is drained: it holds no shards".to_owned(),
            "stop it once `breccia safe-to-stop` agrees; the cluster then removes it",
        ),
        (0, None) => (
            "is drained and stopped".to_owned(),
            "no action needed: the cluster will remove it shortly",
        ),
        (shards, _) => (
            format!("is being drained: it still holds {shards} of the shards"),
            "wait; if the number does not decrease, see `breccia plan` and the other findings",
        ),
    };
    Finding { severity: Severity::Info, subject: name_of(node), message, advice: advice.into() }
}

/// The number of nodes that are not being drained.
fn staying(overview: &ClusterOverview) -> usize {
    let stays = |node: &&NodeOverview| node.member.status == MemberStatus::Active;
    overview.nodes.iter().filter(stays).count()
}

/// The name of a node in findings, which is its peer address.
pub(super) fn name_of(node: &NodeOverview) -> String {
    format!("node {}", node.member.peer)
}

/// Whether a node reports its replica of a shard as damaged.
fn is_damaged(overview: &ClusterOverview, shard: u32, node: NodeId) -> bool {
    let status = overview.nodes.iter().find(|of| of.member.node == node);
    let status = status.and_then(|of| of.status.as_ref());
    let mut shards = status.iter().flat_map(|status| status.shards.iter().chain(&status.meta));
    shards.any(|of| of.shard == shard && of.quarantined.is_some())
}

fn shard_findings(
    overview: &ClusterOverview,
    shard: &ShardOverview,
    probes: &Probes,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut find = |severity, message: String, advice: &str| {
        let subject = ShardId::new(shard.shard).to_string();
        findings.push(Finding { severity, subject, message, advice: advice.to_owned() });
    };
    for replica in shard.replicas.iter().filter(|replica| damage_of(replica).is_none()) {
        let node = replica.node;
        if let Some(reason) = replica.trouble.as_ref().filter(|it| *it != HUNG) {
            let is_only = shard.replicas.len() == 1;
            let message = match is_only {
                true => format!("is out of service: {reason}"),
                false => format!("the replica on {node} is out of service: {reason}"),
            };
            // Never advise discarding data that is intact.
            let advice = match (is_damaged(overview, shard.shard, node), is_only) {
                _ if probes.is_contradicted(node, ShardId::new(shard.shard)) => DIVERGENCE_ADVICE,
                (false, _) => transient_remedy(reason).unwrap_or(
                    "fix the cause on that node, such as a full disk or an older version; the \
                     replica then continues automatically",
                ),
                (true, _) if !probes.is_corrupt(node, ShardId::new(shard.shard)) => RESTART,
                (true, true) => {
                    "restore the shard from a backup; the other shards are not affected"
                }
                (true, false) => {
                    "wait: it is rebuilt from the other replicas, which continue to serve \
                     requests; if that does not happen, restart that node with an empty data \
                     directory and --join"
                }
            };
            find(Severity::Critical, message, advice);
        }
        let behind = replica.behind_millis.map(Duration::from_millis).unwrap_or_default();
        if shard.leader.is_some()
            && !ReplicaHealth::reported(replica).is_recent()
            && replica.trouble.is_none()
        {
            let (seconds, lag) = (behind.as_secs(), replica.lag.unwrap_or(0));
            find(
                Severity::Warning,
                format!("the replica on {node} is {seconds} s and {lag} entries behind"),
                "wait: it is catching up; if it does not, check that node's disk, network and log",
            );
        }
    }
    if shard.leader.is_none() {
        find(
            Severity::Critical,
            "has no leader: it accepts no writes and only stale reads".into(),
            "start the nodes that hold it: a majority of its replicas must be running and \
             connected; if a majority is lost for good, run `breccia recover`",
        );
    }
    let nodes = staying(overview).min(usize::from(overview.replicas_wanted));
    let voters = shard.replicas.iter().filter(|replica| replica.votes).count();
    // Two nodes have one voter and one learner by design, which the cluster's finding reports.
    if nodes >= 3 && voters < nodes - usize::from(nodes.is_multiple_of(2)) {
        find(
            Severity::Warning,
            format!("has {voters} of {nodes} voting replicas"),
            "wait: missing replicas are rebuilt as long as all nodes respond; see the findings for \
             the nodes",
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use breccia_types::Member;

    use super::*;
    use crate::NodeConfig;
    use crate::cluster::probe::Probe;
    use crate::report::overview::ReplicaOverview;

    fn node(node: u64) -> NodeOverview {
        let member = Member { node: NodeId::new(node), ..Member::default() };
        NodeOverview { member, status: None, unreachable: None, is_joining: false, heard: None }
    }

    fn overview(nodes: Vec<NodeOverview>) -> ClusterOverview {
        ClusterOverview {
            cluster: String::new(),
            node: NodeId::new(1),
            epoch: 1,
            replicas_wanted: 1,
            nodes,
            shards: Vec::new(),
        }
    }

    #[test]
    fn a_node_that_joins_is_no_trouble_and_one_that_was_just_killed_may_have_ended() {
        let silent = || Some("connection refused".to_owned());
        let joining = NodeOverview { unreachable: silent(), is_joining: true, ..node(2) };
        let killed = NodeOverview { unreachable: silent(), heard: Some(Heard::Lately), ..node(3) };
        let findings = node_list_findings(&overview(vec![node(1), joining, killed]));
        let severities: Vec<_> = findings.iter().map(|finding| finding.severity).collect();
        assert_eq!(severities, [Severity::Info, Severity::Critical]);
        assert!(findings.iter().any(|finding| finding.advice.starts_with("restart it")));
    }

    fn replica(node: u64) -> ReplicaOverview {
        ReplicaOverview {
            node: NodeId::new(node),
            votes: true,
            role: None,
            lag: None,
            behind_millis: None,
            trouble: None,
        }
    }

    /// A shard that the first node leads.
    fn shard(replicas: Vec<ReplicaOverview>) -> ShardOverview {
        let (leader, status) = (Some(NodeId::new(1)), None);
        ShardOverview { shard: 3, slot_first: 0, slot_last: 1, leader, replicas, status }
    }

    #[test]
    fn a_replica_that_lags_is_named_and_one_that_is_a_little_behind_is_not() {
        let behind = |node, millis| ReplicaOverview {
            lag: Some(2),
            behind_millis: Some(millis),
            ..replica(node)
        };
        let shard = shard(vec![replica(1), behind(2, 60_000), behind(3, 4_000)]);
        let findings =
            shard_findings(&overview(vec![node(1), node(2), node(3)]), &shard, &Probes::default());
        let messages: Vec<_> = findings.iter().map(|finding| finding.message.as_str()).collect();
        let named = format!("the replica on {} is 60 s and 2 entries behind", NodeId::new(2));
        assert_eq!(messages, [named]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_advice_for_a_stopped_replica_does_not_depend_on_the_words_of_its_error() {
        let node = crate::Node::open(NodeConfig::in_memory()).await.expect("opens");
        let local = node.shards().remove(0);
        local.data.health.quarantine(local.id(), "IO error: 9.sst is missing".to_owned());
        let overview = node.reports().overview().await.expect("an overview");
        let shard = overview.shards.iter().find(|it| it.shard == local.id().get()).expect("listed");
        let advice = |probes: &Probes| shard_findings(&overview, shard, probes).remove(0).advice;
        let probes = Probes::collect(&node.inner, &overview).await;
        assert!(advice(&probes).starts_with("restore the shard"));
        assert_eq!(advice(&Probes([(node.id(), Probe::default())].into())), RESTART);
        node.shutdown().await;
    }

    #[test]
    fn only_damaged_data_is_to_be_thrown_away() {
        let trouble = Some("waiting for disk space".to_owned());
        let full = |node| ReplicaOverview { trouble: trouble.clone(), ..replica(node) };
        let shard = shard(vec![full(1), full(2)]);
        let findings =
            shard_findings(&overview(vec![node(1), node(2)]), &shard, &Probes::default());
        assert!(!findings.is_empty());
        assert!(findings.iter().all(|of| of.severity == Severity::Critical));
        assert!(findings.iter().all(|of| !of.advice.contains("empty data directory")));
    }
}
