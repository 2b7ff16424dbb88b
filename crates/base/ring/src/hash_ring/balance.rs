//! Builds an assignment from the current placement and the sizes of the shards.
//!
//! The ring ignores where replicas are and how large they are. That is too expensive for large
//! shards: they differ twofold in size between splits, and the ring would move one child of every
//! split. Here, a replica stays where it is unless its node is gone, the zones forbid it, or a move
//! clearly evens out the bytes. The margins keep the sizes that vary with compaction from moving
//! replicas back and forth.
//!
//! Disk space goes to repairs first, then to drains, zones and overfull nodes, and last to the
//! balance. All copies of an assignment fit together, even if no replica is removed meanwhile, so
//! they can be made in any order.

mod room;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{ReplicaId, ShardId};

use super::share::ZoneRule;
use super::{Assignment, HashRing};
use crate::placement::{Placement, ReplicaPlace, Role};
use crate::space::{Disks, FILL_PERCENT, FILL_PERCENT_MAX, Shortage};
use room::{Admission, Room};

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
    disks: &'a Disks,
    /// The disk space of each seat.
    rooms: Vec<Room>,
    shortages: BTreeMap<ShardId, Shortage>,
    canceled: BTreeSet<ReplicaId>,
}

/// The seats of one shard.
struct Row {
    shard: ShardId,
    cost: u64,
    /// The disk space that a copy takes.
    bytes: u64,
    seats: Vec<usize>,
    /// The seats whose replicas leave if the shard gets enough others, the best to keep first.
    surplus: Vec<usize>,
    /// The purpose of the shard's next copy, if it needs one.
    need: Shortage,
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
        self.balance_within(placement, replicas, bytes, &Disks::default())
    }

    /// Like [`HashRing::balance`], but assigns a copy only to a node that has space for it, and moves
    /// replicas off overfull nodes. [`Assignment::shortages`] lists what does not fit.
    #[must_use]
    pub fn balance_within(
        &self,
        placement: &Placement,
        replicas: usize,
        bytes: impl Fn(ShardId) -> Option<u64>,
        disks: &Disks,
    ) -> Assignment {
        let mut balance = Balance::new(self, placement, replicas, disks);
        let ids: Vec<_> = placement.points().map(|(id, _)| id).collect();
        let cost = |id| bytes(id).unwrap_or_default().saturating_add(REPLICA_OVERHEAD_BYTES);
        for id in &ids {
            for seat in placement.replicas(*id).iter().filter_map(|it| self.seat_of(it)) {
                balance.add(seat, cost(*id));
            }
        }
        let keep = |id: &ShardId| balance.keep(*id, placement.replicas(*id), cost(*id));
        let mut rows: Vec<_> = ids.iter().map(keep).collect();
        rows.sort_by_key(|row| row.need);
        for row in &mut rows {
            balance.complete(row, placement.replicas(row.shard));
        }
        rows.sort_by_key(|row| row.shard);
        for seat in 0..self.seats.len() {
            balance.shed(seat, &mut rows);
        }
        if ids.iter().all(|id| bytes(*id).is_some()) {
            balance.even_out(&mut rows);
        }
        let nodes =
            |row: Row| row.seats.iter().filter_map(|it| Some(self.seats.get(*it)?.id)).collect();
        Assignment {
            replicas,
            shards: rows.into_iter().map(nodes).collect(),
            ids: Some(ids),
            shortages: balance.shortages,
            canceled: balance.canceled,
        }
    }

    fn seat_of(&self, place: &ReplicaPlace) -> Option<usize> {
        self.seats.binary_search_by_key(&place.node, |seat| seat.id).ok()
    }
}

impl<'a> Balance<'a> {
    fn new(ring: &'a HashRing, placement: &Placement, replicas: usize, disks: &'a Disks) -> Self {
        let replicas = replicas.min(ring.seats.len());
        let usage = disks.usage(placement);
        let rooms = ring.seats.iter().map(|it| Room::new(it.id, usage.get(&it.id).copied(), disks));
        Self {
            ring,
            rule: ZoneRule::new(&ring.seats, ring.zones, replicas),
            replicas,
            loads: vec![0; ring.seats.len()],
            disks,
            rooms: rooms.collect(),
            shortages: BTreeMap::new(),
            canceled: BTreeSet::new(),
        }
    }

