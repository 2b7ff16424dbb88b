//! Upgrades: the nodes get a new version, and then the cluster's feature level is raised.
//!
//! The level of the meta shard rises first, and the leader of every other shard follows it. It
//! rises in up to two steps:
//!
//! 1. Data below [`Level::PREVIOUS_RELEASE`] is raised to that level as soon as the meta shard has
//!    a leader. Until then, nodes connect only to their own version, and shards accept no commands.
//! 2. Once every node supports [`Level::KNOWN`], the cluster is raised to it, unless a node holds
//!    the upgrade. From then on, nodes of the previous release are rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_replication::ShardConsensus;
use breccia_replication::raft::Leadership;
use breccia_shard::upgrade::{has_changed, level_of, raise_cluster_to, raise_to};
use breccia_transport::TcpTransport;
use breccia_types::{Level, Member, RequestError, Right, ShardId};
use futures::future::{BoxFuture, join_all};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::base::context;
use crate::base::outcome::applied;
use crate::base::view::ClusterView;
use crate::cluster::join;
use crate::cluster::probe::Probes;
pub use crate::cluster::stopping::StopCheck;
use crate::handles::ClusterHandle;
use crate::node::{Node, WeakNode};
use crate::report::overview::ClusterOverview;
use crate::storage::replicas::ShardMap;

/// How often a node checks whether the shards that it leads are below the cluster's feature level.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often it checks while the cluster accepts no commands because of its level.
const LOOK_AT_OLD_DATA_EVERY: Duration = Duration::from_millis(50);
/// How often the leader of the meta shard asks the nodes for their versions during an upgrade.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// How long a starting node waits for the level to rise, before it leaves that to the background.
const START_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long raising a shard's feature level may take before it is retried.
const RAISED_WITHIN: Duration = Duration::from_secs(10);
/// How often finishing an upgrade is attempted while the members change. A restarted node registers
/// its incarnation and then its addresses, and may do both after it has become ready.
const FINISH_ATTEMPTS: usize = 5;

/// The progress of a cluster's upgrade.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct UpgradeStatus {
    /// The feature level that every shard has reached.
    pub level: Level,
    /// The highest feature level that every node supports; `None` if a node does not respond.
    pub level_known: Option<Level>,
    /// The version of each node.
    pub nodes: Vec<NodeVersion>,
}

/// The version of a node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeVersion {
    /// The node.
    pub member: Member,
    /// The version of Breccia that the node runs; `None` if the node does not respond.
    pub version: Option<String>,
    /// The highest feature level that the node supports; `None` if the node does not respond.
    pub level_known: Option<Level>,
    /// Whether the node keeps the level from rising by itself.
    pub holds_upgrade: bool,
    /// The shards that would have no majority if the node were stopped now, followed by `backup N`
    /// if the running backup would fail.
    pub needed_by: Vec<String>,
}

impl UpgradeStatus {
    pub(crate) fn new(overview: &ClusterOverview, probes: &Probes) -> Self {
        let nodes = overview.nodes.iter().map(|node| {
            let status = node.status.as_ref();
            let member = node.member.clone();
            let StopCheck { needed_by, backup, .. } =
                StopCheck::new(member.clone(), overview, probes);
            let backup = backup.map(|number| format!("backup {number}"));
            NodeVersion {
                version: status.map(|status| status.version.clone()),
                level_known: status.map(|status| status.level_known),
                holds_upgrade: status.is_some_and(|status| status.holds_upgrade),
                needed_by: needed_by.iter().map(ToString::to_string).chain(backup).collect(),
                member,
            }
        });
        let nodes: Vec<_> = nodes.collect();
        let level_known = nodes.iter().map(|node| node.level_known).min().flatten();
        let statuses = overview.shards.iter().filter_map(|shard| shard.status.as_ref());
        let level = statuses.map(|status| status.level).min().unwrap_or_default();
        Self { level, level_known, nodes }
    }

    /// Returns the feature level to which the cluster can be raised now, if there is one.
    #[must_use]
    pub fn next_level(&self) -> Option<Level> {
        self.level_known.filter(|known| *known > self.level)
    }

    /// Whether a node keeps the level from rising by itself.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.nodes.iter().any(|node| node.holds_upgrade)
    }
}

impl ClusterHandle {
    /// Returns the cluster's feature level, as far as this node knows.
    #[must_use]
    pub fn cluster_level(&self) -> Level {
        self.node.inner.shared.view.state().map(|state| state.level).unwrap_or_default()
    }

