//! A simulated cluster, for the unit tests and for `examples/simulate.rs`.
//!
//! It runs the driver's balancer and planner in rounds. A copy takes two rounds, a node receives two
//! at a time, and reports of free space are one round old. Every round asserts that no disk
//! overflows and that no shard loses a live replica that it needs.

#![allow(clippy::cast_possible_truncation, reason = "the numbers are small")]

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::id::SLOT_COUNT;
use breccia_types::{Epoch, NodeId, ReplicaId, ShardId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::hash_ring::assume_zones;
use crate::load::{Balance, Load, RATE_MIN, balance_leaders};
use crate::space::FILL_PERCENT_MAX;
use crate::{
    Assignment, Disks, Goal, HashRing, Intake, LeaderChoice, Placement, Plan, RingNode, Shortage,
    Step, Weight,
};

pub(crate) const GIBIBYTE: u64 = 1 << 30;
const COPIES_PER_NODE: usize = 2;
const COPY_ROUNDS: u64 = 2;
const ROUNDS_MAX: usize = 2_000;
const ZONES: [&str; 3] = ["a", "b", "c"];

pub(crate) struct Machine {
    pub(crate) zone: &'static str,
    /// The size of the disk, less the reserve and the files of other programs.
    pub(crate) capacity: u64,
}

pub(crate) struct Cluster {
    pub(crate) placement: Placement,
    pub(crate) replicas: usize,
    pub(crate) nodes: BTreeMap<NodeId, Machine>,
    pub(crate) draining: BTreeSet<NodeId>,
    pub(crate) disks: Disks,
    /// How many rounds ago each recent copy began.
    ages: BTreeMap<ReplicaId, u64>,
    leaders: BTreeMap<ShardId, NodeId>,
    seed: u64,
}

/// What it took a cluster to settle, and its state afterward.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) rounds: usize,
    pub(crate) copied_bytes: u64,
    pub(crate) shortages: Vec<Shortage>,
    /// The use of the fullest disk, in percent of its capacity.
    pub(crate) fullest_percent: u64,
    /// The requests of the busiest node, in percent of the mean.
    pub(crate) busiest_percent: u64,
}

/// Takes a cluster with unequal disks through a series of events, and reports on each.
pub(crate) fn run_events(
    nodes: u64,
    shards: u32,
    seed: u64,
    mut report: impl FnMut(&str, &Outcome),
) {
    let mut cluster = Cluster::new(shards, 3, seed);
    // The disks have 50 to 150 % of the mean size, and end up about 55 % full on average.
    let mean = u64::from(shards) * 3 * 24 * GIBIBYTE * 100 / 55 / nodes;
    let capacity = |number: u64| mean * (50 + (number / 3 + seed) % 5 * 25) / 100;
    let zone_of = |number: u64| ZONES[(number % 3) as usize];
    let early = nodes * 9 / 10;
    (1..=early).for_each(|number| cluster.join("", capacity(number)));
    cluster.populate();
    let mut event = |name: &str, must_fit: bool, change: &dyn Fn(&mut Cluster)| {
        change(&mut cluster);
        let mut outcome = cluster.settle();
        outcome.busiest_percent = cluster.settle_leaders();
        report(name, &outcome);
        if must_fit {
            assert_eq!(outcome.shortages, [], "{name}");
            assert!(outcome.fullest_percent <= FILL_PERCENT_MAX, "{name}");
        }
        cluster.assert_zones();
    };
    event("a tenth of the nodes join", true, &|cluster| {
        (early + 1..=nodes).for_each(|number| cluster.join("", capacity(number)));
    });
    event("one node gets a zone", true, &|cluster| cluster.node(1).zone = zone_of(1));
    event("all get one of three zones", true, &|cluster| {
        (1..=nodes).for_each(|number| cluster.node(number).zone = zone_of(number));
    });
    event("the data grows by a tenth", true, &|cluster| {
        cluster.disks.shard_bytes.values_mut().for_each(|bytes| *bytes += *bytes / 10);
    });
    event("other files fill a disk", true, &|cluster| {
        cluster.node(3).capacity = cluster.used()[&NodeId::new(3)];
    });
    event("a node is lost", true, &|cluster| cluster.disks.lost.extend([NodeId::new(4)]));
    event("a node is drained", true, &|cluster| cluster.draining.extend([NodeId::new(5)]));
    event("a zone is lost", false, &|cluster| {
        cluster.disks.lost.extend((3..=nodes).step_by(3).map(NodeId::new));
    });
    event("the zone returns", true, &|cluster| cluster.disks.lost.retain(|it| it.get() % 3 != 0));
}

