//! Collects figures from the nodes and their replicas.

use std::sync::Arc;
use std::time::Duration;

use breccia_router::Router;
use breccia_store::RangeStats;
use breccia_types::{Member, NodeId, ShardId, TableId};
use futures::future::join_all;

use super::protocol::{InspectRequest, InspectResponse, TableSkew};
use super::{Gathered, Missing};
use crate::base::context;
use crate::base::view::ClusterView;
use crate::rpc::Rpc;

/// How long a node may take to report what it has in memory.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// How long background work waits for this node, and for the others, to report their disk space.
const OWN_SPACE_WITHIN: Duration = Duration::from_secs(10);
const PEER_SPACE_WITHIN: Duration = Duration::from_millis(250);

/// Sends inspections to the members.
pub(crate) struct Collector {
    pub(crate) members: Vec<Member>,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) router: Router,
    pub(crate) rpc: Rpc<InspectRequest, InspectResponse>,
}

impl Collector {
    /// Sends a request to every member.
    pub(crate) async fn inspect_all(
        &self,
        request: InspectRequest,
    ) -> Gathered<(Member, InspectResponse)> {
        self.inspect_members(self.members.clone(), request).await
    }

    /// Sends a request to some members.
    pub(crate) async fn inspect_members(
        &self,
        members: Vec<Member>,
        request: InspectRequest,
    ) -> Gathered<(Member, InspectResponse)> {
        let asked =
            members.iter().map(|it| self.inspect(it.node, request.clone(), REPORTED_WITHIN));
        let responses = join_all(asked).await;
        let mut gathered = Gathered { items: Vec::new(), missing: Vec::new() };
        for (member, response) in members.into_iter().zip(responses) {
            match response {
                Ok(response) => gathered.items.push((member, response)),
                Err(reason) => gathered.missing.push(Missing { part: member.peer, reason }),
            }
        }
        gathered
    }

    pub(crate) async fn inspect(
        &self,
        node: NodeId,
        request: InspectRequest,
        within: Duration,
    ) -> Result<InspectResponse, String> {
        (self.rpc)(node, request, within).await.map_err(|error| error.to_string())
    }

    /// Asks one replica after another, until one responds.
    pub(crate) async fn count_shard(
        &self,
        shard: ShardId,
        tables: &[TableId],
        is_exact: bool,
    ) -> Result<Vec<RangeStats>, String> {
        let mut failure = "the shard has no replicas".to_owned();
        for node in self.holders(shard) {
            let request = InspectRequest::Stats { shard, tables: tables.to_vec(), is_exact };
            // A replica that hangs must leave time for the next one, and for the response.
            let within = context::time_left().mul_f32(if is_exact { 0.9 } else { 0.5 });
            match self.inspect(node, request, within).await {
                Ok(InspectResponse::Stats(stats)) => return Ok(stats),
                Ok(_) => {}
                Err(reason) => failure = reason,
            }
        }
        Err(failure)
    }

    /// Asks one replica after another for [`InspectRequest::Skew`], until one responds.
    pub(crate) async fn measure_skew(
        &self,
        shard: ShardId,
        tables: &[(TableId, u64)],
        within: Duration,
    ) -> Option<Vec<(TableId, TableSkew)>> {
        for node in self.holders(shard) {
            let request = InspectRequest::Skew { shard, tables: tables.to_vec() };
            if let Ok(InspectResponse::Skew(parts)) = self.inspect(node, request, within).await {
                return Some(parts);
            }
        }
        None
    }

    /// Returns a node of a shard whose disk is so full that background work could make it reject
    /// writes.
    pub(crate) async fn replica_near_reserve(&self, shard: ShardId, own: NodeId) -> Option<NodeId> {
        let nodes = self.holders(shard);
        let mut asking = Vec::new();
        for &node in &nodes {
            let within = if node == own { OWN_SPACE_WITHIN } else { PEER_SPACE_WITHIN };
            asking.push((self.rpc)(node, InspectRequest::DiskReserve, within));
        }
        let responses = join_all(asking).await;
        let position = responses
            .iter()
            .position(|it| matches!(it, Ok(InspectResponse::DiskReserve { is_near: true })))?;
        nodes.get(position).copied()
    }

    /// The nodes that hold a shard: its leader, its other voters, and then its learners.
    pub(crate) fn holders(&self, shard: ShardId) -> Vec<NodeId> {
        let (mut places, leader) =
            (self.view.placement().replicas(shard).to_vec(), self.router.leader(shard));
        places.sort_by_key(|it| (Some(it.node) != leader, it.role != breccia_ring::Role::Voter));
        places.into_iter().map(|place| place.node).collect()
    }
}