    /// Chooses the existing replicas that stay. The newest one does, so that a move that has begun
    /// is completed, unless its disk has filled up. It replaces the replica on the fullest node.
    fn keep(&mut self, shard: ShardId, places: &[ReplicaPlace], cost: u64) -> Row {
        let newest =
            places.last().filter(|it| it.role == Role::Learner || places.len() > self.replicas);
        let mut held: Vec<_> =
            places.iter().filter_map(|it| Some((it, self.ring.seat_of(it)?))).collect();
        held.sort_by_key(|(place, seat)| {
            (Some(*place) != newest, self.room(*seat).is_crowded(), self.level(*seat, 0))
        });
        let mut seats = Vec::new();
        let mut surplus = Vec::new();
        for (place, seat) in held {
            let is_stalled = place.role == Role::Learner
                && self.disks.arriving.contains(&place.replica)
                && self.room(seat).is_exhausted();
            if !is_stalled && seats.len() < self.replicas && self.allows(&seats, seat) {
                seats.push(seat);
                continue;
            }
            self.remove(seat, cost);
            if is_stalled && Some(place) == newest && places.len() > self.replicas {
                self.canceled.insert(place.replica);
            } else {
                surplus.push(seat);
            }
        }
        let need = self.need(places, seats.len() + surplus.len());
        let bytes = self.disks.bytes_of(shard);
        Row { shard, cost, bytes, seats, surplus, need, is_settled: false }
    }

    /// Why a shard needs a copy, if it does. `usable` of its replicas are on nodes that stay.
    fn need(&self, places: &[ReplicaPlace], usable: usize) -> Shortage {
        if usable >= self.replicas {
            return Shortage::Spread;
        }
        let closed = places.iter().filter(|place| self.ring.seat_of(place).is_none());
        let need = |place: &ReplicaPlace| {
            if !self.disks.lost.contains(&place.node) {
                Shortage::Drain(place.node)
            } else if self.ring.zones < self.replicas
                && self.ring.in_closed_zones.contains(&place.node)
            {
                Shortage::LostZone
            } else {
                Shortage::Repair
            }
        };
        closed.map(need).min().unwrap_or(Shortage::Repair)
    }

    /// Gives a shard all its seats, or records why that is impossible.
    fn complete(&mut self, row: &mut Row, places: &[ReplicaPlace]) {
        while row.seats.len() + row.surplus.len() < self.replicas {
            let Some(seat) = self.seat_for_missing(row, places.len() < self.replicas) else {
                self.shortages.insert(row.shard, row.need);
                break;
            };
            self.copy(row, seat);
        }
        while row.seats.len() < self.replicas && !row.surplus.is_empty() {
            self.replace_surplus(row);
        }
        for seat in &row.surplus {
            self.give(*seat, row.bytes);
        }
        let stays = |place| self.ring.seat_of(place).is_some_and(|seat| row.seats.contains(&seat));
        row.is_settled = places.len() == self.replicas
            && places.iter().all(stays)
            && (self.replicas.is_multiple_of(2) || places.iter().all(|it| it.role == Role::Voter));
    }

    /// Chooses the seat for a missing replica. `is_additional` means that it replaces no other.
    fn seat_for_missing(&self, row: &Row, is_additional: bool) -> Option<usize> {
        let free = self.free_seats(row);
        let within_zones = |admission| {
            let mut allowed = free.iter().copied().filter(|seat| self.allows(&row.seats, *seat));
            allowed.find(|seat| self.room(*seat).admits(row.bytes, admission))
        };
        // A second replica in one zone is better than none, but a drain can wait.
        let anywhere = || {
            let fits = |seat: &usize| self.room(*seat).admits(row.bytes, Admission::Routine);
            let best = free.iter().copied().filter(fits).min_by_key(|it| self.neighbors(row, *it));
            best.filter(|_| !matches!(row.need, Shortage::Drain(_)))
        };
        let limit = if row.need == Shortage::LostZone { FILL_PERCENT } else { FILL_PERCENT_MAX };
        [Admission::Routine, Admission::Now(limit), Admission::Eventually(limit)]
            .into_iter()
            .find_map(within_zones)
            .or_else(anywhere)
            .or_else(|| within_zones(Admission::Empty).filter(|_| is_additional))
    }

