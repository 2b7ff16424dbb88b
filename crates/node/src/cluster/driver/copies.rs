//! Limits the copies of shards that the driver starts.
//!
//! A node transfers only a few snapshots at a time. Further learners would only wait, and meanwhile
//! keep their shards from being split and a more urgent repair from being started.

use std::collections::BTreeMap;

use breccia_ring::Role;
use breccia_types::{NodeId, ShardId};

use super::look::Look;

/// The number of copies that a node may send or receive at a time, whatever their size.
const COPIES_PER_NODE: usize = 2;
/// More copies are allowed while they total at most this many bytes, so that small shards do not
/// take one round of the driver each.
const BYTES_PER_NODE: u64 = 256 << 20;

/// The number and the total size of the copies that each node sends or receives.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<NodeId, (usize, u64)>);

impl Copies {
    pub(super) fn in_progress(look: &Look) -> Self {
        let mut copies = Self::default();
        for (shard, (leader, led)) in &look.led {
            for place in look.state.placement.replicas(*shard) {
                if place.role == Role::Learner
                    && look.answering.contains(&place.node)
                    && !look.read_only.contains(&place.node)
                    && !led.has_caught_up(place.replica)
                {
                    copies.add([*leader, place.node], led.bytes);
                }
            }
        }
        copies
    }

    /// Counts another copy between two nodes, unless one of them is at its limit.
    pub(super) fn admit(&mut self, nodes: [NodeId; 2], bytes: u64) -> bool {
        let has_capacity = |node| {
            let (count, total) = self.0.get(node).copied().unwrap_or_default();
            count < COPIES_PER_NODE || total.saturating_add(bytes) <= BYTES_PER_NODE
        };
        let is_admitted = nodes.iter().all(has_capacity);
        if is_admitted {
            self.add(nodes, bytes);
        }
        is_admitted
    }

    fn add(&mut self, nodes: [NodeId; 2], bytes: u64) {
        for node in nodes {
            let (count, total) = self.0.entry(node).or_default();
            (*count, *total) = (*count + 1, total.saturating_add(bytes));
        }
    }
}

impl Look {
    /// Whether a shard is not copied yet, because it would be half the size after trimming and
    /// the copy only serves the balance.
    pub(super) fn postpones_move(&self, shard: ShardId) -> bool {
        let replicas = self.state.placement.replicas(shard);
        let leaves =
            |node| [&self.lost, &self.draining, &self.read_only].iter().any(|it| it.contains(node));
        self.is_new(shard)
            && replicas.len() >= usize::from(self.state.settings.replicas)
            && !replicas.iter().any(|place| leaves(&place.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_takes_part_in_two_large_copies_or_in_many_small_ones() {
        let [a, b, c, d] = [1, 2, 3, 4].map(NodeId::new);
        let mut copies = Copies::default();
        let admitted = [[a, b], [a, c], [a, d], [c, b], [d, b]].map(|it| copies.admit(it, 1 << 30));
        assert_eq!(admitted, [true, true, false, true, false]);
        let mut copies = Copies::default();
        assert_eq!((0..300).filter(|_| copies.admit([a, b], 1 << 20)).count(), 256);
    }
}