    /// Whether this node knows that the cluster has the highest feature level of this version.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.node
            .inner
            .shared
            .view
            .present()
            .as_ref()
            .is_some_and(|state| state.level == Level::KNOWN)
    }

    /// Checks that SQL is available, which it is only once the cluster is upgraded.
    ///
    /// # Errors
    /// [`RequestError::UpgradeUnfinished`], or any error of reading the meta shard.
    pub async fn check_sql_available(&self) -> Result<(), RequestError> {
        if !self.is_upgraded() {
            // The upgrade may just have been finished through another node.
            Box::pin(self.node.refresh()).await?;
        }
        if self.is_upgraded() { Ok(()) } else { Err(RequestError::UpgradeUnfinished) }
    }

    pub(crate) fn holds_upgrade(&self) -> bool {
        self.node.inner.cluster.options.holds_upgrade.load(Ordering::Relaxed)
    }

    /// Ends the hold of [`NodeConfig::holds_upgrade`](crate::NodeConfig::holds_upgrade), and finishes
    /// the upgrade if it was waiting only for this node. A program whose start can still fail after
    /// [`Node::open`] holds the upgrade until then, so that it can be rolled back.
    pub fn release_upgrade(&self) -> BoxFuture<'_, ()> {
        self.node.inner.cluster.options.holds_upgrade.store(false, Ordering::Relaxed);
        Box::pin(finish_at_start(&self.node))
    }

    /// Returns the progress of the cluster's upgrade.
    ///
    /// # Errors
    /// As [`ReportsHandle::overview`](crate::handles::ReportsHandle::overview).
    pub fn upgrade_status(&self) -> BoxFuture<'_, Result<UpgradeStatus, RequestError>> {
        Box::pin(async move {
            let overview = self.node.reports().overview().await?;
            let probes = Probes::collect(&self.node.inner, &overview).await;
            Ok(UpgradeStatus::new(&overview, &probes))
        })
    }

    /// Raises the cluster to the highest feature level that all nodes support, even if the upgrade
    /// is held, and returns the new status. This cannot be undone: from then on, older versions are
    /// rejected. Nothing changes while the nodes support different levels.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a node does not respond or nodes keep starting during
    /// the call, or any error of writing to the meta shard.
    pub fn finish_upgrade(&self) -> BoxFuture<'_, Result<UpgradeStatus, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            finish(&self.node, Holds::Override).await
        })
    }
}

/// Whether an attempt to finish an upgrade yields to the nodes that hold it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holds {
    Respect,
    Override,
}

/// Raises the level before a node serves clients, so that the upgrade is finished by the time that
/// the last node has started.
pub(crate) async fn finish_at_start(node: &Node) {
    if node.cluster().is_upgraded() || node.leader(ShardId::META).is_none() {
        return;
    }
    let raising = async {
        let view = &node.inner.shared.view;
        view.wait_until(START_DELAY_MAX, |state| state.level >= Level::PREVIOUS_RELEASE).await;
        finish_unless_held(node).await;
    };
    // `finish_when_ready` takes over.
    let _ = tokio::time::timeout(START_DELAY_MAX, raising).await;
}

/// Watches an upgrade, and finishes it if this node leads the meta shard and every node is ready.
pub(crate) async fn finish_when_ready(node: WeakNode, stop: CancellationToken) {
    let finishing = async {
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            let Some(node) = node.upgrade().map(Node::of) else { return };
            let shared = &node.inner.shared;
            // A member that did not respond at the start may show that only this node is behind.
            if let Some((network, state)) = shared.network.as_ref().zip(shared.view.state())
                && let Err(error) = join::check_level(network, shared.id, &state).await
            {
                tracing::error!(%error, "cannot upgrade the cluster");
            }
            if !node.cluster().is_upgraded() && node.leads(ShardId::META) {
                finish_unless_held(&node).await;
            }
        }
    };
    stop.run_until_cancelled(finishing).await;
}

async fn finish_unless_held(node: &Node) {
    if !node.cluster().holds_upgrade()
        && let Err(error) = finish(node, Holds::Respect).await
    {
        tracing::debug!(%error, "cannot finish the upgrade yet");
    }
}

fn finish(node: &Node, holds: Holds) -> BoxFuture<'_, Result<UpgradeStatus, RequestError>> {
    Box::pin(async move {
        for _ in 0..FINISH_ATTEMPTS {
            if let Some(status) = try_finish(node, holds).await? {
                return Ok(status);
            }
        }
        Err(RequestError::rejected(
            "a node was started in the meantime; run `breccia upgrade finish` again",
        ))
    })
}

