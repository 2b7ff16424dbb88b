//! Builds an assignment from the current placement and the sizes of the shards.
//!
//! The ring ignores where replicas are and how large they are. That is too expensive for large
//! shards: they differ twofold in size between splits, and the ring would move one child of every
//! split. Here, a replica stays where it is unless its node is gone, the zones forbid it, or a move
//! clearly evens out the bytes. The margins keep the sizes that vary with compaction from moving
//! replicas back and forth.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use breccia_types::ShardId;

use super::share::ZoneRule;
use super::{Assignment, HashRing};
use crate::placement::{Placement, ReplicaPlace, Role};

/// What a replica counts for besides its data, in bytes. Small shards are thus balanced by count.
const REPLICA_OVERHEAD_BYTES: u64 = 64 << 20;
/// A replica moves only to a node that has less than this percentage of its own node's load.
const LIGHTER_PERCENT: u128 = 90;
/// The loads of the two nodes must also differ by this percentage of the replica's size.
const DIFFERENCE_PERCENT: u64 = 150;

struct Balance<'a> {
    ring: &'a HashRing,
    rule: ZoneRule,
    replicas: usize,
    /// The total cost of the replicas on each seat.
    loads: Vec<u64>,
}

/// The seats of one shard.
struct Row {
    cost: u64,
    seats: Vec<usize>,
    /// Whether the shard has no copy or repair in progress.
    is_settled: bool,
}

impl HashRing {
    /// Returns the nodes that should hold each shard, so that the nodes have similar numbers of bytes
    /// after few moves. `bytes` returns the size of a shard. While a size is unknown, replicas are
    /// repaired but not balanced.
    #[must_use]
    pub fn balance(
        &self,
        placement: &Placement,
        replicas: usize,
        bytes: impl Fn(ShardId) -> Option<u64>,
    ) -> Assignment {
        let mut balance = Balance::new(self, replicas);
        let ids: Vec<_> = placement.points().map(|(id, _)| id).collect();
        let cost = |id| bytes(id).unwrap_or_default().saturating_add(REPLICA_OVERHEAD_BYTES);
        for id in &ids {
            for seat in placement.replicas(*id).iter().filter_map(|it| self.seat_of(it)) {
                balance.add(seat, cost(*id));
            }
        }
        let keep = |id: &ShardId| balance.keep(placement.replicas(*id), cost(*id));
        let mut rows: Vec<_> = ids.iter().map(keep).collect();
        rows.iter_mut().for_each(|row| balance.fill(row));
        if ids.iter().all(|id| bytes(*id).is_some()) {
            balance.even_out(&mut rows);
        }
        let nodes =
            |row: Row| row.seats.iter().filter_map(|it| Some(self.seats.get(*it)?.id)).collect();
        Assignment { replicas, shards: rows.into_iter().map(nodes).collect(), ids: Some(ids) }
    }

    fn seat_of(&self, place: &ReplicaPlace) -> Option<usize> {
        self.seats.binary_search_by_key(&place.node, |seat| seat.id).ok()
    }
}

impl<'a> Balance<'a> {
    fn new(ring: &'a HashRing, replicas: usize) -> Self {
        let replicas = replicas.min(ring.seats.len());
        let rule = ZoneRule::new(&ring.seats, ring.zones, replicas);
        Self { ring, rule, replicas, loads: vec![0; ring.seats.len()] }
    }

    /// Chooses the existing replicas that stay. The newest one always does, so that a move that has
    /// begun is completed. It replaces the replica on the fullest node.
    fn keep(&mut self, places: &[ReplicaPlace], cost: u64) -> Row {
        let newest = places.last();
        let mut held: Vec<_> =
            places.iter().filter_map(|it| Some((it, self.ring.seat_of(it)?))).collect();
        held.sort_by_key(|(place, seat)| (Some(*place) != newest, self.level(*seat, 0)));
        let mut seats = Vec::new();
        for (_, seat) in held {
            if seats.len() < self.replicas && self.first_allowed(&seats, &[seat]).is_some() {
                seats.push(seat);
            } else {
                self.remove(seat, cost);
            }
        }
        let is_settled = seats.len() == places.len()
            && seats.len() == self.replicas
            && (self.replicas.is_multiple_of(2) || places.iter().all(|it| it.role == Role::Voter));
        Row { cost, seats, is_settled }
    }

