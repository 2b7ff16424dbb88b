//! Splits: a shard ends, and two new shards take over its slots on the same nodes.
//!
//! A shard id therefore stands for the same slots forever. The parent keeps its replicas until it is
//! *retired*, so that every node can derive the children from its own copy.

use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_types::{ReplicaId, ShardId, Slot};
use thiserror::Error;

use super::{LogPoint, Placement, ReplicaPlace, ShardPlace};

/// A split whose parent is not retired yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    /// The shard that has ended.
    pub parent: ShardId,
    /// The shards that have its lower and its upper slots.
    pub children: [ShardId; 2],
    /// The replicas that the parent had when it ended.
    pub(super) replicas: Vec<ReplicaPlace>,
    /// The first of the consecutive ids of the children's initial replicas.
    pub(super) first_replica: ReplicaId,
}

/// The reason why a shard cannot be split at a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SplitError {
    /// There is no such shard, or it has been split already.
    #[error("{shard} does not exist, or has been split already")]
    NoSuchShard {
        /// The shard.
        shard: ShardId,
    },
    /// The shard has only one slot.
    #[error("{shard} has only one slot")]
    OneSlot {
        /// The shard.
        shard: ShardId,
    },
    /// One of the children would have no slots.
    #[error("slot {at} does not divide {shard}")]
    Slot {
        /// The shard.
        shard: ShardId,
        /// The requested slot.
        at: u16,
        /// The lowest valid slot.
        first: u16,
        /// The highest valid slot.
        last: u16,
    },
    /// The shard is a child whose parent is not retired yet.
    #[error("the split that created {shard} is not finished")]
    Unfinished {
        /// The shard.
        shard: ShardId,
    },
}

impl Split {
    /// The initial replicas of a child, which have the nodes and roles of the parent's replicas.
    /// Only these may be derived from the parent.
    #[must_use]
    pub fn founders(&self, child: ShardId) -> Vec<ReplicaPlace> {
        let skipped = if child == self.children[0] { 0 } else { self.replicas.len() as u64 };
        let ids = (self.first_replica.get().saturating_add(skipped)..).map(ReplicaId::new);
        let places = self.replicas.iter().zip(ids);
        places.map(|(place, replica)| ReplicaPlace { replica, ..*place }).collect()
    }
}

impl Placement {
    /// Checks that a shard can be split, optionally so that `at` is the first slot of the upper
    /// child. Returns the shard's slots.
    ///
    /// # Errors
    /// [`SplitError`], any of them.
    pub fn check_split(
        &self,
        shard: ShardId,
        at: Option<u16>,
    ) -> Result<RangeInclusive<u16>, SplitError> {
        let slots = self.slot_range(shard).ok_or(SplitError::NoSuchShard { shard })?;
        let (first, last) = (slots.start() + 1, *slots.end());
        match at {
            _ if first > last => Err(SplitError::OneSlot { shard }),
            Some(at) if !(first..=last).contains(&at) => {
                Err(SplitError::Slot { shard, at, first, last })
            }
            _ if self.split_into(shard).is_some() => Err(SplitError::Unfinished { shard }),
            _ => Ok(slots),
        }
    }

    /// Returns the placement in which a shard has ended, and two new shards have its slots below and
    /// from `at`.
    ///
    /// # Errors
    /// [`SplitError`], any of them.
    pub fn after_split(&self, shard: ShardId, at: u16) -> Result<Self, SplitError> {
        let slots = self.check_split(shard, Some(at))?;
        let replicas = self.replicas(shard).to_vec();
        let children = self.next_children();
        let first_replica = ReplicaId::new(self.last_replica.get().saturating_add(1));
        let mut next = self.after_skipping_ids(2 * replicas.len() as u64);
        let split = Split { parent: shard, children, replicas, first_replica };

        // The lower child keeps the parent's point on the ring, so that it need not move.
        let point = self.place(shard).map_or(0, |place| place.point);
        let new_point = u32::try_from(self.shards.len()).unwrap_or(u32::MAX);
        next.shards.retain(|place| place.id != shard);
        for (id, (start, point)) in
            children.into_iter().zip([(*slots.start(), point), (at, new_point)])
        {
            let (as_of, replicas) = (LogPoint::default(), split.founders(id));
            next.shards.push(ShardPlace { id, start, point, as_of, replicas });
        }
        next.shards.sort_unstable_by_key(|place| place.start);
        next.positions = Arc::new(next.shards.iter().map(|place| place.id).zip(0..).collect());
        Arc::make_mut(&mut next.ended).insert(shard, slots);
        next.splits.push(split);
        Ok(next)
    }

