//! The nodes and replicas of a cluster in zones, and whether they are where they should be.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use breccia_api::v1::{NodeSummary, Shard};
use breccia_testkit::faults::Operator;

use super::ZONES;

pub(super) const META: &str = "meta";
/// How many entries a replica may be behind its leader while clients write.
const LAG_MAX: u64 = 100;

/// The cluster as one of its nodes reports it.
pub(super) struct Layout {
    pub(super) nodes: Vec<NodeSummary>,
    /// The data shards and the meta shard.
    pub(super) shards: Vec<Shard>,
}

impl Layout {
    pub(super) async fn read(operator: &Operator) -> Result<Self> {
        Ok(Self { nodes: operator.nodes().await?, shards: operator.shards().await? })
    }

    pub(super) fn node_at(&self, peer: SocketAddr) -> Result<&NodeSummary> {
        let peer = peer.to_string();
        let found = self.nodes.iter().find(|node| node.peer == peer);
        found.with_context(|| format!("{peer} is not a member"))
    }

    pub(super) fn zone_of(&self, id: &str) -> Option<&str> {
        self.nodes.iter().find(|node| node.id == id).map(|node| node.zone.as_str())
    }

    pub(super) fn meta(&self) -> Result<&Shard> {
        self.shards.iter().find(|shard| shard.name == META).context("the meta shard is not listed")
    }

    /// Returns the names of the data shards that have a replica on a node.
    pub(super) fn held_at(&self, peer: SocketAddr) -> Result<BTreeSet<String>> {
        let id = &self.node_at(peer)?.id;
        let shards = self.shards.iter().filter(|shard| shard.name != META);
        let held = shards.filter(|shard| shard.replicas.iter().any(|it| it.node == *id));
        Ok(held.map(|shard| shard.name.clone()).collect())
    }

    /// Checks that this many nodes are ready, and that each shard would survive any zone's loss.
    pub(super) fn check_settled(&self, nodes: usize) -> Result<()> {
        ensure!(self.nodes.len() == nodes, "there are {} members, not {nodes}", self.nodes.len());
        for node in &self.nodes {
            ensure!(node.ready, "node {} is not ready", node.peer);
        }
        self.meta()?;
        self.shards.iter().try_for_each(|shard| self.check_shard(shard))
    }

    fn check_shard(&self, shard: &Shard) -> Result<()> {
        let name = &shard.name;
        ensure!(!shard.leader.is_empty(), "{name} has no leader");
        let replicas = shard.replicas.len();
        let wanted = if name == META { self.nodes.len() } else { ZONES.len() };
        ensure!(replicas == wanted, "{name} has {replicas} replicas, not {wanted}");
        for replica in &shard.replicas {
            let keeps_up = replica.lag.is_some_and(|lag| lag <= LAG_MAX);
            let is_healthy = keeps_up && replica.trouble.is_none();
            ensure!(is_healthy, "{name} has an unhealthy replica: {replica:?}");
        }
        let voters: Vec<_> = shard.replicas.iter().filter(|replica| replica.votes).collect();
        let all = voters.len();
        for zone in ZONES {
            let votes = voters.iter().filter(|it| self.zone_of(&it.node) == Some(zone)).count();
            ensure!(2 * votes < all, "zone {zone} has {votes} of the {all} votes of {name}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use breccia_api::v1::Replica;

    use super::*;

    #[test]
    fn a_cluster_is_not_settled_while_one_zone_can_stop_a_shard() {
        let all = "a1 a2 a3 b1 b2 c1";
        let node = |id: &str| NodeSummary {
            id: id.into(),
            zone: id[..1].into(),
            ready: true,
            ..NodeSummary::default()
        };
        let shard = |name: &str, holders: &str, voters: &str| {
            let replica = |id: &str| Replica {
                node: id.into(),
                votes: voters.contains(id),
                lag: Some(0),
                ..Replica::default()
            };
            let replicas = holders.split(' ').map(replica).collect();
            Shard { name: name.into(), leader: "a1".into(), replicas, ..Shard::default() }
        };
        let table = [
            ("a1 b1 c1", "a1 a2 b1 b2 c1", true),
            ("a1 b1 c1", "a1 b1 c1", true),
            ("a1 b1 c1", "a1 a2 a3 b1 c1", false),
            ("a1 b1 c1", "a1 a2 b1 c1", false),
            ("a1 a2 c1", "a1 b1 c1", false),
            ("a1 b1", "a1 b1 c1", false),
        ];
        for (data, meta, expected) in table {
            let shards = vec![shard("s0", data, data), shard(META, all, meta)];
            let layout = Layout { nodes: all.split(' ').map(node).collect(), shards };
            assert_eq!(layout.check_settled(6).is_ok(), expected, "{data}; {meta}");
            assert!(layout.check_settled(7).is_err());
        }
    }
}