    /// Places the missing replicas of a shard on the emptiest nodes.
    fn fill(&mut self, row: &mut Row) {
        while row.seats.len() < self.replicas
            && let Some(seat) = self.first_allowed(&row.seats, &self.emptiest_first())
        {
            row.seats.push(seat);
            self.add(seat, row.cost);
        }
    }

    /// Moves the largest replicas that fit from the fullest nodes to the emptiest ones. No node both
    /// gives and takes, so each move is an improvement even if the others are not made yet.
    fn even_out(&mut self, rows: &mut [Row]) {
        let mut movable = vec![BTreeSet::new(); self.loads.len()];
        for (number, row) in rows.iter().enumerate().filter(|(_, row)| row.is_settled) {
            for seat in &row.seats {
                movable.get_mut(*seat).map(|held| held.insert((Reverse(row.cost), number)));
            }
        }
        let mut has_given = BTreeSet::new();
        loop {
            let mut order = self.emptiest_first();
            let has_more = |seat: &&usize| movable.get(**seat).is_some_and(|held| !held.is_empty());
            let Some(&from) = order.iter().rfind(has_more) else { return };
            order.retain(|seat| !has_given.contains(seat));
            // A replica is considered once: the node only gets emptier, and the others fuller.
            while let Some((_, number)) = movable.get_mut(from).and_then(BTreeSet::pop_first) {
                let to = rows.get_mut(number).and_then(|row| self.try_move(row, from, &order));
                if let Some(taker) = to.and_then(|to| movable.get_mut(to)) {
                    taker.clear();
                    has_given.insert(from);
                    break;
                }
            }
        }
    }

    /// Returns the seat to which the replica has moved, if it has.
    fn try_move(&mut self, row: &mut Row, from: usize, emptiest_first: &[usize]) -> Option<usize> {
        if !row.is_settled {
            return None;
        }
        let mut others = row.seats.clone();
        others.retain(|seat| *seat != from);
        let to = self.first_allowed(&others, emptiest_first)?;
        let (full, margin) =
            (self.level(from, 0), row.cost.saturating_mul(DIFFERENCE_PERCENT) / 100);
        if self.level(to, margin) >= full || self.level(to, 0) * 100 >= full * LIGHTER_PERCENT {
            return None;
        }
        self.remove(from, row.cost);
        self.add(to, row.cost);
        others.push(to);
        row.seats = others;
        // If the shard has a permanent learner, the plan would drop the old replica first, and the
        // next round could not tell where it was meant to go. So it stays until the new one exists.
        if self.replicas.is_multiple_of(2) {
            row.seats.push(from);
            row.is_settled = false;
        }
        Some(to)
    }

    /// The first of the candidates that a shard with the seats `held` may take.
    fn first_allowed(&self, held: &[usize], candidates: &[usize]) -> Option<usize> {
        let zone = |seat: &usize| self.ring.seats.get(*seat).map(|seat| seat.zone);
        let zones: Vec<_> = held.iter().filter_map(zone).collect();
        let is_allowed = |seat: &&usize| {
            !held.contains(seat) && zone(seat).is_some_and(|zone| self.rule.allows(&zones, zone))
        };
        candidates.iter().find(is_allowed).copied()
    }

    fn emptiest_first(&self) -> Vec<usize> {
        let mut seats: Vec<_> = (0..self.loads.len()).collect();
        seats.sort_by_cached_key(|seat| self.level(*seat, 0));
        seats
    }

    /// The load of a seat with `more` bytes, relative to its weight.
    fn level(&self, seat: usize, more: u64) -> u128 {
        let load = self.loads.get(seat).map_or(0, |load| u128::from(*load) + u128::from(more));
        load / self.ring.seats.get(seat).map_or(1, |seat| u128::from(seat.weight))
    }

    fn add(&mut self, seat: usize, cost: u64) {
        if let Some(load) = self.loads.get_mut(seat) {
            *load = load.saturating_add(cost);
        }
    }

