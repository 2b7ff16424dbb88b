//! Maps slots to their leaders, and chooses the node for a request. This module performs no I/O.

use std::sync::Arc;

use breccia_api::v1;
use breccia_types::Slot;

/// The gRPC address of a node, as `host:port`.
pub(crate) type Address = Arc<str>;

/// The preferred recipient of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// Any node.
    Anyone,
    /// The node that leads the slot's shard.
    Leader(Slot),
    /// A node that holds a replica of the slot's shard.
    Replica(Slot),
}

/// The cluster as one of its nodes last described it. The description may be outdated, but any node
/// can serve any request, so a wrong guess costs only a hop between nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Topology {
    /// The reachable nodes.
    nodes: Vec<Address>,
    /// The shards, sorted by first slot.
    shards: Vec<Shard>,
    /// The digest by which nodes recognize these routes, or 0.
    pub(crate) digest: u64,
    /// The id of the cluster, or empty if the node did not send it.
    pub(crate) cluster: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Shard {
    slot_first: u32,
    slot_last: u32,
    leader: Option<Address>,
    /// The nodes that hold a replica which is in service.
    replicas: Vec<Address>,
}

impl Topology {
    pub(crate) fn new(routes: v1::RoutesResponse) -> Self {
        let nodes: Vec<Address> = routes.addresses.into_iter().map(Address::from).collect();
        let address_at = |index: u32| nodes.get(usize::try_from(index).ok()?).cloned();
        let shards = routes.shards.into_iter().map(|shard| Shard {
            slot_first: shard.slot_first,
            slot_last: shard.slot_last,
            leader: shard.leader.and_then(address_at),
            replicas: shard.replicas.into_iter().filter_map(address_at).collect(),
        });
        let mut shards: Vec<Shard> = shards.collect();
        shards.sort_by_key(|shard| shard.slot_first);
        Self { nodes, shards, digest: routes.digest, cluster: routes.cluster }
    }

    /// Forgets all nodes but these.
    pub(crate) fn restrict_to(&mut self, given: &[Address]) {
        self.nodes.retain(|node| given.contains(node));
        for shard in &mut self.shards {
            shard.leader.take_if(|node| !given.contains(node));
            shard.replicas.retain(|node| given.contains(node));
        }
    }

    /// The node that leads the shard of a slot, if one is known.
    pub(crate) fn leader_of(&self, slot: Slot) -> Option<&Address> {
        self.shard_of(slot)?.leader.as_ref()
    }

    /// Whether every shard has a leader.
    pub(crate) fn is_whole(&self) -> bool {
        !self.shards.is_empty() && self.shards.iter().all(|shard| shard.leader.is_some())
    }

    pub(crate) fn nodes(&self) -> &[Address] {
        &self.nodes
    }

    /// Chooses a node: the target, or else any node, or else one of the addresses that the client
    /// was given. Nodes for which `is_doubtful` is true come last. `draw` is a random number that
    /// breaks ties.
    pub(crate) fn choose(
        &self,
        target: Target,
        given: &[Address],
        is_doubtful: impl Fn(&Address) -> bool,
        draw: usize,
    ) -> Option<Address> {
        let is_sound = |address: &&Address| !is_doubtful(address);
        let any_replica = |slot| pick(self.shard_of(slot)?.replicas.iter().filter(is_sound), draw);
        let best = match target {
            Target::Anyone => None,
            // The other replicas are in other zones, and one of them is the next leader.
            Target::Leader(slot) => {
                self.leader_of(slot).filter(is_sound).or_else(|| any_replica(slot))
            }
            Target::Replica(slot) => any_replica(slot),
        };
        let chosen = best
            .or_else(|| pick(self.nodes.iter().filter(is_sound), draw))
            .or_else(|| pick(given.iter().filter(is_sound), draw))
            .or_else(|| pick(self.nodes.iter().chain(given), draw));
        chosen.map(Arc::clone)
    }

    fn shard_of(&self, slot: Slot) -> Option<&Shard> {
        let slot = u32::from(slot.get());
        let after = self.shards.partition_point(|shard| shard.slot_first <= slot);
        self.shards.get(after.checked_sub(1)?).filter(|shard| slot <= shard.slot_last)
    }
}

fn pick<'a>(
    mut from: impl Iterator<Item = &'a Address> + Clone,
    draw: usize,
) -> Option<&'a Address> {
    let count = from.clone().count();
    from.nth(draw.checked_rem(count)?)
}

#[cfg(test)]
mod tests;
