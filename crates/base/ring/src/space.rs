//! The limits that disk space puts on placement.
//!
//! The *capacity* of a node is the size of its replicas plus its free space above the reserve. Logs
//! and the files of other programs therefore reduce the capacity, and the size of the disk does not
//! matter. The gap between the two limits keeps a replica from moving back and forth.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ReplicaId, ShardId};

use crate::placement::Placement;

/// Copies that are not urgent fill a node up to this percentage of its capacity.
pub const FILL_PERCENT: u64 = 80;
/// Repairs and drains fill a node up to this percentage of its capacity. Above it, the node sheds
/// replicas.
pub const FILL_PERCENT_MAX: u64 = 90;
/// The free space that copies leave in any case. When a replica arrives, the database preallocates
/// a write-ahead file of up to this size, and releases it later.
const HEADROOM_BYTES: u64 = 64 << 20;

/// What is known about the disks of a cluster. The default value limits nothing.
#[derive(Debug, Clone, Default)]
pub struct Disks {
    /// The free space of each node above its reserve. A node that is not listed has no limit.
    pub spare_bytes: BTreeMap<NodeId, u64>,
    /// The space that a copy of each shard takes.
    pub shard_bytes: BTreeMap<ShardId, u64>,
    /// The replicas that `spare_bytes` may not reflect yet, because they are being copied or have
    /// only just arrived.
    pub arriving: BTreeSet<ReplicaId>,
    /// The nodes that were overfull recently. They only get urgent copies that fit nowhere else.
    pub recovering: BTreeSet<NodeId>,
    /// The nodes that do not respond. They shed nothing, and are the last choice for a copy.
    pub absent: BTreeSet<NodeId>,
    /// The nodes that are given up.
    pub lost: BTreeSet<NodeId>,
}

/// How the capacity of one node is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The size of the replicas that have arrived.
    pub held_bytes: u64,
    /// The full size of the replicas that are arriving.
    pub arriving_bytes: u64,
    /// The free space above the reserve.
    pub spare_bytes: u64,
}

/// The purpose of a copy for which no suitable node has space, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    /// The shard lacks a replica, or has one on a lost node.
    Repair,
    /// The shard has a replica in a lost zone.
    LostZone,
    /// The shard has a replica on this node, which is being drained.
    Drain(NodeId),
    /// The shard has a replica on this node, which is overfull.
    Overfull(NodeId),
    /// The shard has too many replicas in one zone.
    Spread,
}

impl Disks {
    /// Returns the space that a copy of a shard takes. Even an empty shard takes some.
    #[must_use]
    pub fn bytes_of(&self, shard: ShardId) -> u64 {
        self.shard_bytes.get(&shard).copied().unwrap_or_default().max(1)
    }

    /// Returns the usage of every node that has a limit.
    #[must_use]
    pub fn usage(&self, placement: &Placement) -> BTreeMap<NodeId, Usage> {
        let mut nodes = BTreeMap::new();
        for (node, spare_bytes) in &self.spare_bytes {
            nodes.insert(*node, Usage { spare_bytes: *spare_bytes, ..Usage::default() });
        }
        for (shard, _) in placement.points() {
            let bytes = self.bytes_of(shard);
            for place in placement.replicas(shard) {
                let Some(usage) = nodes.get_mut(&place.node) else { continue };
                if self.arriving.contains(&place.replica) {
                    usage.arriving_bytes = usage.arriving_bytes.saturating_add(bytes);
                } else {
                    usage.held_bytes = usage.held_bytes.saturating_add(bytes);
                }
            }
        }
        nodes
    }

    /// Whether every node could hold a replica of every shard, so that any assignment fits.
    #[must_use]
    pub fn are_ample(&self, placement: &Placement) -> bool {
        let sizes = placement.points().map(|(shard, _)| self.bytes_of(shard));
        let total = sizes.fold(0, u64::saturating_add);
        self.usage(placement).values().all(|usage| usage.can_fill_to(total, FILL_PERCENT))
    }
}

impl Usage {
    /// Whether the node should shed replicas. Arriving replicas do not count, because the part that
    /// has been written would count twice.
    #[must_use]
    pub fn is_overfull(self) -> bool {
        !self.can_hold(self.held_bytes, FILL_PERCENT_MAX)
    }

    /// Whether another copy leaves the node within `percent` of its capacity.
    pub(crate) fn fits(self, bytes: u64, percent: u64) -> bool {
        let promised = self.held_bytes.saturating_add(self.arriving_bytes);
        self.can_fill_to(promised.saturating_add(bytes), percent)
    }

    /// Whether a total size is within `percent` of the capacity, and leaves the headroom.
    fn can_fill_to(self, bytes: u64, percent: u64) -> bool {
        self.can_hold(bytes, percent) && self.can_hold(bytes.saturating_add(HEADROOM_BYTES), 100)
    }

    /// Whether a total size is within `percent` of the capacity.
    pub(crate) fn can_hold(self, bytes: u64, percent: u64) -> bool {
        let capacity = u128::from(self.held_bytes) + u128::from(self.spare_bytes);
        u128::from(bytes) * 100 <= capacity * u128::from(percent)
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
