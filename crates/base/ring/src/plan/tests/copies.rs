//! No step lowers the number of good copies.

use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::*;

/// A cluster whose copies take time, and whose nodes differ in weight and zone.
#[derive(Debug)]
struct Moving {
    world: World,
    nodes: Vec<RingNode>,
    behind: BTreeSet<ReplicaId>,
    balances_by_size: bool,
}

#[derive(Debug, Clone)]
enum Change {
    Join,
    Drain(Index),
    Lose(Index),
    Relabel { node: Index, zone: u8, weight: u32 },
    Replicas(usize),
    FallBehind(Index),
    CatchUp(Index),
    AllCatchUp,
    Round,
}

fn any_change() -> impl Strategy<Value = Change> {
    let relabel = |(node, zone, weight)| Change::Relabel { node, zone, weight };
    prop_oneof![
        2 => Just(Change::Join),
        2 => any::<Index>().prop_map(Change::Drain),
        1 => any::<Index>().prop_map(Change::Lose),
        2 => (any::<Index>(), 0..3_u8, 1..400_u32).prop_map(relabel),
        1 => (1..=5_usize).prop_map(Change::Replicas),
        3 => any::<Index>().prop_map(Change::FallBehind),
        4 => any::<Index>().prop_map(Change::CatchUp),
        2 => Just(Change::AllCatchUp),
        12 => Just(Change::Round),
    ]
}

impl Moving {
    fn change(&mut self, change: &Change) -> Result<(), TestCaseError> {
        let placement = &self.world.placement;
        let places = placement.shards().flat_map(|(shard, _)| placement.replicas(shard));
        let replicas: Vec<_> = places.map(|place| place.replica).collect();
        match change {
            Change::Join => self.nodes.push(RingNode {
                id: NodeId::new(self.nodes.len() as u64 + 1),
                weight: Weight::default(),
                zone: String::new(),
                intake: Intake::Open,
            }),
            Change::Drain(node) => drop(self.world.draining.insert(node.get(&self.nodes).id)),
            Change::Lose(node) => drop(self.world.lost.insert(node.get(&self.nodes).id)),
            Change::Relabel { node, zone, weight } => {
                let node = node.get_mut(&mut self.nodes);
                node.zone = zone.to_string();
                node.weight = Weight::new(*weight).expect("in range");
            }
            Change::Replicas(count) => self.world.replicas = *count,
            Change::FallBehind(replica) => drop(self.behind.insert(*replica.get(&replicas))),
            Change::CatchUp(replica) => drop(self.behind.remove(replica.get(&replicas))),
            Change::AllCatchUp => self.behind.clear(),
            Change::Round => drop(self.round()?),
        }
        Ok(())
    }

    fn wanted(&self) -> Assignment {
        let mut nodes = self.nodes.clone();
        for node in nodes.iter_mut().filter(|node| !self.world.is_live(node.id)) {
            node.intake = Intake::Draining;
        }
        let ring = HashRing::new(&nodes).expect("distinct");
        if self.balances_by_size {
            return ring.balance(&self.world.placement, self.world.replicas, |_| Some(1 << 30));
        }
        ring.assign_to(&self.world.placement, self.world.replicas)
    }

    /// Counts the replicas that have caught up, and all replicas, on the nodes that are not lost.
    fn copies(&self, shard: ShardId) -> [usize; 2] {
        let places = self.world.placement.replicas(shard).iter();
        let live = places.filter(|place| !self.world.lost.contains(&place.node));
        [live.clone().filter(|place| !self.behind.contains(&place.replica)).count(), live.count()]
    }

    fn plan(&self) -> Plan {
        let wanted = &self.wanted();
        let behind = &self.behind;
        self.world
            .with_goal(|placement, goal| Plan::next(placement, Goal { wanted, behind, ..goal }))
    }