    /// Adds a seat in a zone that lacks a replica, or else keeps a surplus replica after all.
    fn replace_surplus(&mut self, row: &mut Row) {
        let mut allowed = self.free_seats(row);
        allowed.retain(|seat| self.allows(&row.seats, *seat));
        let first = |admission| {
            allowed.iter().copied().find(|seat| self.room(*seat).admits(row.bytes, admission))
        };
        if let Some(seat) = first(Admission::Routine) {
            self.copy(row, seat);
            return;
        }
        let lacks_space = first(Admission::Eventually(FILL_PERCENT)).is_none();
        let best = row.surplus.iter().copied().min_by_key(|seat| self.neighbors(row, *seat));
        let Some(seat) = best else { return };
        if lacks_space && !self.allows(&row.seats, seat) {
            self.shortages.entry(row.shard).or_insert(Shortage::Spread);
        }
        row.surplus.retain(|other| *other != seat);
        row.seats.push(seat);
        self.add(seat, row.cost);
    }

    /// Moves the largest replicas that fit elsewhere off a seat, for as long as it is overfull.
    fn shed(&mut self, from: usize, rows: &mut [Row]) {
        if !self.room(from).must_shed() {
            return;
        }
        let mut held: Vec<_> = rows.iter_mut().filter(|row| row.seats.contains(&from)).collect();
        held.sort_by_key(|row| Reverse(row.bytes));
        let mut order = self.emptiest_first();
        let mut blocked = None;
        for row in held.into_iter().filter(|row| row.is_settled) {
            let to = [Admission::Routine, Admission::Now(FILL_PERCENT)]
                .into_iter()
                .find_map(|admission| self.destination(row, from, &order, admission));
            let Some(to) = to else {
                blocked = blocked.or(Some(row.shard));
                continue;
            };
            self.relocate(row, from, to);
            row.is_settled = false;
            if !self.room(from).must_shed() {
                return;
            }
            order = self.emptiest_first();
        }
        if let Some((shard, seat)) = blocked.zip(self.ring.seats.get(from)) {
            self.shortages.insert(shard, Shortage::Overfull(seat.id));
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
        if !row.is_settled || self.room(from).is_absent() {
            return None;
        }
        let to = self.destination(row, from, emptiest_first, Admission::Routine)?;
        let (full, margin) =
            (self.level(from, 0), row.cost.saturating_mul(DIFFERENCE_PERCENT) / 100);
        if self.level(to, margin) >= full || self.level(to, 0) * 100 >= full * LIGHTER_PERCENT {
            return None;
        }
        self.relocate(row, from, to);
        Some(to)
    }

    /// The first of the candidates to which a replica can move without harm to the zones.
    fn destination(
        &self,
        row: &Row,
        from: usize,
        candidates: &[usize],
        admission: Admission,
    ) -> Option<usize> {
        let mut others = row.seats.clone();
        others.retain(|seat| *seat != from);
        candidates.iter().copied().find(|to| {
            !row.seats.contains(to)
                && self.room(*to).admits(row.bytes, admission)
                && (self.zone(*to) == self.zone(from) || self.allows(&others, *to))
        })
    }

    fn relocate(&mut self, row: &mut Row, from: usize, to: usize) {
        row.seats.retain(|seat| *seat != from);
        self.remove(from, row.cost);
        self.give(from, row.bytes);
        self.copy(row, to);
    }

    fn copy(&mut self, row: &mut Row, to: usize) {
        row.seats.push(to);
        self.add(to, row.cost);
        if let Some(room) = self.rooms.get_mut(to) {
            room.take(row.bytes);
        }
    }

    fn give(&mut self, from: usize, bytes: u64) {
        if let Some(room) = self.rooms.get_mut(from) {
            room.give(bytes);
        }
    }

    /// Whether the zones allow another seat for a shard that has the seats `held`.
    fn allows(&self, held: &[usize], seat: usize) -> bool {
        let zones: Vec<_> = held.iter().filter_map(|other| self.zone(*other)).collect();
        self.zone(seat).is_some_and(|zone| self.rule.allows(&zones, zone))
    }

    /// How many of a shard's seats are in the zone of `seat`.
    fn neighbors(&self, row: &Row, seat: usize) -> usize {
        row.seats.iter().filter(|other| self.zone(**other) == self.zone(seat)).count()
    }

    fn zone(&self, seat: usize) -> Option<usize> {
        self.ring.seats.get(seat).map(|seat| seat.zone)
    }

    fn room(&self, seat: usize) -> Room {
        self.rooms.get(seat).copied().unwrap_or_default()
    }

    /// The seats without a replica of a shard, the emptiest first.
    fn free_seats(&self, row: &Row) -> Vec<usize> {
        let mut seats = self.emptiest_first();
        seats.retain(|seat| !row.seats.contains(seat) && !row.surplus.contains(seat));
        seats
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
            let goal = Goal {
                wanted,
                lost: none,
                absent: none,
                draining: none,
                retiring: none,
                damaged,
                behind: damaged,
            };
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
