//! The mapping from slots to shards to replicas. Each shard is a contiguous range of slots.

mod change;
mod codec;
mod split;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_types::id::SLOT_COUNT;
use breccia_types::limits::SHARDS_MAX;
use breccia_types::{Epoch, NodeId, ReplicaId, ShardId, Slot};
use thiserror::Error;

pub use change::StepError;
pub use split::{Split, SplitError};

/// The assignment of slots to shards and of shards to nodes, at one epoch.
///
/// Every slot belongs to exactly one shard. A shard has at most one replica per node, and a replica
/// id is never reused, even across shards. Leaders are not part of the placement, because they
/// change independently of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    epoch: Epoch,
    /// The highest replica id ever assigned.
    last_replica: ReplicaId,
    /// The shards, ascending by their slots; the first starts at slot 0.
    shards: Vec<ShardPlace>,
    /// The position of each shard in `shards`.
    positions: Arc<BTreeMap<ShardId, usize>>,
    /// The slots of every shard that has been split.
    ended: Arc<BTreeMap<ShardId, RangeInclusive<u16>>>,
    /// The splits whose parents still have replicas.
    splits: Vec<Split>,
}

/// The slots and replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ShardPlace {
    id: ShardId,
    /// The shard's first slot. The shard ends before the next shard's first slot.
    start: u16,
    /// The number under which the hash ring knows the shard. The shards have the numbers from 0 up.
    point: u32,
    /// The log entry from whose membership the replicas were last copied.
    as_of: LogPoint,
    /// Ascending by replica id.
    replicas: Vec<ReplicaPlace>,
}

/// The position of a committed entry in a shard's log. Later entries compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPoint {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// The location and role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaPlace {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
    /// Whether the replica votes.
    pub role: Role,
}

/// Whether a replica votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The replica counts toward the majority, and may become the leader.
    Voter,
    /// The replica receives the log but does not vote. It is either still being built, or the
    /// second replica in a two-node cluster.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
        })
    }
}

/// The reason why a placement cannot be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The number of shards is out of range.
    #[error("{count} is not a valid number of shards; choose 1 to {SHARDS_MAX}")]
    ShardCount {
        /// The requested number of shards.
        count: u32,
    },
    /// A shard has the id of another shard, or that of the meta shard.
    #[error("the shard id {shard} is already in use")]
    ShardId {
        /// The id.
        shard: ShardId,
    },
    /// The slots of the shards leave a gap or overlap.
    #[error("slot {slot} does not belong to exactly one shard")]
    Slots {
        /// The first such slot.
        slot: u16,
    },
}

impl Placement {
    /// Splits the slots evenly: the sizes of two shards differ by at most one slot. No shard
    /// has a replica yet.
    ///
    /// # Errors
    /// [`PlacementError::ShardCount`] if `shards` is 0 or above [`SHARDS_MAX`].
    pub fn even(epoch: Epoch, shards: u32) -> Result<Self, PlacementError> {
        if shards == 0 || shards > SHARDS_MAX {
            return Err(PlacementError::ShardCount { count: shards });
        }
        let start = |shard| u16::try_from(shard * u32::from(SLOT_COUNT) / shards).ok();
        let shards = (0..shards)
            .filter_map(|shard| Some(ShardPlace::empty(ShardId::new(shard), start(shard)?)))
            .collect();
        Self::indexed(epoch, ReplicaId::new(0), shards)
    }

    /// Creates a placement from shards with explicit ids and slots, which can be given in any
    /// order. No shard has a replica yet.
    ///
    /// # Errors
    /// [`PlacementError`], unless the ids are distinct and each slot belongs to exactly one shard.
    pub fn of_shards(
        epoch: Epoch,
        shards: impl IntoIterator<Item = (ShardId, RangeInclusive<u16>)>,
    ) -> Result<Self, PlacementError> {
        let mut shards: Vec<_> = shards.into_iter().collect();
        let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        if count == 0 {
            return Err(PlacementError::ShardCount { count });
        }
        shards.sort_unstable_by_key(|(_, slots)| *slots.start());
        let mut next = 0;
        for (_, slots) in &shards {
            if *slots.start() != next || slots.is_empty() {
                return Err(PlacementError::Slots { slot: next.min(*slots.start()) });
            }
            next = slots.end().saturating_add(1);
        }
        if next != SLOT_COUNT {
            return Err(PlacementError::Slots { slot: next.min(SLOT_COUNT) });
        }
        let shards = shards.into_iter().map(|(id, slots)| ShardPlace::empty(id, *slots.start()));
        Self::indexed(epoch, ReplicaId::new(0), shards.collect())
    }

