//! An overview of the cluster, assembled from the status of every node.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_transport::TransportError;
use breccia_types::{Member, NodeId, RequestError, ShardId};
use futures::future::{BoxFuture, FutureExt, join_all};
use serde::Serialize;

use crate::cluster::control::{Answer, Ask, AskError, ask};
use crate::cluster::membership::Heard;
use crate::handles::ReportsHandle;
use crate::report::status::{NodeStatus, ShardRole, ShardStatus};
use crate::storage::local::LEADERLESS_AFTER;

/// How long a node may take to report its status.
const STATUS_WITHIN: Duration = Duration::from_secs(2);

/// The nodes and shards of a cluster, as one node sees them.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClusterOverview {
    /// The cluster's id, as 32 hexadecimal digits.
    pub cluster: String,
    /// The node that assembled this overview.
    pub node: NodeId,
    /// The epoch of the placement.
    pub epoch: u64,
    /// The configured number of replicas of each shard.
    pub replicas_wanted: u8,
    /// The nodes, sorted by id.
    pub nodes: Vec<NodeOverview>,
    /// The data shards, in the order of their slots, followed by the meta shard.
    pub shards: Vec<ShardOverview>,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeOverview {
    /// The node's id and addresses.
    pub member: Member,
    /// The node's status, if it responded.
    pub status: Option<NodeStatus>,
    /// The reason why the node did not respond, if it did not.
    pub unreachable: Option<String>,
    /// Whether the node is running but does not know yet that it is a member.
    pub is_joining: bool,
    /// The node's liveness, if the reporting node's failure detector knows it.
    pub heard: Option<Heard>,
}

/// A shard of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ShardOverview {
    /// The shard's id.
    pub shard: u32,
    /// The shard's first slot.
    pub slot_first: u16,
    /// The shard's last slot.
    pub slot_last: u16,
    /// The shard's leader, if a responding node leads it and is in contact with a majority.
    pub leader: Option<NodeId>,
    /// The shard's replicas according to the placement.
    pub replicas: Vec<ReplicaOverview>,
    /// The status that the leader reports or, if there is no leader, that of any replica.
    pub status: Option<ShardStatus>,
}

/// A replica of a shard.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ReplicaOverview {
    /// The node that holds the replica.
    pub node: NodeId,
    /// Whether the placement lists the replica as a voter.
    pub votes: bool,
    /// The replica's role; `None` if its node did not respond or does not hold the replica yet.
    pub role: Option<ShardRole>,
    /// The number of entries in the leader's log that the replica has not applied; `None` if
    /// unknown.
    pub lag: Option<u64>,
    /// The maximum age of an acknowledged write that the replica has not applied, in milliseconds;
    /// `None` if unknown.
    pub behind_millis: Option<u64>,
    /// The reason why the replica is out of service, if it is.
    pub trouble: Option<String>,
}

/// Why a node did not report its status.
enum Silence {
    Joining,
    Other(String),
}

