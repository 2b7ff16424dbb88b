//! Simulates the placement logic for a cluster that is too large to run on one machine.
//!
//! It uses the driver's own balancer and planner, in rounds. In each round, every shard takes its
//! next step, and every copy finishes. As in the driver, a node receives at most two copies at a time.
//!
//! Run it with `make simulate-placement`.

#![allow(clippy::print_stdout, reason = "the program's result is a table")]
#![allow(clippy::cast_precision_loss, reason = "the figures are rounded anyway")]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::{Duration, Instant};

use breccia_ring::{Goal, HashRing, Intake, Placement, Plan, RingNode, Step, Weight};
use breccia_types::{Epoch, NodeId, ShardId};
use xxhash_rust::xxh3::xxh3_64;

const NODES: u64 = 100;
const SHARDS: usize = 4_096;
const REPLICAS: usize = 3;
const COPIES_PER_NODE: usize = 2;
const GIBIBYTE: u64 = 1 << 30;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Cluster {
    placement: Placement,
    nodes: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
}

#[derive(Default)]
struct Cost {
    steps: usize,
    moved_bytes: u64,
    /// The number of placements that the meta shard logs, and the size of the largest.
    writes: usize,
    write_bytes_max: usize,
    planning_max: Duration,
}

/// Between 16 and 32 GiB, as shards are between their splits.
fn bytes_of(shard: ShardId) -> u64 {
    16 * GIBIBYTE + xxh3_64(&shard.get().to_be_bytes()) % (16 * GIBIBYTE)
}

impl Cluster {
    fn join(&mut self, count: u64) {
        let last = self.nodes.last().map_or(0, |node| node.get());
        self.nodes.extend((last + 1..=last + count).map(NodeId::new));
    }

    /// Splits every shard once.
    fn split_all(&mut self) -> Result<()> {
        for (shard, slots) in self.placement.clone().shards() {
            let middle = (slots.start() + slots.end()).div_ceil(2);
            self.placement = self.placement.after_split(shard, middle)?.after_retiring(shard);
        }
        Ok(())
    }

    fn plan(&self) -> Result<Plan> {
        let node = |id: &NodeId| RingNode {
            id: *id,
            weight: Weight::default(),
            zone: String::new(),
            intake: if self.lost.contains(id) { Intake::Draining } else { Intake::Open },
        };
        let ring = HashRing::new(&self.nodes.iter().map(node).collect::<Vec<_>>())?;
        let wanted = &ring.balance(&self.placement, REPLICAS, |shard| Some(bytes_of(shard)));
        let (lost, none, damaged) = (&self.lost, &BTreeSet::new(), &BTreeSet::new());
        let goal = Goal { wanted, lost, absent: lost, draining: none, retiring: none, damaged };
        Ok(Plan::next(&self.placement, goal))
    }

    fn settle(&mut self) -> Result<Cost> {
        let mut cost = Cost::default();
        loop {
            let began = Instant::now();
            let steps = self.plan()?.steps;
            cost.planning_max = cost.planning_max.max(began.elapsed());
            if steps.is_empty() {
                return Ok(cost);
            }
            let mut receiving = BTreeMap::<NodeId, usize>::new();
            for step in steps {
                if let Step::AddLearner { shard, node } = step {
                    let copies = receiving.entry(node).or_default();
                    if *copies == COPIES_PER_NODE {
                        continue;
                    }
                    *copies += 1;
                    cost.moved_bytes += bytes_of(shard);
                }
                self.placement = self.placement.after(&step)?;
                cost.steps += 1;
            }
            cost.writes += 1;
            // A command of the meta shard is JSON, in which these bytes are an array of numbers.
            let logged =
                self.placement.encode().iter().map(|byte| byte.to_string().len() + 1).sum();
            cost.write_bytes_max = cost.write_bytes_max.max(logged);
        }
    }

    /// The bytes on each node that is not lost.
    fn loads(&self) -> Vec<u64> {
        let load = |node| self.placement.held_by(node).map(|(shard, _)| bytes_of(shard)).sum();
        self.nodes.difference(&self.lost).copied().map(load).collect()
    }

    /// Applies a change, and prints what it takes to settle. The ideal is to copy only the lost
    /// replicas, and the mean load for each new node.
    fn show(&mut self, event: &str, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        change(self)?;
        let total: u64 = self.placement.shards().map(|(shard, _)| bytes_of(shard)).sum();
        let mean = (total * REPLICAS as u64) as f64 / self.loads().len() as f64;
        let loads = self.loads();
        let missing = total * REPLICAS as u64 - loads.iter().sum::<u64>();
        let ideal = missing as f64 + loads.iter().filter(|load| **load == 0).count() as f64 * mean;
        let cost = self.settle()?;
        let [least, most] = [Iterator::min, Iterator::max]
            .map(|extreme| extreme(self.loads().into_iter()).unwrap_or_default() as f64 / mean);
        let [moved, ideal] = [cost.moved_bytes as f64, ideal].map(|it| it / 1e12);
        println!(
            "| {event} | {} | {moved:.1} TB | {ideal:.1} TB | {least:.2} to {most:.2} | {} of {} kB | {} ms |",
            cost.steps,
            cost.writes,
            cost.write_bytes_max / 1_000,
            cost.planning_max.as_millis(),
        );
        Ok(())
    }
}

fn main() -> Result<()> {
    let placement = Placement::founded_by(NodeId::new(1), Epoch::new(1), 8)?;
    let mut cluster = Cluster { placement, nodes: BTreeSet::new(), lost: BTreeSet::new() };
    while cluster.placement.shard_count() < SHARDS / 2 {
        let wanted = (NODES * cluster.placement.shard_count() as u64 * 2 / SHARDS as u64).max(3);
        cluster.join(wanted - cluster.nodes.len() as u64);
        cluster.split_all()?;
        cluster.settle()?;
    }
    println!(
        "| event | steps | copied | ideal | bytes per node, of the mean | placements logged | longest planning |"
    );
    println!("|---|---|---|---|---|---|---|");
    cluster.show("2,048 shards on 50 nodes are all split", Cluster::split_all)?;
    for (event, count) in [("50 nodes join", NODES / 2), ("one more joins", 1)] {
        cluster.show(event, |cluster| {
            cluster.join(count);
            Ok(())
        })?;
    }
    cluster.show("one is lost", |cluster| {
        cluster.lost.insert(NodeId::new(7));
        Ok(())
    })
}
