//! Finds the leaders of shards, so that clients can be redirected to them.
//!
//! A node knows the leader of each shard of which it has a replica, and learns the other leaders
//! when it forwards requests. Cluster-aware clients are redirected instead, which leaves nothing to
//! forward. Before it redirects a client to a leader that has not been confirmed recently, the node
//! therefore queries the shard's voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_replication::raft::Leadership;
use breccia_ring::Role;
use breccia_transport::TransportError;
use breccia_types::{NodeId, ShardId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::control::{Answer, Ask, AskError};
use crate::handles::ClusterHandle;
use crate::node::Node;
use crate::storage::led::ANSWERED_WITHIN;

/// How long a node may take to report the shards that it leads.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// The minimum interval between two rounds of queries.
const ASKED_EVERY: Duration = Duration::from_millis(250);

impl ClusterHandle {
    /// Returns the leader of a shard if it is certain enough for redirecting clients: the leader
    /// was heard from within the last second, and has not been unreachable since. Otherwise this
    /// node should forward the request.
    #[must_use]
    pub fn certain_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.node.inner.requests.router.certain_leader(shard)
    }

    /// Queries other nodes for the leaders that are uncertain, and waits up to half a second for
    /// the responses. Concurrent calls share one round of queries. Cancel-safe.
    pub async fn find_leaders(&self) {
        if self.node.stands_alone() || self.holders_to_ask().is_empty() {
            return;
        }
        let mut asked = self.node.inner.cluster.finding.lock().await;
        if asked.is_some_and(|at| at.elapsed() < ASKED_EVERY) {
            return;
        }
        let holders = self.holders_to_ask().into_iter();
        let asking = holders.map(|holder| LeaderReport::fetch(&self.node, holder, ANSWER_WITHIN));
        let reports: Vec<_> = join_all(asking).await.into_iter().flatten().collect();
        for (shard, node) in latest_leaders(&reports) {
            self.node.inner.requests.router.on_leader(shard, node);
        }
        *asked = Some(Instant::now());
    }

    /// The other nodes that are voters in a shard whose leader is uncertain.
    fn holders_to_ask(&self) -> BTreeSet<NodeId> {
        let placement = self.node.placement();
        let uncertain = placement.shards().map(|(shard, _)| shard);
        let uncertain = uncertain.filter(|shard| self.certain_leader(*shard).is_none());
        let places = uncertain.flat_map(|shard| placement.replicas(shard));
        let voters = places.filter(|place| place.role == Role::Voter).map(|place| place.node);
        voters.filter(|node| *node != self.node.inner.shared.id).collect()
    }
}

/// What clients need to know about the replicas of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    pub(super) node: NodeId,
    /// The shards that the node leads, with their terms.
    pub(super) led: Vec<(ShardId, u64)>,
    /// The shards whose replicas on the node cannot serve reads.
    pub(super) unavailable: Vec<ShardId>,
}

impl LeaderReport {
    pub(super) fn of(node: &Node) -> Self {
        let mut report = Self { node: node.id(), led: Vec::new(), unavailable: Vec::new() };
        for local in node.inner.shared.shards.load().values() {
            let is_confirmed = local.group.since_contact().is_some_and(|it| it < ANSWERED_WITHIN);
            if local.is_led_here() && is_confirmed {
                report.led.push((local.id(), local.group.group_status().term));
            } else if local.data.health.quarantined().is_some()
                || local.group.leadership() == Leadership::Stopped
                || local.group.staleness().is_none()
            {
                report.unavailable.push(local.id());
            }
        }
        report
    }

    /// Requests the report of `member`. Returns `None` if it does not respond in time.
    pub(super) async fn fetch(own: &Node, member: NodeId, within: Duration) -> Option<Self> {
        match own.cluster().ask_node(member, Ask::Leaders, within).await {
            Ok(Answer::Leaders { report }) => Some(report),
            Err(AskError::Transport(
                TransportError::Unreachable { .. } | TransportError::TimedOut { .. },
            )) => {
                own.inner.requests.router.on_unreachable(member);
                None
            }
            Ok(_) | Err(_) => None,
        }
    }
}

/// The leader of each shard. A deposed leader that does not know it yet reports an earlier term.
pub(super) fn latest_leaders(reports: &[LeaderReport]) -> BTreeMap<ShardId, NodeId> {
    let mut leaders: BTreeMap<ShardId, (u64, NodeId)> = BTreeMap::new();
    for report in reports {
        for (shard, term) in &report.led {
            let claim = (*term, report.node);
            let latest = leaders.entry(*shard).or_insert(claim);
            *latest = claim.max(*latest);
        }
    }
    leaders.into_iter().map(|(shard, (_, node))| (shard, node)).collect()
}