impl ReportsHandle {
    /// Returns an overview of the cluster, based on the status of every node that responds within
    /// two seconds.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if this node has not received the cluster state yet.
    pub fn overview(&self) -> BoxFuture<'_, Result<ClusterOverview, RequestError>> {
        Box::pin(async move {
            let state = self.node.inner.shared.view.state().ok_or_else(|| {
                RequestError::ShardUnavailable {
                    shard: ShardId::META,
                    reason: "this node has not received the cluster state yet".to_owned(),
                }
            })?;
            let members = state.members.values().cloned();
            let asked: Vec<_> = members.map(|member| self.ask_member(member).boxed()).collect();
            let mut nodes = join_all(asked).await;
            for node in &mut nodes {
                // A node may still report a replica that has just been moved away from it.
                let is_placed = |shard: &ShardStatus| {
                    let replicas = state.placement.replicas(ShardId::new(shard.shard));
                    replicas.iter().any(|place| place.node == node.member.node)
                };
                if let Some(status) = &mut node.status {
                    status.shards.retain(is_placed);
                }
            }
            let found = replicas_found(&nodes);
            let placed =
                state.placement.shards().map(|(shard, _)| (shard, shard, &state.placement));
            let meta = (ShardId::META, ShardId::new(0), &state.meta_placement);
            let shards = placed.chain([meta]).map(|(shard, at, placement)| {
                let slots = match shard {
                    ShardId::META => 0..=0,
                    _ => placement.slot_range(at).unwrap_or(0..=0),
                };
                let none = BTreeMap::new();
                let found = found.get(&shard).unwrap_or(&none);
                let leader = found
                    .iter()
                    .filter(|(_, status)| status.role == ShardRole::Leader && !has_lost(status))
                    .max_by_key(|(_, status)| status.term);
                let last = leader.map(|(_, status)| status.last_index);
                let replicas = placement.replicas(at).iter().map(|place| {
                    let status = found.get(&place.node).copied();
                    let applied = status.map(|status| status.applied);
                    ReplicaOverview {
                        node: place.node,
                        votes: place.role == breccia_ring::Role::Voter,
                        role: status.map(|status| status.role),
                        behind_millis: status.map(|status| status.behind_millis),
                        lag: last.zip(applied).map(|(last, applied)| last.saturating_sub(applied)),
                        trouble: status.and_then(|status| {
                            status.quarantined.clone().or(status.trouble.clone())
                        }),
                    }
                });
                ShardOverview {
                    shard: shard.get(),
                    slot_first: *slots.start(),
                    slot_last: *slots.end(),
                    leader: leader.map(|(node, _)| *node),
                    replicas: replicas.collect(),
                    status: leader
                        .map(|(_, status)| *status)
                        .or(found.values().next().copied())
                        .cloned(),
                }
            });
            Ok(ClusterOverview {
                cluster: state.id.to_string(),
                node: self.node.inner.shared.id,
                epoch: state.placement.epoch().get(),
                replicas_wanted: state.settings.replicas,
                shards: shards.collect(),
                nodes,
            })
        })
    }

    async fn ask_member(&self, mut member: Member) -> NodeOverview {
        if member.node == self.node.id() {
            // The meta shard learns a node's client addresses only after the node has begun to
            // serve.
            let own = self.node.inner.cluster.member.borrow();
            (member.http, member.resp) = (own.http.clone(), own.resp.clone());
        }
        let (status, unreachable, is_joining) = match self.ask_status(member.node).await {
            Ok(status) => (Some(status), None, false),
            Err(Silence::Joining) => {
                (None, Some("the node is joining the cluster".to_owned()), true)
            }
            Err(Silence::Other(reason)) => (None, Some(reason), false),
        };
        let heard = self.node.cluster().heard(member.node);
        NodeOverview { member, status, unreachable, is_joining, heard }
    }

    async fn ask_status(&self, node: NodeId) -> Result<NodeStatus, Silence> {
        if node == self.node.inner.shared.id {
            let status = self.blocking_status().await;
            return status.map_err(|error| Silence::Other(error.to_string()));
        }
        let transport = self.node.inner.shared.transport.as_ref();
        match ask(transport, node, &Ask::Status, STATUS_WITHIN).await {
            Ok(Answer::Status { status }) => Ok(*status),
            Ok(_) => Err(Silence::Other("unexpected response".to_owned())),
            Err(AskError::Transport(TransportError::Unreachable { reason, .. })) => {
                Err(Silence::Other(reason))
            }
            Err(AskError::Transport(TransportError::NotAMember { .. })) => Err(Silence::Joining),
            Err(error) => Err(Silence::Other(error.to_string())),
        }
    }

    pub(crate) async fn blocking_status(&self) -> Result<NodeStatus, RequestError> {
        let node = self.node.clone();
        let status = tokio::task::spawn_blocking(move || node.reports().status()).await;
        status.map_err(RequestError::internal)
    }
}

/// Whether a leader has been out of contact with a majority for too long to count as the leader. It
/// cannot know whether another leader has been elected.
fn has_lost(leader: &ShardStatus) -> bool {
    leader.heard_millis_ago.is_none_or(|millis| u128::from(millis) > LEADERLESS_AFTER.as_millis())
}

/// Every replica that a node reports holding.
fn replicas_found(nodes: &[NodeOverview]) -> BTreeMap<ShardId, BTreeMap<NodeId, &ShardStatus>> {
    let mut found: BTreeMap<ShardId, BTreeMap<NodeId, &ShardStatus>> = BTreeMap::new();
    for node in nodes {
        let Some(status) = &node.status else { continue };
        for shard in status.shards.iter().chain(&status.meta) {
            found.entry(ShardId::new(shard.shard)).or_default().insert(node.member.node, shard);
        }
    }
    found
}
