//! Chooses the next fault, based only on a seed.

use std::cmp::Reverse;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::fault::Fault;
use crate::cluster::Fill;

/// How far a wrong clock is off, in seconds: hours and days, ahead and behind.
const CLOCKS_OFF: [i64; 4] = [2 * 3_600, -2 * 3_600, 3 * 24 * 3_600, -3 * 24 * 3_600];

/// The number of consecutive seeds that together begin with every fault.
const TURNS: u64 = 3;

/// Whom it happens to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// This node.
    Node(usize),
    /// The node that leads the shard of this number then.
    LeaderOf(usize),
}

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// How long all is well before it.
    pub calm: Duration,
    /// What happens.
    pub fault: Fault,
    /// To whom.
    pub victim: Victim,
    /// How long it lasts.
    pub hold: Duration,
    /// Chooses between the forms that the fault has.
    pub form: u32,
}

impl Step {
    /// Chooses a node other than the victim, if there is one.
    pub(super) fn other_node(&self, node: usize, nodes: usize) -> usize {
        (0..nodes).filter(|other| *other != node).cycle().nth(self.form as usize).unwrap_or(node)
    }

    /// The directions that a network fault cuts.
    pub(super) fn cuts(&self, node: usize, nodes: usize) -> Vec<(usize, usize)> {
        let others = (0..nodes).filter(|other| *other != node);
        let out = others.clone().map(|other| (node, other));
        let into = others.map(|other| (other, node));
        match (self.fault, self.form % 2) {
            (Fault::OneWay, 0) => out.collect(),
            (Fault::OneWay, _) => into.collect(),
            (Fault::Link, _) => {
                let other = self.other_node(node, nodes);
                vec![(node, other), (other, node)]
            }
            _ => out.chain(into).collect(),
        }
    }

    /// How full a disk gets.
    pub(super) const fn fill(&self) -> Fill {
        if self.form.is_multiple_of(2) { Fill::Full } else { Fill::Low }
    }

    /// How far a wrong clock is ahead, in seconds.
    pub(super) fn clock_ahead(&self) -> i64 {
        CLOCKS_OFF.get(self.form as usize % CLOCKS_OFF.len()).copied().unwrap_or(0)
    }
}

/// What a run does during lasting faults. Either option requires at least three nodes, and also
/// checks the diagnosis of `doctor`.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Drills {
    /// Whether to ask `safe-to-stop`, stop a node after a yes, and require that writes continue.
    pub advice: bool,
    /// Whether to inject a second fault.
    pub overlap: bool,
}

/// Everything that happens between two healthy states of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Incident {
    pub(crate) first: Step,
    /// A fault that begins during the first.
    pub(crate) second: Option<Step>,
    /// Whether `safe-to-stop` is tested during the faults.
    pub(crate) tests_stop: bool,
}

impl Incident {
    pub(super) const fn of(first: Step) -> Self {
        Self { first, second: None, tests_stop: false }
    }

    /// Whether the first fault is held until `doctor` names it.
    pub(crate) const fn is_drill(&self) -> bool {
        self.tests_stop || self.second.is_some() || self.first.fault.is_hidden()
    }
}

/// Decides what happens.
#[derive(Debug)]
pub struct Planner {
    random: StdRng,
    faults: Vec<Fault>,
    /// The faults that have not occurred yet, with the next one last.
    pending: Vec<Fault>,
    nodes: usize,
    shards: usize,
}

impl Planner {
    /// A planner of these faults.
    #[must_use]
    pub fn new(seed: u64, faults: Vec<Fault>, nodes: usize, shards: usize) -> Self {
        let mut pending = faults.clone();
        pending.shuffle(&mut StdRng::seed_from_u64(seed));
        pending.sort_by_key(|fault| Reverse(Self::turn_of(*fault, seed)));
        Self { random: StdRng::seed_from_u64(seed), faults, pending, nodes, shards }
    }

    /// The third of the first round, from 0 to 2, in which a run with this seed injects the fault.
    #[must_use]
    pub const fn turn_of(fault: Fault, seed: u64) -> u64 {
        (fault as u64 + seed % TURNS) % TURNS
    }

    /// The next fault, or `None` if there are none. The first round has each fault once, so that
    /// short runs cover them in turn. Later faults are chosen at random.
    pub fn next_step(&mut self) -> Option<Step> {
        let fault = self.pending.pop().or_else(|| self.faults.choose(&mut self.random).copied())?;
        Some(self.step_of(fault))
    }

    /// Plans each of the faults once, in their order.
    #[must_use]
    pub fn each_once(mut self) -> Vec<Step> {
        std::mem::take(&mut self.faults).into_iter().map(|fault| self.step_of(fault)).collect()
    }