/// Checks the version of every node, and raises the cluster's feature level if all support the next
/// one. Returns `None`, having changed nothing, if the members changed after they were checked.
async fn try_finish(node: &Node, holds: Holds) -> Result<Option<UpgradeStatus>, RequestError> {
    node.refresh().await?;
    let state = node.inner.shared.view.state();
    let mut status = node.cluster().upgrade_status().await?;
    if status.level_known.is_none() {
        return Err(unanswered(&status));
    }
    // Raising the level part of the way would be irreversible, and finish nothing.
    if status.nodes.iter().any(|version| version.level_known != status.level_known) {
        return Ok(Some(status));
    }
    if holds == Holds::Respect && status.is_held() {
        return Ok(Some(status));
    }
    let Some((next, state)) = status.next_level().zip(state) else { return Ok(Some(status)) };
    // Only the other shards are behind, and their leaders follow by themselves.
    if state.level >= next {
        status.level = next;
        return Ok(Some(status));
    }
    let deadline = context::write_deadline();
    let raise = raise_cluster_to(next, state.members_digest);
    let outcomes = node.inner.requests.router.write(ShardId::META, vec![raise], deadline).await?;
    if has_changed(&applied(ShardId::META, outcomes.into_iter().next())?) {
        return Ok(None);
    }
    tracing::info!(level = %next, "finished the upgrade; older versions are now rejected");
    node.access().audit(format!("finish the upgrade to level {next}")).await;
    node.refresh().await?;
    status.level = next;
    Ok(Some(status))
}

/// The error for nodes that do not respond, whose supported feature level is therefore unknown.
fn unanswered(status: &UpgradeStatus) -> RequestError {
    let silent = status.nodes.iter().filter(|node| node.level_known.is_none());
    let silent: Vec<_> = silent.map(|node| node.member.peer.as_str()).collect();
    let reason = format!(
        "no response from {}; restart each such node, or remove it with `breccia drain`",
        silent.join(", ")
    );
    RequestError::rejected(reason)
}

/// Rejects nodes that do not support the cluster's feature level, and raises the shards that this
/// node leads to that level, until stopped.
pub(crate) async fn follow_level(
    shards: ShardMap,
    cluster: Arc<ClusterView>,
    network: Option<TcpTransport>,
    stop: CancellationToken,
) {
    // A replica's level only increases, so it need not be checked again once it has the level.
    // A recovery can restart a shard at the initial level, but only with a new replica.
    let mut followed = BTreeMap::new();
    let mut changes = cluster.changes();
    let mut next = async || {
        let is_old = cluster.state().is_some_and(|state| state.level < Level::PREVIOUS_RELEASE);
        let pause = if is_old { LOOK_AT_OLD_DATA_EVERY } else { LOOK_EVERY };
        // A change and a timeout both start the next check.
        let _ = tokio::time::timeout(pause, changes.changed()).await;
    };
    while stop.run_until_cancelled(next()).await.is_some() {
        let Some(level) = cluster.state().map(|state| state.level) else { continue };
        // Reject older nodes first, so that none of them receives the new level.
        if let Some(network) = network.as_ref().filter(|_| level >= Level::PREVIOUS_RELEASE) {
            network.require_level(level);
        }
        let shards = shards.load_full();
        let led = shards.values().filter(|shard| shard.group.leadership() == Leadership::Own);
        let mut behind = Vec::new();
        for shard in led {
            // No connected node lacks the level of the previous release.
            let level = if shard.id() == ShardId::META {
                level.max(Level::PREVIOUS_RELEASE)
            } else {
                level
            };
            let reached = (shard.group.replica(), level);
            if followed.get(&shard.id()) == Some(&reached) {
                continue;
            }
            match level_of(shard.data.engine().as_ref()) {
                Ok(now) if now < level => behind.push(shard.group.propose(vec![raise_to(level)])),
                Ok(_) => {
                    followed.insert(shard.id(), reached);
                }
                // The shard's health reports read errors.
                Err(_) => {}
            }
        }
        let raising = join_all(behind);
        // Shards that time out or fail are retried in the next iteration.
        let _ = stop.run_until_cancelled(tokio::time::timeout(RAISED_WITHIN, raising)).await;
    }
}

/// The level that other nodes must support, in a cluster at `level`.
pub(crate) fn level_required_of_peers(level: Level) -> Level {
    if level < Level::PREVIOUS_RELEASE { Level::KNOWN } else { level }
}