impl Cluster {
    /// Creates a cluster without nodes. Its shards have 16 to 32 GiB, as between their splits.
    pub(crate) fn new(shards: u32, replicas: usize, seed: u64) -> Self {
        let start = |shard: u32| (shard * u32::from(SLOT_COUNT) / shards) as u16;
        let slots = (0..shards).map(|it| (ShardId::new(it), start(it)..=start(it + 1) - 1));
        let size = |shard| (shard, 16 * GIBIBYTE + random(shard, seed) % (16 * GIBIBYTE));
        let shard_bytes = (0..shards).map(ShardId::new).map(size).collect();
        Self {
            placement: Placement::of_shards(Epoch::new(1), slots).expect("all slots"),
            replicas,
            nodes: BTreeMap::new(),
            draining: BTreeSet::new(),
            disks: Disks { shard_bytes, ..Disks::default() },
            ages: BTreeMap::new(),
            leaders: BTreeMap::new(),
            seed,
        }
    }

    /// Adds a node. The nodes are numbered from 1.
    pub(crate) fn join(&mut self, zone: &'static str, capacity: u64) {
        self.nodes.insert(NodeId::new(self.nodes.len() as u64 + 1), Machine { zone, capacity });
    }

    pub(crate) fn node(&mut self, number: u64) -> &mut Machine {
        self.nodes.get_mut(&NodeId::new(number)).expect("a node")
    }

    /// Gives the shards their first replicas, at once.
    pub(crate) fn populate(&mut self) {
        self.measure();
        for (shard, nodes) in self.wanted().iter() {
            for node in nodes {
                let replica = ReplicaId::new(self.placement.last_replica().get() + 1);
                self.placement = self.placement.after_adopting(shard, *node, replica).expect("new");
            }
        }
        self.settle();
    }

    /// Runs rounds until nothing is left to do.
    pub(crate) fn settle(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        self.measure();
        while self.round(&mut outcome) {
            outcome.rounds += 1;
            assert!(outcome.rounds < ROUNDS_MAX, "the replicas keep moving");
        }
        let used = self.used();
        let percent = |node| used[&node] * 100 / self.nodes[&node].capacity.max(1);
        outcome.fullest_percent = self.open().map(percent).max().unwrap_or(0);
        outcome
    }

    /// Plans and takes one step for each shard. Returns whether anything is still changing.
    pub(crate) fn round(&mut self, outcome: &mut Outcome) -> bool {
        let wanted = self.wanted();
        outcome.shortages = wanted.shortages().values().copied().collect();
        let goal = Goal {
            wanted: &wanted,
            lost: &self.disks.lost,
            absent: &(&self.disks.lost | &self.disks.absent),
            draining: &self.draining,
            retiring: &BTreeSet::new(),
            damaged: &BTreeSet::new(),
            behind: &self.ages.keys().copied().filter(|it| self.is_copying(*it)).collect(),
        };
        let plan = Plan::next(&self.placement, goal);
        assert_eq!(plan.stuck, []);
        let reported = self.disks.spare_bytes.clone();
        self.measure();
        let is_changing =
            !plan.steps.is_empty() || !self.ages.is_empty() || reported != self.disks.spare_bytes;
        let before = self.used();
        outcome.copied_bytes += self.take_steps(&plan.steps);
        self.ages.values_mut().for_each(|age| *age += 1);
        self.ages.retain(|_, age| *age <= COPY_ROUNDS);
        self.disks.arriving = self.ages.keys().copied().collect();
        for (node, used) in self.used() {
            let limit = self.nodes[&node].capacity * FILL_PERCENT_MAX / 100;
            assert!(used <= limit.max(before[&node]), "copies overfill {node}");
        }
        is_changing
    }

    /// Takes the steps that are possible now. Returns the size of the copies that it has begun.
    fn take_steps(&mut self, steps: &[Step]) -> u64 {
        let mut receiving: Vec<_> = self
            .placement
            .shards()
            .flat_map(|(shard, _)| self.placement.replicas(shard))
            .filter(|place| self.is_copying(place.replica))
            .map(|place| place.node)
            .collect();
        let mut copied_bytes = 0;
        for step in steps {
            let must_wait = match step {
                Step::AddLearner { node, .. } => {
                    receiving.iter().filter(|it| *it == node).count() >= COPIES_PER_NODE
                }
                Step::Promote { replicas, .. } => replicas.iter().any(|it| self.is_copying(*it)),
                Step::Replace { add, .. } => self.is_copying(*add),
                Step::Demote { .. } | Step::Remove { .. } => false,
            };
            if must_wait {
                continue;
            }
            let needed = self.live_voters(step.shard()).min((self.replicas - 1) | 1);
            self.placement = self.placement.after(step).expect("a planned step is possible");
            assert!(self.live_voters(step.shard()) >= needed, "{step} costs a voter");
            if let Step::AddLearner { shard, node } = step {
                receiving.push(*node);
                self.ages.insert(self.placement.last_replica(), 0);
                copied_bytes += self.disks.bytes_of(*shard);
            }
        }
        copied_bytes
    }