    /// Creates a placement without splits, in which the shards have their points in the order of
    /// their ids.
    fn indexed(
        epoch: Epoch,
        last_replica: ReplicaId,
        mut shards: Vec<ShardPlace>,
    ) -> Result<Self, PlacementError> {
        let mut positions = BTreeMap::new();
        for (position, ShardPlace { id, .. }) in shards.iter().enumerate() {
            if *id == ShardId::META || positions.insert(*id, position).is_some() {
                return Err(PlacementError::ShardId { shard: *id });
            }
        }
        for (position, point) in positions.values().zip(0..) {
            if let Some(shard) = shards.get_mut(*position) {
                shard.point = point;
            }
        }
        let (positions, ended, splits) = (Arc::new(positions), Arc::default(), Vec::new());
        Ok(Self { epoch, last_replica, shards, positions, ended, splits })
    }

    /// Creates the placement of a single-node cluster. The slots are split as by
    /// [`Placement::even`], and the node is the only voter of every shard. Shard `n` has replica
    /// `n + 1`.
    ///
    /// # Errors
    /// [`PlacementError::ShardCount`] if `shards` is 0 or above [`SHARDS_MAX`].
    pub fn founded_by(node: NodeId, epoch: Epoch, shards: u32) -> Result<Self, PlacementError> {
        Ok(Self::even(epoch, shards)?.with_only_voter(node))
    }

    /// Returns the placement in which every shard has one new replica, a voter on `node`, in place
    /// of its current replicas.
    #[must_use]
    pub fn with_only_voter(mut self, node: NodeId) -> Self {
        for shard in &mut self.shards {
            let replica = ReplicaId::new(self.last_replica.get().saturating_add(1));
            shard.replicas = vec![ReplicaPlace { replica, node, role: Role::Voter }];
            self.last_replica = replica;
        }
        self
    }

    /// Returns the epoch of the placement, which increases by one with every change.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the highest replica id ever assigned, or 0 if there is none. That replica may no
    /// longer exist.
    #[must_use]
    pub const fn last_replica(&self) -> ReplicaId {
        self.last_replica
    }

    /// Returns the number of shards.
    #[must_use]
    pub const fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// The shard that holds a slot.
    #[must_use]
    pub fn shard_of(&self, slot: Slot) -> ShardId {
        let after = self.shards.partition_point(|shard| shard.start <= slot.get());
        // The first shard starts at slot 0, so there is always such a shard.
        self.shards.get(after.saturating_sub(1)).map(|shard| shard.id).unwrap_or_default()
    }

    /// The slots of a shard; `None` if there is no such shard.
    #[must_use]
    pub fn slot_range(&self, shard: ShardId) -> Option<RangeInclusive<u16>> {
        let at = self.position(shard)?;
        let first = self.shards.get(at)?.start;
        let last = self.shards.get(at + 1).map_or(SLOT_COUNT - 1, |next| next.start - 1);
        Some(first..=last)
    }

    /// Every shard with its slots, in the order of slots.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, RangeInclusive<u16>)> {
        self.shards.iter().filter_map(|shard| Some((shard.id, self.slot_range(shard.id)?)))
    }

    /// The replicas of a shard, ascending by id; none if there is no such shard. A shard that has
    /// ended keeps its replicas until it is retired.
    #[must_use]
    pub fn replicas(&self, shard: ShardId) -> &[ReplicaPlace] {
        match self.place(shard) {
            Some(place) => &place.replicas,
            None => self.splits.iter().find(|it| it.parent == shard).map_or(&[], |it| &it.replicas),
        }
    }

    /// The replica of a shard on a node, if it has one there.
    #[must_use]
    pub fn replica_on(&self, shard: ShardId, node: NodeId) -> Option<ReplicaPlace> {
        self.replicas(shard).iter().find(|place| place.node == node).copied()
    }

    /// The nodes that vote on a shard, ascending by replica id.
    pub fn voters(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        self.replicas(shard)
            .iter()
            .filter(|place| place.role == Role::Voter)
            .map(|place| place.node)
    }

    /// Returns the replicas on a node, in the order of shards, followed by those of the parents of
    /// unfinished splits.
    pub fn held_by(&self, node: NodeId) -> impl Iterator<Item = (ShardId, ReplicaPlace)> {
        let ids = self.shards.iter().map(|it| it.id).chain(self.splits.iter().map(|it| it.parent));
        ids.filter_map(move |id| Some((id, self.replica_on(id, node)?)))
    }

    /// Every shard with its point on the hash ring, in the order of ids.
    pub(crate) fn points(&self) -> impl Iterator<Item = (ShardId, u32)> {
        self.positions.iter().filter_map(|(id, at)| Some((*id, self.shards.get(*at)?.point)))
    }

    fn position(&self, shard: ShardId) -> Option<usize> {
        // Every request gets here, and a shard's id is usually its position.
        let usual = usize::try_from(shard.get()).ok();
        let usual = usual.filter(|at| self.shards.get(*at).is_some_and(|it| it.id == shard));
        usual.or_else(|| self.positions.get(&shard).copied())
    }

    fn place(&self, shard: ShardId) -> Option<&ShardPlace> {
        self.shards.get(self.position(shard)?)
    }

    fn place_mut(&mut self, shard: ShardId) -> Option<&mut ShardPlace> {
        let at = self.position(shard)?;
        self.shards.get_mut(at)
    }
}

