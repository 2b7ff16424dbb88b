//! Rolling upgrades: the nodes are upgraded one at a time, and then the feature level is raised.
//!
//! Until then, nodes of both versions serve requests and use only the features of the older
//! version. An operator raises the feature level of the meta shard, and the leader of every other
//! shard then raises that shard's level. From then on, nodes that do not support the level are
//! rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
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
use crate::cluster::probe::Probes;
pub use crate::cluster::stopping::StopCheck;
use crate::node::Node;
use crate::report::overview::ClusterOverview;
use crate::storage::replicas::ShardMap;

/// How often a node checks whether the shards that it leads are below the cluster's feature level.
const LOOK_EVERY: Duration = Duration::from_secs(1);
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
}

impl Node {
    /// Returns the cluster's feature level, as far as this node knows.
    #[must_use]
    pub fn cluster_level(&self) -> Level {
        self.inner.shared.view.state().map(|state| state.level).unwrap_or_default()
    }

    /// Returns the progress of the cluster's upgrade.
    ///
    /// # Errors
    /// As [`Node::overview`].
    pub fn upgrade_status(&self) -> BoxFuture<'_, Result<UpgradeStatus, RequestError>> {
        Box::pin(async move {
            let overview = self.overview().await?;
            let probes = Probes::collect(&self.inner, &overview).await;
            Ok(UpgradeStatus::new(&overview, &probes))
        })
    }

    /// Raises the cluster to the highest feature level that all nodes support, and returns the new
    /// status. This cannot be undone: from then on, older versions are rejected. Nothing
    /// changes while the nodes support different levels.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a node does not respond or nodes keep starting during
    /// the call, or any error of writing to the meta shard.
    pub fn finish_upgrade(&self) -> BoxFuture<'_, Result<UpgradeStatus, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            for _ in 0..FINISH_ATTEMPTS {
                if let Some(status) = try_finish(self).await? {
                    return Ok(status);
                }
            }
            Err(RequestError::rejected(
                "a node was started in the meantime; run `breccia upgrade finish` again",
            ))
        })
    }
}

/// Checks the version of every node, and raises the cluster's feature level if all support the next
/// one. Returns `None`, having changed nothing, if the members changed after they were checked.
async fn try_finish(node: &Node) -> Result<Option<UpgradeStatus>, RequestError> {
    node.refresh().await?;
    let state = node.inner.shared.view.state();
    let mut status = node.upgrade_status().await?;
    if status.level_known.is_none() {
        return Err(unanswered(&status));
    }
    // Raising the level part of the way would be irreversible, and finish nothing.
    if status.nodes.iter().any(|version| version.level_known != status.level_known) {
        return Ok(Some(status));
    }
    let Some((next, state)) = status.next_level().zip(state) else { return Ok(Some(status)) };
    let deadline = context::write_deadline();
    let raise = raise_cluster_to(next, state.members_digest);
    let outcomes = node.inner.requests.router.write(ShardId::META, vec![raise], deadline).await?;
    if has_changed(&applied(ShardId::META, outcomes.into_iter().next())?) {
        return Ok(None);
    }
    node.audit(format!("finish the upgrade to level {next}")).await;
    node.refresh().await?;
    status.level = next;
    Ok(Some(status))
}

/// The error for a request that needs a higher feature level than the cluster has.
pub(crate) fn upgrade_unfinished() -> RequestError {
    RequestError::rejected("the cluster's upgrade is not finished; run `breccia upgrade finish`")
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
        // A change and a timeout both start the next check.
        let _ = tokio::time::timeout(LOOK_EVERY, changes.changed()).await;
    };
    while stop.run_until_cancelled(next()).await.is_some() {
        let Some(level) = cluster.state().map(|state| state.level) else { continue };
        // Reject older nodes first, so that none of them receives the new level.
        if let Some(network) = &network {
            require_level_of(network, level);
        }
        let shards = shards.load_full();
        let led = shards.values().filter(|shard| shard.group.leadership() == Leadership::Own);
        let mut behind = Vec::new();
        for shard in led {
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

/// Rejects connections from nodes that do not support a feature level. A node that supports a level
/// speaks the protocol version with the same number.
pub(crate) fn require_level_of(network: &TcpTransport, level: Level) {
    network.require_version(u8::try_from(level.get()).unwrap_or(u8::MAX));
}