    /// Takes the planned steps, except that, like the driver, it promotes no replica that is behind.
    fn round(&mut self) -> Result<bool, TestCaseError> {
        let nodes = self.nodes.iter().filter(|node| self.world.is_live(node.id)).count();
        let owed = self.world.replicas.min(nodes);
        let steps = self.plan().steps;
        for step in &steps {
            let must_wait = match step {
                Step::Promote { replicas, .. } => {
                    replicas.iter().any(|it| self.behind.contains(it))
                }
                Step::Replace { add, .. } => self.behind.contains(add),
                _ => false,
            };
            if must_wait {
                continue;
            }
            let before = self.copies(step.shard());
            self.world.take(step);
            if let Step::AddLearner { .. } = step {
                self.behind.insert(self.world.placement.last_replica());
            }
            for (before, after) in before.into_iter().zip(self.copies(step.shard())) {
                prop_assert!(after >= before.min(owed), "{} leaves {} of {}", step, after, before);
            }
        }
        Ok(!steps.is_empty())
    }

    fn settle(&mut self) -> Result<(), TestCaseError> {
        for _ in 0..ROUNDS_MAX {
            self.behind.clear();
            if !self.round()? {
                return Ok(());
            }
        }
        Err(TestCaseError::fail("the plan does not end"))
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

    #[test]
    fn no_step_lowers_the_number_of_good_copies_at_any_replica_count(
        nodes in 1..7_usize,
        balances_by_size in any::<bool>(),
        changes in prop::collection::vec(any_change(), 10..40),
    ) {
        for replicas in 1..=5 {
            let world = World::new(3, replicas);
            let mut moving =
                Moving { world, nodes: Vec::new(), behind: BTreeSet::new(), balances_by_size };
            (0..nodes).try_for_each(|_| moving.change(&Change::Join))?;
            moving.settle()?;
            changes.iter().try_for_each(|change| moving.change(change))?;
            moving.settle()?;
            let stuck: Vec<_> = moving.plan().stuck.iter().map(|(shard, _)| *shard).collect();
            let wanted = moving.wanted();
            for (shard, wanted) in wanted.iter().filter(|(shard, _)| !stuck.contains(shard)) {
                prop_assert_eq!(&(&moving.world.holders(shard) - &moving.world.lost), wanted);
            }
        }
    }
}

#[test]
fn with_two_replicas_a_drained_voter_or_learner_leaves_only_after_the_copy() {
    for (drained, last) in [(1, "s0: replace r1 with r2"), (2, "s0: remove r2")] {
        let mut world = World::new(1, 2);
        world.join();
        world.settle();
        world.join();
        world.draining = set([drained]);
        assert_eq!(world.settle(), ["s0: copy to n3", last]);
    }
}

#[test]
fn a_voter_that_never_catches_up_does_not_block_the_moves_that_replace_it() {
    let shard = ShardId::new(0);
    let founded = Placement::founded_by(NodeId::new(1), Epoch::new(1), 1).expect("in range");
    let follow = |mut placement: Placement, nodes: [u64; 3], behind: &BTreeSet<ReplicaId>| {
        let none = &set([]);
        let goal = Goal {
            wanted: &Assignment::new(3, vec![set(nodes)]),
            lost: none,
            absent: none,
            draining: &set([1].into_iter().filter(|node| !nodes.contains(node))),
            retiring: none,
            damaged: &BTreeSet::new(),
            behind,
        };
        while let Some(step) = Plan::next(&placement, goal).steps.first() {
            placement = placement.after(step).expect("possible");
        }
        placement
    };
    let placement = follow(founded, [1, 2, 3], &BTreeSet::new());
    let full = placement.replicas(shard).iter().filter(|place| place.node == NodeId::new(3));
    let behind = full.map(|place| place.replica).collect();
    let placement = follow(placement, [2, 4, 5], &behind);
    let nodes: BTreeSet<_> = placement.replicas(shard).iter().map(|place| place.node).collect();
    assert_eq!(nodes, set([2, 4, 5]));
}