    /// The ids that the children of the next split get.
    #[must_use]
    pub fn next_children(&self) -> [ShardId; 2] {
        // Children have higher ids than their parents, so the highest id has never ended.
        let last = self.positions.last_key_value().map_or(0, |(id, _)| id.get());
        [1, 2].map(|more| ShardId::new(last.saturating_add(more)))
    }

    /// Whether a shard results from a split.
    #[must_use]
    pub fn is_child(&self, shard: ShardId) -> bool {
        let Some(own) = self.slots_ever(shard) else { return false };
        self.ended.range(..shard).any(|(_, slots)| slots.contains(own.start()))
    }

    /// Like [`Placement::shard_of`], as seen by a shard that may have ended: its slots stay its own.
    #[must_use]
    pub fn shard_of_seen_by(&self, viewer: ShardId, slot: Slot) -> ShardId {
        let was_own = self.ended.get(&viewer).is_some_and(|slots| slots.contains(&slot.get()));
        if was_own { viewer } else { self.shard_of(slot) }
    }

    /// Returns the placement in which the parent of a split has no replicas any more.
    #[must_use]
    pub fn after_retiring(&self, parent: ShardId) -> Self {
        let mut next = self.after_skipping_ids(0);
        next.splits.retain(|split| split.parent != parent);
        next
    }

    /// The splits whose parents are not retired yet.
    #[must_use]
    pub fn splits(&self) -> &[Split] {
        &self.splits
    }

    /// The split that created a shard, unless its parent is retired.
    #[must_use]
    pub fn split_into(&self, child: ShardId) -> Option<&Split> {
        self.splits.iter().find(|split| split.children.contains(&child))
    }

    /// Whether a shard has been split.
    #[must_use]
    pub fn has_ended(&self, shard: ShardId) -> bool {
        self.ended.contains_key(&shard)
    }

    /// The number of splits since the cluster was bootstrapped or restored.
    #[must_use]
    pub fn split_count(&self) -> usize {
        self.ended.len()
    }

    /// Whether the shards are still those with which the cluster, or the one that it was restored
    /// from, was bootstrapped.
    #[must_use]
    pub fn has_initial_shards(&self) -> bool {
        !self.needs_ids()
    }

    /// The slots of a shard, even if it has ended.
    #[must_use]
    pub fn slots_ever(&self, shard: ShardId) -> Option<RangeInclusive<u16>> {
        self.slot_range(shard).or_else(|| self.ended.get(&shard).cloned())
    }