    fn remove(&mut self, seat: usize, cost: u64) {
        if let Some(load) = self.loads.get_mut(seat) {
            *load = load.saturating_sub(cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::{Epoch, NodeId};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::{Goal, Intake, Plan, RingNode, Step, Weight};

    const GIBIBYTE: u64 = 1 << 30;

    fn ring(nodes: impl Iterator<Item = u64>, zones: u64) -> HashRing {
        let node = |id| RingNode {
            id: NodeId::new(id),
            weight: Weight::default(),
            zone: (id % zones).to_string(),
            intake: Intake::Open,
        };
        HashRing::new(&nodes.map(node).collect::<Vec<_>>()).expect("distinct")
    }

    /// Plans again after every single step, until none is left. Returns the number of copies.
    fn settle(placement: &mut Placement, ring: &HashRing, replicas: usize, sizes: &[u64]) -> usize {
        let (none, damaged, mut copies) = (&BTreeSet::new(), &BTreeSet::new(), 0);
        for round in 0..1_000_usize {
            let size = |shard: ShardId| sizes.get(shard.get() as usize).copied();
            let wanted = &ring.balance(placement, replicas, size);
            let goal =
                Goal { wanted, lost: none, absent: none, draining: none, retiring: none, damaged };
            let steps = Plan::next(placement, goal).steps;
            let Some(step) = steps.get(round * 7 % steps.len().max(1)) else { return copies };
            copies += usize::from(matches!(step, Step::AddLearner { .. }));
            *placement = placement.after(step).expect("a planned step is possible");
        }
        panic!("the replicas keep moving");
    }

    fn loads(placement: &Placement, nodes: u64, sizes: &[u64]) -> Vec<u64> {
        let size = |(shard, _): (ShardId, _)| sizes.get(shard.get() as usize).expect("a size");
        (1..=nodes).map(|node| placement.held_by(NodeId::new(node)).map(size).sum()).collect()
    }

    fn founded(shards: usize) -> Placement {
        let shards = u32::try_from(shards).expect("few");
        Placement::founded_by(NodeId::new(1), Epoch::new(1), shards).expect("in range")
    }

    #[test]
    fn a_node_with_a_large_shard_gets_fewer_of_the_others() {
        let sizes = [8, 1, 1, 1, 1, 1, 1, 1, 1].map(|size| size * GIBIBYTE);
        let mut placement = founded(sizes.len());
        assert_eq!(settle(&mut placement, &ring(1..=2, 1), 1, &sizes[..8]), 0, "a size is unknown");
        settle(&mut placement, &ring(1..=2, 1), 1, &sizes);
        assert_eq!(loads(&placement, 2, &sizes), [8 * GIBIBYTE; 2]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

        #[test]
        fn the_nodes_end_up_even_and_noise_in_the_sizes_moves_little(
            sizes in prop::collection::vec(16 * GIBIBYTE..32 * GIBIBYTE, 8..40),
            (nodes, zones) in (3..10_u64, 1..4_u64),
            (replicas_before, replicas) in (1..6_usize, 1..4_usize),
        ) {
            let mut placement = founded(sizes.len());
            settle(&mut placement, &ring(1..=5, 1), replicas_before, &sizes);
            let ring = ring(1..=nodes, zones);
            let copies = settle(&mut placement, &ring, replicas, &sizes);
            prop_assert!(copies <= 2 * replicas * sizes.len());
            for (shard, _) in placement.shards() {
                let places = placement.replicas(shard);
                let used: BTreeSet<_> = places.iter().map(|it| it.node.get() % zones).collect();
                prop_assert_eq!(places.len(), replicas);
                prop_assert_eq!(used.len() as u64, zones.min(replicas as u64));
            }
            let loads = loads(&placement, nodes, &sizes);
            for (zone, more) in (0..3).filter(|zone| *zone < zones).zip(0..) {
                let step = usize::try_from(zones).expect("few");
                let in_zone = || loads.iter().skip(more).step_by(step).copied();
                let (least, most) = (in_zone().min().unwrap_or(0), in_zone().max().unwrap_or(0));
                prop_assert!(most - least <= (most / 9).max(50 * GIBIBYTE), "{zone}: {loads:?}");
            }
            // Sizes that swing by a few percent cause no lasting movement.
            let swung: Vec<_> = sizes.iter().zip(0..).map(|(it, at)| it + it / 50 * (at % 3)).collect();
            let swings = [&swung, &sizes].repeat(4);
            let moved: Vec<_> = swings.iter().map(|it| settle(&mut placement, &ring, replicas, it)).collect();
            prop_assert_eq!(moved.last(), Some(&0));
        }
    }
}
