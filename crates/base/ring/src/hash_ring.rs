//! The consistent-hash ring that chooses the nodes for each shard.
//!
//! Nodes and shards are hashed onto one circle, and a shard belongs to the nodes that follow it
//! clockwise. Adding or removing a node affects only the shards next to its points (Karger et al.,
//! "Consistent Hashing and Random Trees", STOC 1997). Each node has many points, in proportion to
//! its weight, so that shares are even and the shards of a removed node are spread over all the
//! others.
//!
//! Some nodes would still get twice the average. A node therefore gets at most [`LOAD_PERCENT_MAX`]
//! of its fair share, and a shard that reaches a full node continues to the next one (Mirrokni,
//! Thorup and Zadimoghaddam, "Consistent Hashing with Bounded Loads", SODA 2018). Finally, nodes
//! below [`LOAD_PERCENT_MIN`] take replicas from the others, so that a new node is never left idle
//! by chance.
//!
//! Zones take precedence over these bounds: the replicas of a shard are spread evenly over all
//! zones. A node's fair share is therefore computed within the constraints of the zones. With three
//! replicas and three zones, a node that is alone in its zone holds every shard, and the other
//! nodes share the rest.
//!
//! The result depends only on the nodes and the hash function, and not on the order of the nodes or
//! on any earlier result. It is the goal of the plan that moves replicas, until the shards are so
//! large that their sizes matter ([`HashRing::balance`]).

mod balance;
mod draft;
mod share;
mod unlabeled;

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ReplicaId, ShardId};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::placement::Placement;
use crate::space::Shortage;
use draft::Draft;
pub use share::{LOAD_PERCENT_MAX, LOAD_PERCENT_MIN};
pub use unlabeled::assume_zones;

/// A hash function that maps bytes to a position on the circle.
pub type RingHash = fn(&[u8]) -> u64;

/// Points of a node on the circle per unit of its weight: 200 at the default weight.
const POINTS_PER_WEIGHT: u32 = 2;
/// The seed of the default hash. All nodes of a cluster must agree on it.
const HASH_SEED: u64 = 0x6272_6563_6369_6121;

/// The relative capacity of a node: 1 to 1,000, and 100 by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Weight(u32);

impl Weight {
    /// The largest weight.
    pub const MAX: Self = Self(1_000);

    /// The weight of this number, or `None` if it is not in 1 to 1,000.
    #[must_use]
    pub const fn new(raw: u32) -> Option<Self> {
        if raw >= 1 && raw <= Self::MAX.0 { Some(Self(raw)) } else { None }
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self(100)
    }
}

/// Whether a node may hold replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Intake {
    /// The node may hold replicas.
    Open,
    /// The node is being drained.
    Draining,
}

/// A node as the ring sees it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's relative capacity.
    pub weight: Weight,
    /// The node's failure domain, such as a rack or a data center. Nodes without a zone share the
    /// empty name.
    pub zone: String,
    /// Whether the node may hold replicas.
    pub intake: Intake,
}

/// The reason why a ring cannot be built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RingError {
    /// Two nodes have the same id.
    #[error("node {node} is listed more than once")]
    DuplicateNode {
        /// The duplicate id.
        node: NodeId,
    },
}

/// Nodes on a circle. Only nodes that may hold replicas are on it.
#[derive(Debug, Clone)]
pub struct HashRing {
    /// The nodes on the ring, sorted by id. A seat's number is its index here.
    seats: Vec<Seat>,
    /// The number of zones.
    zones: usize,
    /// The nodes of the named zones that have no node on the ring.
    in_closed_zones: BTreeSet<NodeId>,
    /// The points of all seats on the circle, in ascending order.
    points: Vec<(u64, usize)>,
    hash: RingHash,
}

#[derive(Debug, Clone, Copy)]
struct Seat {
    id: NodeId,
    weight: u32,
    zone: usize,
}

impl HashRing {
    /// A ring of these nodes, in whatever order, with XXH3.
    ///
    /// # Errors
    /// [`RingError::DuplicateNode`].
    pub fn new(nodes: &[RingNode]) -> Result<Self, RingError> {
        Self::with_hash(nodes, |bytes| xxh3_64_with_seed(bytes, HASH_SEED))
    }

    /// A ring whose every position comes from `hash`.
    ///
    /// # Errors
    /// [`RingError::DuplicateNode`].
    pub fn with_hash(nodes: &[RingNode], hash: RingHash) -> Result<Self, RingError> {
        let mut by_id = BTreeMap::new();
        for node in nodes {
            if by_id.insert(node.id, node).is_some() {
                return Err(RingError::DuplicateNode { node: node.id });
            }
        }
        by_id.retain(|_, node| node.intake == Intake::Open);
        let names: BTreeSet<&str> = by_id.values().map(|node| node.zone.as_str()).collect();
        let numbers: BTreeMap<&str, usize> = names.into_iter().zip(0..).collect();
        let seats: Vec<Seat> = by_id
            .values()
            .filter_map(|node| {
                let zone = *numbers.get(node.zone.as_str())?;
                Some(Seat { id: node.id, weight: node.weight.get(), zone })
            })
            .collect();
        let points = points(&seats, hash);
        let in_closed_zones = nodes
            .iter()
            .filter(|node| !node.zone.is_empty() && !numbers.contains_key(node.zone.as_str()))
            .map(|node| node.id)
            .collect();
        Ok(Self { seats, zones: numbers.len(), in_closed_zones, points, hash })
    }

