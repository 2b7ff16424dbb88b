//! Tracks the disk space of the nodes, and chooses the nodes for each shard within it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_ring::hash_ring::assume_zones;
use breccia_ring::{Assignment, Disks, HashRing, Intake, Placement, RingError, RingNode, Role};
use breccia_types::{NodeId, ReplicaId, ShardId};
use tokio::time::Instant;

use super::look::Look;
use crate::cluster::control::{LedShard, StorageReport};

/// Replicas are balanced by their sizes once a shard has this many bytes, or has been split.
const LARGE_SHARD_BYTES: u64 = 1 << 30;
/// How long a finished copy may be missing from a report of free space. Nodes measure every second.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);
/// How long a node that was overfull gets only urgent copies, in case its disk fills up again.
const RECOVERING_FOR: Duration = Duration::from_secs(5 * 60);

/// What the driver knows about the disks, for as long as this node leads the meta shard.
#[derive(Clone, Default)]
pub(super) struct Space {
    disks: Disks,
    /// The learners that had not caught up in the last round.
    unfinished: BTreeSet<ReplicaId>,
    /// When each recent copy was last seen unfinished.
    copying: BTreeMap<ReplicaId, Instant>,
    /// When each recovering node was last seen overfull.
    overfull: BTreeMap<NodeId, Instant>,
    /// Whether a disk has been too small for the hash ring to ignore. This is never reset, because
    /// a return to the ring moves replicas.
    is_scarce: bool,
}

impl Space {
    /// Takes in the reports of one round. Silent nodes and shards keep their last known sizes.
    pub(super) fn note(
        &mut self,
        placement: &Placement,
        led: &BTreeMap<ShardId, (NodeId, LedShard)>,
        reports: &BTreeMap<NodeId, StorageReport>,
        now: Instant,
    ) {
        for (node, report) in reports {
            // The log takes a while to shrink, so it counts for little on a nearly full disk.
            let retained = report.retained_log_bytes;
            let spare = report.spare_bytes.map(|it| it.saturating_add(retained.min(it)));
            self.disks.spare_bytes.extend(spare.map(|bytes| (*node, bytes)));
        }
        for (shard, (leader, led)) in led {
            let mut buffers = reports.get(leader).into_iter().flat_map(|it| &it.buffered_bytes);
            let buffered = buffers.find(|(id, _)| id == shard).map_or(0, |(_, bytes)| *bytes);
            self.disks.shard_bytes.insert(*shard, led.bytes.saturating_add(buffered));
        }
        self.disks.shard_bytes.retain(|shard, _| placement.slot_range(*shard).is_some());

        self.copying.retain(|_, seen| now.duration_since(*seen) < REPORTED_WITHIN);
        let mut unfinished = BTreeSet::new();
        for (shard, _) in placement.shards() {
            let learners = placement.replicas(shard).iter().filter(|it| it.role == Role::Learner);
            let is_copying = |replica: &ReplicaId| {
                led.get(&shard).is_none_or(|(_, led)| !led.has_caught_up(*replica))
            };
            unfinished.extend(learners.map(|place| place.replica).filter(is_copying));
        }
        // A copy may have finished just now, however long ago the previous round was.
        self.copying.extend(self.unfinished.union(&unfinished).map(|replica| (*replica, now)));
        self.unfinished = unfinished;
        self.disks.arriving = self.copying.keys().copied().collect();

        for (node, usage) in self.disks.usage(placement) {
            if usage.is_overfull() || usage.spare_bytes == 0 {
                self.overfull.insert(node, now);
            }
        }
        self.overfull.retain(|_, seen| now.duration_since(*seen) < RECOVERING_FOR);
        self.disks.recovering = self.overfull.keys().copied().collect();
        self.is_scarce = self.is_scarce || !self.disks.are_ample(placement);
    }