    /// The next incident, or `None` if there are no faults.
    pub(crate) fn next_incident(&mut self, drills: Drills) -> Option<Incident> {
        let first = self.next_step()?;
        let may_drill = (drills.advice || drills.overlap) && first.fault.is_lasting();
        // Drills prolong a fault and often end with a restart, so some faults must go without.
        if !may_drill || self.random.random_ratio(1, 3) {
            return Some(Incident::of(first));
        }
        let seconds: Vec<_> = self.faults.iter().copied().filter(|it| it.can_be_second()).collect();
        let overlaps = drills.overlap && self.random.random_ratio(1, 2);
        let second = seconds.choose(&mut self.random).filter(|_| overlaps);
        let second = second.map(|fault| self.step_of(*fault));
        Some(Incident { first, second, tests_stop: drills.advice })
    }

    /// Plans each of the faults once, in their order, with the drills wherever they are possible.
    pub(crate) fn each_incident_once(self, drills: Drills) -> Vec<Incident> {
        let (mut steps, mut incidents) = (self.each_once().into_iter().peekable(), Vec::new());
        while let Some(first) = steps.next() {
            let is_lasting = first.fault.is_lasting();
            let second =
                steps.next_if(|it| drills.overlap && is_lasting && it.fault.can_be_second());
            incidents.push(Incident { first, second, tests_stop: drills.advice && is_lasting });
        }
        incidents
    }

    fn step_of(&mut self, fault: Fault) -> Step {
        let random = &mut self.random;
        // Leaders suffer more often than chance has it: that is where it hurts.
        let victim = match random.random_bool(0.6) {
            true => Victim::LeaderOf(random.random_range(0..self.shards.max(1))),
            false => Victim::Node(random.random_range(0..self.nodes.max(1))),
        };
        let calm = Duration::from_millis(random.random_range(500..3_000));
        let hold = Duration::from_millis(match fault {
            Fault::Kill | Fault::KillAll | Fault::Terminate => random.random_range(0..3_000),
            Fault::Wipe | Fault::Clock | Fault::Big | Fault::Lose | Fault::Backup => {
                random.random_range(0..1_000)
            }
            // A split takes a few hundred milliseconds from the request.
            Fault::Split => random.random_range(0..300),
            Fault::Slow | Fault::Disk | Fault::Disks => random.random_range(2_000..5_000),
            // These are also held until they are diagnosed.
            Fault::Corrupt => 0,
            Fault::SlowDisk | Fault::HungDisk | Fault::OneWayLink => {
                random.random_range(3_000..6_000)
            }
            Fault::BadCode => random.random_range(4_000..14_000),
            Fault::Hog => random.random_range(6_000..10_000),
            Fault::Pause | Fault::Partition | Fault::OneWay | Fault::Link => {
                random.random_range(3_000..8_000)
            }
        });
        Step { calm, fault, victim, hold, form: random.random_range(0..12) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_decides_the_same_faults_again() {
        let steps = |seed| {
            let mut planner = Planner::new(seed, Fault::survivable(3), 3, 4);
            (0..50).filter_map(|_| planner.next_step()).collect::<Vec<_>>()
        };
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
    }

    #[test]
    fn three_short_runs_with_consecutive_seeds_inject_every_fault() {
        for first in [0, 7, u64::MAX - 2] {
            let mut missing = Fault::ALL.to_vec();
            for seed in first..=first + 2 {
                let mut planner = Planner::new(seed, Fault::ALL.to_vec(), 3, 4);
                for _ in 0..Fault::ALL.len().div_ceil(3) {
                    let step = planner.next_step().expect("a fault");
                    missing.retain(|fault| *fault != step.fault);
                }
            }
            assert_eq!(missing, [], "from seed {first}");
        }
    }

    #[test]
    fn every_lasting_fault_occurs_alone_with_a_stop_and_in_a_pair() {
        let mut planner = Planner::new(7, Fault::ALL.to_vec(), 3, 4);
        let drills = Drills { advice: true, overlap: true };
        let incidents: Vec<_> = (0..2_000).filter_map(|_| planner.next_incident(drills)).collect();
        for fault in Fault::ALL {
            let occurs = |shape| {
                let mut found = incidents.iter().filter(|it| it.first.fault == fault);
                found.any(|it| (it.tests_stop, it.second.is_some()) == shape)
            };
            let shapes = [(false, false), (true, false), (true, true)].map(occurs);
            assert_eq!(shapes, [true, fault.is_lasting(), fault.is_lasting()], "{fault}");
            let is_second = incidents.iter().filter_map(|it| it.second).any(|it| it.fault == fault);
            assert_eq!(is_second, fault.can_be_second(), "{fault}");
        }
    }

    #[test]
    fn a_lone_node_suffers_nothing_that_it_cannot_survive() {
        assert!(!Fault::survivable(1).contains(&Fault::Wipe));
        assert!(Fault::survivable(3).contains(&Fault::Wipe));
        assert_eq!("one-way".parse(), Ok(Fault::OneWay));
        assert!("meteor".parse::<Fault>().is_err());
    }
}