    /// The shards that now have the slots of a shard that has ended, in the order of slots. For any
    /// other id, returns that id.
    #[must_use]
    pub fn successors(&self, shard: ShardId) -> Vec<ShardId> {
        let Some(slots) = self.ended.get(&shard) else { return vec![shard] };
        self.shards.iter().filter(|it| slots.contains(&it.start)).map(|it| it.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use breccia_types::{Epoch, NodeId};
    use proptest::prelude::*;

    use super::*;
    use crate::{HashRing, Intake, RingNode, Step, Weight};

    const fn shard(id: u32) -> ShardId {
        ShardId::new(id)
    }

    fn two_shards() -> Placement {
        let placement = Placement::founded_by(NodeId::new(1), Epoch::new(1), 2).expect("in range");
        let copy = Step::AddLearner { shard: shard(0), node: NodeId::new(2) };
        placement.after(&copy).expect("a copy")
    }

    #[test]
    fn the_children_get_the_slots_nodes_and_roles_of_the_parent() {
        let before = two_shards();
        let split = before.after_split(shard(0), 100).expect("splits");
        let shards: Vec<_> = split.shards().collect();
        assert_eq!(shards, [(shard(2), 0..=99), (shard(3), 100..=8191), (shard(1), 8192..=16383)]);
        let roles =
            |it: &[ReplicaPlace]| it.iter().map(|it| (it.node, it.role)).collect::<Vec<_>>();
        for child in [2, 3].map(shard) {
            assert_eq!(roles(split.replicas(child)), roles(before.replicas(shard(0))));
        }
        let held = |placement: &Placement| -> Vec<_> {
            placement.held_by(NodeId::new(2)).map(|(id, it)| (id.get(), it.replica.get())).collect()
        };
        assert_eq!(held(&split), [(2, 5), (3, 7), (0, 3)]);
        let retired = split.after_retiring(shard(0));
        assert_eq!(held(&retired), [(2, 5), (3, 7)]);
        let again = retired.after_split(shard(3), 200).expect("splits");
        assert_eq!(again.successors(shard(0)), [2, 4, 5].map(shard));
        assert_eq!(again.successors(shard(1)), [shard(1)]);
        assert_eq!([0, 1, 3, 5].map(|id| again.is_child(shard(id))), [false, false, true, true]);
        let seen = [0, 2, 3].map(|id| again.shard_of_seen_by(shard(id), Slot::from_crc(150)));
        assert_eq!(seen, [0, 4, 3].map(shard));
    }

    #[test]
    fn an_impossible_split_is_rejected_with_its_reason() {
        let split = two_shards().after_split(shard(0), 1).expect("splits");
        let slot = |at| SplitError::Slot { shard: shard(1), at, first: 8193, last: 16383 };
        for (id, at, error) in [
            (0, 5, SplitError::NoSuchShard { shard: shard(0) }),
            (2, 0, SplitError::OneSlot { shard: shard(2) }),
            (3, 5, SplitError::Unfinished { shard: shard(3) }),
            (1, 8192, slot(8192)),
            (1, 16384, slot(16384)),
        ] {
            assert_eq!(split.after_split(shard(id), at), Err(error));
        }
    }

    #[test]
    fn the_ring_leaves_the_lower_child_where_the_parent_was() {
        let node = |id| RingNode {
            id: NodeId::new(id),
            weight: Weight::default(),
            zone: String::new(),
            intake: Intake::Open,
        };
        let ring = HashRing::new(&(1..=6).map(node).collect::<Vec<_>>()).expect("distinct");
        let before = Placement::founded_by(NodeId::new(1), Epoch::new(1), 64).expect("in range");
        let after = before.after_split(shard(5), 1_400).expect("splits");
        let [was, is] = [&before, &after].map(|placement| ring.assign_to(placement, 3));
        assert_eq!(is.nodes(shard(64)), was.nodes(shard(5)));
        assert_eq!(is.nodes(shard(65)).map(BTreeSet::len), Some(3));
    }

    proptest! {
        #[test]
        fn ids_are_never_reused_and_every_placement_is_decoded_as_it_was(
            splits in prop::collection::vec((1..16_384_u16, any::<bool>()), 1..40),
        ) {
            let mut placement = two_shards();
            let mut used = BTreeSet::from([shard(0), shard(1)]);
            for (at, retires) in splits {
                let parent = placement.shard_of(Slot::from_crc(at));
                let Ok(next) = placement.after_split(parent, at) else { continue };
                prop_assert!(next.successors(parent).into_iter().all(|child| used.insert(child)));
                prop_assert!(!next.has_initial_shards());
                placement = if retires { next.after_retiring(parent) } else { next };
                prop_assert_eq!(&Placement::decode(placement.encode().into())?, &placement);
            }
        }
    }
}
