//! Asks every node what an overview cannot show, above all which other nodes it can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_transport::Transport;
use breccia_types::{NodeId, ShardId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::cluster::control::{Answer, Ask, AskError, ask};
use crate::node::NodeInner;
use crate::report::certificates::CertificateStatus;
use crate::report::overview::ClusterOverview;
use crate::storage::disk_health::DiskReport;
use crate::storage::local::LocalShard;

/// How long a node keeps trying to reach another one, which may just have restarted.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// What one node reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Probe {
    /// The nodes to which it cannot send requests.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// The shards whose replicas on the node have not caught up since they were opened.
    pub(crate) starting: BTreeSet<ShardId>,
    /// The shards in which the node has seen conflicting histories.
    pub(crate) diverged: BTreeSet<ShardId>,
    /// The shards whose replicas on the node are out of service because of such a conflict.
    pub(crate) contradicted: BTreeSet<ShardId>,
    /// The shards whose data on the node is known to be damaged.
    pub(crate) corrupt: BTreeSet<ShardId>,
    /// The damage that the scrub has found in the node's Raft log.
    pub(crate) log_damage: Option<String>,
    pub(crate) disk: DiskReport,
    /// The running backup, if it would fail without the node.
    pub(crate) backup: Option<u64>,
    /// The age of the oldest snapshot that a query is reading on the node, in seconds.
    pub(crate) longest_query_seconds: Option<u64>,
    /// The time since the node last ended snapshots to free disk space, in seconds.
    pub(crate) snapshots_ended_seconds: Option<u64>,
    /// The certificate that an operator has given the node.
    pub(crate) certificate: Option<CertificateStatus>,
    /// Whether the node is about to shut down.
    pub(crate) is_stopping: bool,
    /// Whether the node did not respond to the probe, so that its links are unknown.
    pub(crate) is_silent: bool,
}

/// The reports of the nodes.
#[derive(Debug, Default)]
pub(crate) struct Probes(pub(crate) BTreeMap<NodeId, Probe>);

impl Probe {
    /// Probes this node's replicas, and its links to `peers`.
    pub(crate) async fn run(inner: &NodeInner, mut peers: BTreeSet<NodeId>) -> Self {
        let node = &inner.shared;
        peers.remove(&node.id);
        let probing: Vec<_> =
            peers.iter().map(|to| reaches(node.transport.as_ref(), *to)).collect();
        let reached = join_all(probing).await;
        let unreachable = peers.into_iter().zip(reached).filter(|(_, is_reached)| !is_reached);
        let shards = node.shards.load();
        let starting = shards.iter().filter(|(_, local)| local.group.staleness().is_none());
        let diverged = shards.values().filter(|local| local.group.has_seen_divergence());
        let contradicted = shards.values().filter(|local| local.group.is_diverged());
        let coordinates = shards.get(&ShardId::META).is_some_and(LocalShard::is_led_here);
        let running = node.view.state().filter(|state| state.backups.running_since.is_some());
        let backup = running.map(|state| state.backups.latest);
        let corrupt = shards.values().filter(|local| {
            local.data.health.quarantined().is_some() || local.data.health.damage().is_some()
        });
        let leases = &inner.requests.local_reducer.leases;
        Self {
            corrupt: corrupt.map(LocalShard::id).collect(),
            longest_query_seconds: leases.longest_use().map(|age| age.as_secs()),
            snapshots_ended_seconds: leases.ended().last_at.map(|at| at.elapsed().as_secs()),
            certificate: node.certificates.first_to_expire(),
            is_stopping: node.health.is_stopping(),
            diverged: diverged.map(LocalShard::id).collect(),
            contradicted: contradicted.map(LocalShard::id).collect(),
            log_damage: node.health.log_damage.load().as_deref().cloned(),
            disk: node.health.disk.report(),
            backup: backup.filter(|number| coordinates || inner.backups.is_uploading(*number)),
            is_silent: false,
            unreachable: unreachable.map(|(peer, _)| peer).collect(),
            starting: starting.map(|(shard, _)| *shard).collect(),
        }
    }
}

async fn reaches(transport: &dyn Transport, to: NodeId) -> bool {
    let trying = async {
        while let Err(AskError::Transport(_)) = ask(transport, to, &Ask::Clock, LINK_TIMEOUT).await
        {
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(LINK_TIMEOUT, trying).await.is_ok()
}

impl Probes {
    /// Probes the nodes that responded to an overview.
    pub(crate) async fn collect(own: &NodeInner, overview: &ClusterOverview) -> Self {
        let running = overview.nodes.iter().filter(|node| node.status.is_some());
        let peers: BTreeSet<_> = running.map(|node| node.member.node).collect();
        let probing: Vec<_> = peers.iter().map(|to| request(own, *to, peers.clone())).collect();
        let reports = join_all(probing).await;
        Self(peers.into_iter().zip(reports).collect())
    }

    /// Whether `from` has reported that it cannot reach `to`.
    pub(crate) fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.0.get(&from).is_some_and(|probe| probe.unreachable.contains(&to))
    }

    /// Whether two nodes can reach each other. Replication needs both directions.
    pub(crate) fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let is_silent = |node| self.0.get(&node).is_some_and(|probe| probe.is_silent);
        !is_silent(one)
            && !is_silent(other)
            && !self.is_blocked(one, other)
            && !self.is_blocked(other, one)
    }

    /// Whether a replica is out of service because its history conflicts with the shard's.
    pub(crate) fn is_contradicted(&self, node: NodeId, shard: ShardId) -> bool {
        self.0.get(&node).is_some_and(|probe| probe.contradicted.contains(&shard))
    }

    /// Whether the data of a replica is known to be damaged.
    pub(crate) fn is_corrupt(&self, node: NodeId, shard: ShardId) -> bool {
        self.0.get(&node).is_some_and(|probe| probe.corrupt.contains(&shard))
    }

    /// Whether a node is about to shut down.
    pub(crate) fn is_stopping(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|probe| probe.is_stopping)
    }

    /// Whether a replica has not caught up since it was opened.
    pub(crate) fn is_starting(&self, node: NodeId, shard: ShardId) -> bool {
        self.0.get(&node).is_some_and(|probe| probe.starting.contains(&shard))
    }
}

async fn request(own: &NodeInner, to: NodeId, peers: BTreeSet<NodeId>) -> Probe {
    if to == own.shared.id {
        return Probe::run(own, peers).await;
    }
    match ask(own.shared.transport.as_ref(), to, &Ask::Probe { peers }, PROBE_TIMEOUT).await {
        Ok(Answer::Probe { probe }) => probe,
        _ => Probe { is_silent: true, ..Probe::default() },
    }
}
