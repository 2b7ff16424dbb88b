use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;

use super::*;

#[derive(Debug, Default)]
struct Cluster {
    shards: BTreeMap<ShardId, LeaderChoice>,
    weights: BTreeMap<NodeId, Weight>,
    load: Load,
}

impl Cluster {
    /// Nodes that all hold every shard, each with the rates of the shards that it leads.
    fn of(nodes: &[&[u64]]) -> Self {
        let mut cluster = Self::default();
        cluster.load.rate_min = RATE_MIN;
        let voters: BTreeSet<_> = (0..).map(NodeId::new).take(nodes.len()).collect();
        for (node, rates) in voters.iter().zip(nodes) {
            cluster.weights.insert(*node, Weight::default());
            for rate in *rates {
                cluster.add(LeaderChoice { voters: voters.clone(), leader: Some(*node) }, *rate);
            }
        }
        cluster
    }

    fn add(&mut self, choice: LeaderChoice, rate: u64) {
        let shard = ShardId::new(self.shards.len().try_into().expect("few shards"));
        self.shards.insert(shard, choice);
        self.load.rates.insert(shard, rate);
    }

    fn balance(&self) -> Balance<'_> {
        Balance::new(&self.shards, &self.weights, &self.load)
    }

    /// Moves leaders until none is due, and returns the moves.
    fn settle(&mut self) -> Vec<LeaderMove> {
        let mut all = Vec::new();
        for _ in 0..30 {
            let moves = balance_leaders(&self.shards, &self.weights, &self.load);
            if moves.is_empty() {
                return all;
            }
            for next in moves {
                let choice = self.shards.get_mut(&next.shard).expect("a shard");
                assert!(choice.voters.contains(&next.to));
                assert_eq!(choice.leader.replace(next.to), Some(next.from));
                all.push(next);
            }
        }
        panic!("the leaders keep moving: {all:?}");
    }

    fn rates(&self) -> Vec<u64> {
        self.weights.keys().map(|node| self.balance().rate(*node)).collect()
    }
}

#[test]
fn leaders_move_only_where_that_helps() {
    let table: [(_, [&[u64]; 3], _, _); 8] = [
        ("one busy node", [&[90, 90, 90], &[0, 0, 0], &[0, 0, 0]], [90, 90, 90], 4),
        ("a trickle", [&[6, 6, 6], &[0, 0, 0], &[0, 0, 0]], [18, 0, 0], 0),
        ("nearly even", [&[100, 20], &[45, 45], &[45, 45]], [120, 90, 90], 0),
        ("one hot shard", [&[900, 5], &[5, 5], &[0, 0]], [905, 10, 0], 0),
        ("two hot shards", [&[900, 800], &[0, 0], &[5, 5]], [900, 800, 10], 2),
        ("the count moves idle shards", [&[900, 0, 0], &[], &[]], [900, 0, 0], 2),
        ("the count yields", [&[90], &[30, 30, 30], &[30, 30, 30]], [90, 90, 90], 0),
        ("a node returns", [&[50; 4], &[50; 4], &[]], [150, 150, 100], 2),
    ];
    for (case, nodes, rates, moves) in table {
        let mut cluster = Cluster::of(&nodes);
        assert_eq!(cluster.settle().len(), moves, "{case}");
        assert_eq!(cluster.rates(), rates, "{case}");
    }
}

#[test]
fn shares_follow_the_weights_and_a_node_without_one_gives_up_everything() {
    let mut cluster = Cluster::of(&[&[100; 4], &[0; 12]]);
    cluster.weights.insert(NodeId::new(1), Weight::new(300).expect("in range"));
    cluster.settle();
    assert_eq!(cluster.rates(), [100, 300]);
    cluster.weights.remove(&NodeId::new(1));
    cluster.settle();
    assert_eq!(cluster.rates(), [400]);
}

#[test]
fn a_shard_is_split_only_if_a_child_would_move() {
    let point = |nodes: &[&[u64]], slots: &[(u16, u64)]| {
        Cluster::of(nodes).balance().split_point(ShardId::new(0), slots)
    };
    let even: Vec<_> = (0..90).map(|slot| (slot, 1)).collect();
    let alone: &[&[u64]] = &[&[900], &[0], &[0]];
    assert_eq!(point(alone, &even), Some(30));
    assert_eq!(point(alone, &[(10, 52), (20, 48)]), Some(15));
    assert_eq!(point(alone, &[(10, 52), (11, 48)]), Some(11));
    assert_eq!(point(alone, &[(5, 10), (10, 80), (20, 10)]), None, "a hot slot");
    assert_eq!(point(alone, &[]), None);
    assert_eq!(point(&[&[900]], &even), None, "a single node");
    assert_eq!(point(&[&[18], &[0], &[0]], &even), None, "a trickle");
    assert_eq!(point(&[&[900, 900], &[0], &[0]], &even), None, "a transfer helps");
    assert_eq!(point(&[&[900], &[700], &[700]], &even), None, "nearly even");
}

#[test]
fn two_splits_at_most_leave_none_of_three_nodes_with_half_of_the_load() {
    for busy in 1..=8 {
        let rates = vec![840 / busy as u64; busy];
        let mut cluster = Cluster::of(&[&rates, &vec![0; busy], &vec![0; busy]]);
        loop {
            cluster.settle();
            // Each slot has one request per second.
            let due = cluster.load.rates.iter().find_map(|(shard, rate)| {
                let slots: Vec<_> = (0..).zip((0..*rate).map(|_| 1)).collect();
                Some((*shard, u64::from(cluster.balance().split_point(*shard, &slots)?)))
            });
            let Some((shard, lower)) = due else { break };
            let whole = cluster.load.rates.insert(shard, lower).expect("a rate");
            cluster.add(cluster.shards[&shard].clone(), whole - lower);
            assert!(cluster.shards.len() <= 3 * busy + 2, "{cluster:?}");
        }
        assert!(cluster.rates().iter().all(|rate| *rate < 380), "{cluster:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn leaders_come_to_rest_although_the_measurements_fluctuate(
        weights in vec(50..200_u32, 6),
        shards in vec((subsequence(vec![0, 1, 2, 3, 4, 5], 3), 0..12_u64, any::<bool>()), 1..30),
    ) {
        let weights = (0..).map(NodeId::new).zip(weights.into_iter().flat_map(Weight::new));
        let mut cluster = Cluster { weights: weights.collect(), ..Cluster::default() };
        for (voters, ..) in &shards {
            let voters: BTreeSet<_> = voters.iter().copied().map(NodeId::new).collect();
            cluster.add(LeaderChoice { leader: voters.first().copied(), voters }, 0);
        }
        let mut measure = |is_odd: bool| {
            for (rate, (_, size, phase)) in cluster.load.rates.values_mut().zip(&shards) {
                *rate = size.pow(3) * if *phase == is_odd { 102 } else { 98 };
            }
            cluster.settle().len()
        };
        prop_assert!((0..10).any(|_| measure(false) + measure(true) == 0));
    }
}