impl ShardPlace {
    fn empty(id: ShardId, start: u16) -> Self {
        Self { id, start, point: 0, as_of: LogPoint::default(), replicas: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_placement_of_no_shards_or_too_many_is_refused() {
        for count in [0, SHARDS_MAX + 1] {
            assert_eq!(
                Placement::even(Epoch::new(1), count),
                Err(PlacementError::ShardCount { count })
            );
        }
    }

    #[test]
    fn the_founder_votes_alone_on_every_shard() {
        let founder = NodeId::new(9);
        let placement = Placement::founded_by(founder, Epoch::new(1), 3).expect("in range");
        assert_eq!(placement.last_replica(), ReplicaId::new(3));
        for (shard, _) in placement.shards() {
            let replica = ReplicaId::new(u64::from(shard.get()) + 1);
            let place = ReplicaPlace { replica, node: founder, role: Role::Voter };
            assert_eq!(placement.replicas(shard), [place]);
            assert_eq!(placement.voters(shard).collect::<Vec<_>>(), [founder]);
        }
        assert_eq!(placement.held_by(founder).count(), 3);
        assert_eq!(placement.held_by(NodeId::new(8)).count(), 0);
        assert_eq!(placement.replicas(ShardId::new(3)), []);
    }

    fn of_shards(shards: &[(u32, RangeInclusive<u16>)]) -> Result<Placement, PlacementError> {
        let shards = shards.iter().map(|(id, slots)| (ShardId::new(*id), slots.clone()));
        Placement::of_shards(Epoch::new(1), shards)
    }

    #[test]
    fn shards_keep_their_explicit_ids_and_slots() {
        let placement = of_shards(&[(1, 9000..=16383), (9, 0..=99), (0, 100..=8999)]);
        let placement = placement.expect("valid").with_only_voter(NodeId::new(4));
        let [nine, zero, one] = [9, 0, 1].map(ShardId::new);
        let shards: Vec<_> = placement.shards().collect();
        assert_eq!(shards, [(nine, 0..=99), (zero, 100..=8999), (one, 9000..=16383)]);
        assert_eq!(placement.shard_of(Slot::new(100).expect("slot")), zero);
        assert_eq!(placement.replicas(zero).first().map(|it| it.replica.get()), Some(2));
        assert_eq!(placement.replicas(ShardId::new(2)), []);
        let restarted = placement.after_restart_on(one, NodeId::new(5)).expect("a shard");
        let moved: Vec<_> = restarted.held_by(NodeId::new(5)).map(|(shard, _)| shard).collect();
        assert_eq!(moved, [one]);
        assert_eq!(Placement::decode(restarted.encode().into()), Ok(restarted));
    }

    #[test]
    fn explicit_shards_must_have_distinct_ids_and_cover_every_slot_once() {
        let slots = |slot| Err(PlacementError::Slots { slot });
        assert_eq!(of_shards(&[(0, 1..=16383)]), slots(0));
        assert_eq!(of_shards(&[(0, 0..=9), (1, 11..=16383)]), slots(10));
        assert_eq!(of_shards(&[(0, 0..=9), (1, 9..=16383)]), slots(9));
        assert_eq!(of_shards(&[(0, 0..=16382)]), slots(16383));
        assert_eq!(of_shards(&[(0, 0..=u16::MAX)]), slots(16384));
        assert_eq!(of_shards(&[]), Err(PlacementError::ShardCount { count: 0 }));
        let used = |shard| Err(PlacementError::ShardId { shard });
        assert_eq!(of_shards(&[(3, 0..=9), (3, 10..=16383)]), used(ShardId::new(3)));
        assert_eq!(of_shards(&[(ShardId::META.get(), 0..=16383)]), used(ShardId::META));
    }

    proptest! {
        #[test]
        fn every_slot_has_exactly_one_shard_and_shares_are_even(shards in 1..=SHARDS_MAX) {
            let placement = Placement::even(Epoch::new(1), shards).expect("in range");
            let mut next = 0;
            let mut sizes = Vec::new();
            for (shard, slots) in placement.shards() {
                prop_assert_eq!(*slots.start(), next);
                next = *slots.end() + 1;
                sizes.push(slots.clone().count());
                for slot in [*slots.start(), *slots.end()] {
                    prop_assert_eq!(placement.shard_of(Slot::new(slot).expect("slot")), shard);
                }
            }
            prop_assert_eq!(next, SLOT_COUNT);
            prop_assert_eq!(sizes.len(), usize::try_from(shards).expect("small"));
            let (min, max) = (sizes.iter().min(), sizes.iter().max());
            prop_assert!(max.expect("one") - min.expect("one") <= 1);
        }
    }
}