    /// The nodes that should hold each of `shards` shards, `replicas` each, or as many as
    /// there are nodes if those are fewer.
    #[must_use]
    pub fn assign(&self, shards: u32, replicas: usize) -> Assignment {
        let seated = Draft::new(self, shards, replicas).fill();
        let nodes = |row: &Vec<usize>| {
            row.iter().filter_map(|seat| self.seats.get(*seat)).map(|seat| seat.id).collect()
        };
        Assignment::new(replicas, seated.iter().map(nodes).collect())
    }

    /// Like [`HashRing::assign`], for the shards of a placement, whatever their ids are.
    #[must_use]
    pub fn assign_to(&self, placement: &Placement, replicas: usize) -> Assignment {
        let count = u32::try_from(placement.shard_count()).unwrap_or(u32::MAX);
        let by_point = self.assign(count, replicas);
        let nodes = |point| by_point.nodes(ShardId::new(point)).cloned().unwrap_or_default();
        let (ids, shards) = placement.points().map(|(id, point)| (id, nodes(point))).unzip();
        Assignment { ids: Some(ids), ..Assignment::new(replicas, shards) }
    }

    /// Where a shard lies on the circle.
    fn position(&self, shard: u32) -> u64 {
        let [a, b, c, d] = shard.to_be_bytes();
        (self.hash)(&[b's', a, b, c, d])
    }

    /// Every seat once, in the order in which a shard meets them.
    fn walk(&self, shard: u32) -> impl Iterator<Item = usize> {
        let position = self.position(shard);
        let start = self.points.partition_point(|(point, _)| *point < position);
        let (before, after) = self.points.split_at_checked(start).unwrap_or_default();
        let mut met = vec![false; self.seats.len()];
        let first_time =
            move |seat: &usize| met.get_mut(*seat).is_some_and(|met| !std::mem::replace(met, true));
        after.iter().chain(before).map(|(_, seat)| *seat).filter(first_time).take(self.seats.len())
    }
}

/// Returns all points of all seats in ascending order. Equal points are ordered by node id, so that
/// even a poor hash function gives a deterministic result.
fn points(seats: &[Seat], hash: RingHash) -> Vec<(u64, usize)> {
    let mut points = Vec::new();
    for (number, seat) in seats.iter().enumerate() {
        for index in 0..seat.weight.saturating_mul(POINTS_PER_WEIGHT) {
            let mut name = [b'n'; 13];
            let (_, rest) = name.split_at_mut(1);
            let (id, nth) = rest.split_at_mut(8);
            id.copy_from_slice(&seat.id.get().to_be_bytes());
            nth.copy_from_slice(&index.to_be_bytes());
            points.push((hash(&name), number));
        }
    }
    points.sort_unstable();
    points
}

/// The nodes that should hold each shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    replicas: usize,
    shards: Vec<BTreeSet<NodeId>>,
    /// The ids of `shards`, ascending. If `None`, they are 0, 1, and so on.
    ids: Option<Vec<ShardId>>,
    shortages: BTreeMap<ShardId, Shortage>,
    /// The learners whose copies are given up, because their disks have filled up meanwhile.
    canceled: BTreeSet<ReplicaId>,
}

impl Assignment {
    /// Creates an explicit assignment. `replicas` is the desired number of replicas per shard, and
    /// `shards` lists the nodes of shard 0, 1, and so on.
    #[must_use]
    pub const fn new(replicas: usize, shards: Vec<BTreeSet<NodeId>>) -> Self {
        Self { replicas, shards, ids: None, shortages: BTreeMap::new(), canceled: BTreeSet::new() }
    }

    /// Returns the shards that need a copy for which no suitable node has disk space.
    #[must_use]
    pub const fn shortages(&self) -> &BTreeMap<ShardId, Shortage> {
        &self.shortages
    }

    /// Whether a shard has too few nodes only because of disk space.
    pub(crate) fn is_short(&self, shard: ShardId) -> bool {
        let shortage = self.shortages.get(&shard);
        matches!(shortage, Some(Shortage::Repair | Shortage::LostZone | Shortage::Drain(_)))
    }

    pub(crate) fn is_canceled(&self, replica: ReplicaId) -> bool {
        self.canceled.contains(&replica)
    }

    /// How many replicas each shard should have, even if there are fewer nodes.
    #[must_use]
    pub const fn replicas(&self) -> usize {
        self.replicas
    }

    /// The nodes that should hold a shard; `None` if there is no such shard.
    #[must_use]
    pub fn nodes(&self, shard: ShardId) -> Option<&BTreeSet<NodeId>> {
        self.shards.get(match &self.ids {
            Some(ids) => ids.binary_search(&shard).ok()?,
            None => usize::try_from(shard.get()).ok()?,
        })
    }

    /// Every shard's nodes, in the order of shards.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &BTreeSet<NodeId>)> {
        let ids = self.ids.iter().flatten().copied();
        ids.chain((0..).map(ShardId::new)).zip(&self.shards)
    }

    /// Returns the number of replicas assigned to each node. Nodes without replicas are omitted.
    #[must_use]
    pub fn load(&self) -> BTreeMap<NodeId, usize> {
        let mut load = BTreeMap::new();
        for node in self.shards.iter().flatten() {
            *load.entry(*node).or_default() += 1;
        }
        load
    }
}

#[cfg(test)]
mod tests;