    /// Forgets the nodes that have left the cluster.
    pub(super) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.disks.spare_bytes.retain(|node, _| is_member(node));
    }

    /// Counts the copies in progress as finished. The driver counts their written parts twice, which
    /// is safe, but a report must not show that as a lack of space.
    pub(super) fn assume_arrived(&mut self) {
        self.disks.arriving.clear();
    }

    /// Returns the space that a copy of a shard takes.
    pub(super) fn bytes_of(&self, shard: ShardId) -> u64 {
        self.disks.bytes_of(shard)
    }

    /// Whether a node could not take one of its replicas back after removing it.
    pub(super) fn is_overfull(&self, node: NodeId, placement: &Placement) -> bool {
        self.disks.usage(placement).get(&node).is_some_and(|usage| usage.is_overfull())
    }
}

impl Look {
    /// The nodes that should hold each shard.
    pub(super) fn wanted(&self) -> Result<Assignment, RingError> {
        let replicas = usize::from(self.state.settings.replicas);
        let placement = &self.state.placement;
        let ring = self.ring(replicas)?;
        if !self.balances_by_size() {
            return Ok(ring.assign_to(placement, replicas));
        }
        // A new shard still has the rows of its sibling, and may not have reported a size at all.
        let bytes = |shard| match self.bytes.get(&shard) {
            known if self.is_new(shard) => Some(known.map_or(0, |bytes| bytes / 2)),
            known => known.copied(),
        };
        let disks = Disks {
            absent: &self.absent | &self.hung,
            lost: &self.lost | &(&self.draining & &self.absent),
            ..self.space.disks.clone()
        };
        Ok(ring.balance_within(placement, replicas, bytes, &disks))
    }

    fn ring(&self, replicas: usize) -> Result<HashRing, RingError> {
        let away = [&self.lost, &self.draining, &self.unsettled];
        let open = |node: &NodeId| !away.iter().any(|nodes| nodes.contains(node));
        let mut nodes: Vec<_> = self
            .state
            .members
            .values()
            .map(|member| RingNode {
                id: member.node,
                weight: self.state.weight(member.node).unwrap_or_default(),
                zone: member.zone.clone(),
                intake: if open(&member.node) { Intake::Open } else { Intake::Draining },
            })
            .collect();
        assume_zones(&mut nodes, replicas);
        HashRing::new(&nodes)
    }

    /// Whether the assignment follows from the current placement, and not from the ring alone.
    fn balances_by_size(&self) -> bool {
        let is_large = self.state.placement.split_count() > 0
            || self.bytes.values().any(|bytes| *bytes >= LARGE_SHARD_BYTES);
        // The ring would make a repair wait for a node that is down for maintenance.
        let has_leavers = !self.lost.is_empty() || !self.draining.is_empty();
        let would_wait = has_leavers && !self.maintained.is_disjoint(&self.absent);
        is_large || would_wait || self.space.is_scarce
    }
}

#[cfg(test)]
mod tests {
    use breccia_ring::Step;
    use breccia_types::Epoch;

    use super::*;

    #[test]
    fn a_finished_copy_and_a_full_disk_are_remembered_for_a_while() {
        let shard = ShardId::new(0);
        let node = NodeId::new(2);
        let founded = Placement::founded_by(NodeId::new(1), Epoch::new(1), 1).expect("in range");
        let copying = founded.after(&Step::AddLearner { shard, node }).expect("possible");
        let replicas = vec![copying.last_replica()];
        let copied = copying.after(&Step::Promote { shard, replicas }).expect("possible");
        let began = Instant::now();
        let mut space = Space::default();
        for (seconds, placement, spare, is_arriving, is_recovering) in [
            (0, &copying, 0, true, true),
            (20, &copied, 1 << 30, true, true),
            (24, &copied, 1 << 30, false, true),
            (301, &copied, 1 << 30, false, false),
        ] {
            let report = StorageReport { spare_bytes: Some(spare), ..StorageReport::default() };
            let now = began + Duration::from_secs(seconds);
            space.note(placement, &BTreeMap::new(), &BTreeMap::from([(node, report)]), now);
            assert_eq!(!space.disks.arriving.is_empty(), is_arriving, "{seconds}");
            assert_eq!(space.disks.recovering.contains(&node), is_recovering, "{seconds}");
            assert!(space.is_scarce);
        }
    }
}
