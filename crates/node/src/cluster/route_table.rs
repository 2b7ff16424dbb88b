//! Tells clients which node leads each shard.
//!
//! The table comes from the local placement and a short report of each node. All clients of a node
//! share it, so their number does not affect the other nodes. An outdated table costs only a hop.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use breccia_replication::raft::Leadership;
use breccia_ring::Placement;
use breccia_types::{Epoch, NodeId, RequestError};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use crate::cluster::leaders::{LeaderReport, latest_leaders};
use crate::node::Node;

/// How long a table is reused, unless this node knows of a change.
const REUSED_FOR: Duration = Duration::from_secs(1);
/// How long a node may take to report. A slower node is left out of the table.
const REPORT_WITHIN: Duration = Duration::from_secs(1);

/// The nodes to which clients should send the requests for each slot.
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub struct RouteTable {
    /// A hash of the other fields, which is never 0.
    pub digest: u64,
    /// The id of the cluster.
    pub cluster: String,
    /// The gRPC addresses of the nodes that responded.
    pub addresses: Vec<String>,
    /// The data shards.
    pub shards: Vec<ShardRoute>,
}

/// The nodes of one shard, as indexes into [`RouteTable::addresses`].
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ShardRoute {
    /// The shard's slots.
    pub slots: RangeInclusive<u16>,
    /// The leader, if there is one.
    pub leader: Option<u32>,
    /// The replicas that are in service.
    pub replicas: Vec<u32>,
}

/// The table that a node built last.
pub(crate) struct CachedRoutes {
    table: Arc<RouteTable>,
    facts: LocalFacts,
    built_at: Instant,
}

/// What a node knows about routes without asking other nodes.
#[derive(PartialEq)]
struct LocalFacts {
    epoch: Epoch,
    addresses: BTreeMap<NodeId, String>,
    leaders: Vec<Leadership>,
}

impl RouteTable {
    /// Returns a node's table. Concurrent calls share one round of reports.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if the node has not received the cluster state yet.
    pub fn current(node: &Node) -> BoxFuture<'_, Result<Arc<Self>, RequestError>> {
        Box::pin(async move {
            let called_at = Instant::now();
            let mut cached = node.inner.cluster.routes.lock().await;
            let state = node.inner.shared.view.known_state()?;
            let facts = LocalFacts::of(node, &state.placement);
            if let Some(cached) = cached.as_ref()
                && (cached.built_at > called_at
                    || cached.facts == facts && cached.built_at.elapsed() < REUSED_FOR)
            {
                return Ok(Arc::clone(&cached.table));
            }
            let members = facts.addresses.keys().copied();
            let asking = members.map(|id| LeaderReport::fetch(node, id, REPORT_WITHIN));
            let reports: Vec<_> = join_all(asking).await.into_iter().flatten().collect();
            let table = Arc::new(Self::new(
                &state.id.to_string(),
                &state.placement,
                &facts.addresses,
                &reports,
            ));
            let built_at = Instant::now();
            *cached = Some(CachedRoutes { table: Arc::clone(&table), facts, built_at });
            Ok(table)
        })
    }

    fn new(
        cluster: &str,
        placement: &Placement,
        members: &BTreeMap<NodeId, String>,
        reports: &[LeaderReport],
    ) -> Self {
        let address =
            |report: &LeaderReport| members.get(&report.node).cloned().unwrap_or_default();
        let addresses: Vec<_> = reports.iter().map(address).collect();
        let indexed: BTreeMap<_, _> =
            (0_u32..).zip(reports).map(|(index, report)| (report.node, (index, report))).collect();
        let leaders = latest_leaders(reports);
        let shards = placement.shards().filter_map(|(shard, _)| {
            let in_service = |node: NodeId| {
                let (index, report) = indexed.get(&node)?;
                (!report.unavailable.contains(&shard)).then_some(*index)
            };
            let replicas = placement.replicas(shard).iter();
            Some(ShardRoute {
                slots: placement.slot_range(shard)?,
                leader: leaders.get(&shard).copied().and_then(in_service),
                replicas: replicas.filter_map(|place| in_service(place.node)).collect(),
            })
        });
        let shards: Vec<_> = shards.collect();
        let digest =
            BuildHasherDefault::<DefaultHasher>::default().hash_one((cluster, &addresses, &shards));
        Self { digest: digest.max(1), cluster: cluster.to_owned(), addresses, shards }
    }
}

impl LocalFacts {
    fn of(node: &Node, placement: &Placement) -> Self {
        let members = node.members().into_iter();
        let mut addresses: BTreeMap<_, _> = members.map(|it| (it.node, it.http)).collect();
        // The meta shard learns a node's address only after the node has begun to serve.
        addresses.insert(node.id(), node.inner.cluster.member.borrow().http.clone());
        addresses.retain(|_, address| !address.is_empty());
        let shards = node.inner.shared.shards.load();
        let leaders = shards.values().map(|local| local.group.leadership()).collect();
        Self { epoch: placement.epoch(), addresses, leaders }
    }
}

#[cfg(test)]
mod tests {
    use breccia_ring::Step;
    use breccia_types::ShardId;

    use super::*;
    use crate::NodeConfig;

    #[test]
    fn a_table_names_the_latest_leader_and_omits_silent_nodes_and_unavailable_replicas() {
        let shard = ShardId::new(0);
        let mut placement = Placement::even(Epoch::new(1), 1).expect("a placement");
        let mut members = BTreeMap::new();
        for id in 1..=4 {
            let node = NodeId::new(id);
            placement = placement.after(&Step::AddLearner { shard, node }).expect("adds");
            members.insert(node, format!("host:{id}"));
        }
        let report =
            |id, led, unavailable| LeaderReport { node: NodeId::new(id), led, unavailable };
        let reports = [
            report(2, vec![], vec![shard]),
            report(3, vec![(shard, 8)], vec![]),
            report(4, vec![(shard, 7)], vec![]),
        ];
        let table = RouteTable::new("c", &placement, &members, &reports);
        assert_eq!(table.addresses, ["host:2", "host:3", "host:4"]);
        let route = ShardRoute { slots: 0..=16_383, leader: Some(1), replicas: vec![1, 2] };
        assert_eq!(table.shards, [route]);
        assert_eq!(table.digest, RouteTable::new("c", &placement, &members, &reports).digest);
        assert_ne!(table.digest, RouteTable::new("c", &placement, &members, &[]).digest);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn clients_share_a_table_until_the_node_knows_of_a_change() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let began = Instant::now();
        let first = RouteTable::current(&node).await.expect("a table");
        let second = RouteTable::current(&node).await.expect("a table");
        assert!(Arc::ptr_eq(&first, &second) || began.elapsed() >= REUSED_FOR);
        node.cluster().announce("host:1".to_owned(), String::new());
        assert_eq!(RouteTable::current(&node).await.expect("a table").addresses, ["host:1"]);
        node.shutdown().await;
    }
}