    /// Moves leaders until none has to move. Returns the busiest node's percentage of the mean load.
    fn settle_leaders(&mut self) -> u64 {
        let weights: BTreeMap<_, _> = self.open().map(|node| (node, Weight::default())).collect();
        let mut load = Load { rate_min: RATE_MIN, ..Load::default() };
        let mut choices = BTreeMap::new();
        for (shard, _) in self.placement.shards() {
            let random = random(shard, !self.seed);
            load.rates.insert(shard, if random.is_multiple_of(20) { 2_000 } else { 100 });
            let voters: Vec<_> =
                self.placement.voters(shard).filter(|it| weights.contains_key(it)).collect();
            let elected = voters[(random >> 32) as usize % voters.len()];
            let kept = self.leaders.get(&shard).copied().filter(|it| voters.contains(it));
            let leader = kept.or(Some(elected));
            choices.insert(shard, LeaderChoice { voters: voters.into_iter().collect(), leader });
        }
        for round in 0.. {
            assert!(round < 100, "the leaders keep moving");
            let moves = balance_leaders(&choices, &weights, &load);
            if moves.is_empty() {
                break;
            }
            for next in moves {
                choices.get_mut(&next.shard).expect("a shard").leader = Some(next.to);
            }
        }
        self.leaders = choices.iter().filter_map(|(id, it)| Some((*id, it.leader?))).collect();
        let balance = Balance::new(&choices, &weights, &load);
        let busiest = weights.keys().map(|node| balance.rate(*node)).max().unwrap_or(0);
        busiest * 100 * weights.len() as u64 / load.rates.values().sum::<u64>()
    }

    /// Asserts that each shard is in as many zones as possible, or is reported as lacking space.
    pub(crate) fn assert_zones(&self) {
        let zones: BTreeSet<_> = self.open().map(|node| self.nodes[&node].zone).collect();
        let wanted = self.wanted();
        for (shard, _) in
            self.placement.shards().filter(|it| !wanted.shortages().contains_key(&it.0))
        {
            let places = self.placement.replicas(shard);
            let used: BTreeSet<_> = places.iter().map(|it| self.nodes[&it.node].zone).collect();
            assert_eq!(places.len(), self.replicas, "{shard}");
            assert!(places.iter().all(|place| self.is_open(place.node)), "{shard}");
            assert!(zones.contains("") || used.len() == zones.len().min(self.replicas), "{shard}");
        }
    }

    fn wanted(&self) -> Assignment {
        let node = |(id, machine): (&NodeId, &Machine)| RingNode {
            id: *id,
            weight: Weight::default(),
            zone: machine.zone.to_owned(),
            intake: if self.is_open(*id) { Intake::Open } else { Intake::Draining },
        };
        let mut nodes: Vec<_> = self.nodes.iter().map(node).collect();
        assume_zones(&mut nodes, self.replicas);
        // Balancing by size does not use the points of the ring, and equal ones are sorted quickly.
        let ring = HashRing::with_hash(&nodes, |_| 0).expect("distinct");
        let bytes = |shard| Some(self.disks.bytes_of(shard));
        ring.balance_within(&self.placement, self.replicas, bytes, &self.disks)
    }

    /// Updates the reports of free space.
    pub(crate) fn measure(&mut self) {
        for (node, used) in self.used() {
            self.disks.spare_bytes.insert(node, self.nodes[&node].capacity.saturating_sub(used));
        }
    }

    /// Returns the bytes that are really on each disk.
    pub(crate) fn used(&self) -> BTreeMap<NodeId, u64> {
        let mut used: BTreeMap<_, _> = self.nodes.keys().map(|node| (*node, 0)).collect();
        for (shard, bytes) in &self.disks.shard_bytes {
            for place in self.placement.replicas(*shard) {
                let age = self.ages.get(&place.replica).unwrap_or(&COPY_ROUNDS);
                *used.entry(place.node).or_default() += bytes * age / COPY_ROUNDS;
            }
        }
        used
    }

    fn is_copying(&self, replica: ReplicaId) -> bool {
        self.ages.get(&replica).is_some_and(|age| *age < COPY_ROUNDS)
    }

    fn live_voters(&self, shard: ShardId) -> usize {
        self.placement.voters(shard).filter(|node| !self.disks.lost.contains(node)).count()
    }

    fn open(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(|node| self.is_open(*node))
    }

    fn is_open(&self, node: NodeId) -> bool {
        !self.disks.lost.contains(&node) && !self.draining.contains(&node)
    }
}

fn random(shard: ShardId, seed: u64) -> u64 {
    xxh3_64_with_seed(&shard.get().to_be_bytes(), seed)
}
