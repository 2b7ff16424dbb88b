//! Checks a history of switches and reads with Porcupine, a linearizability checker that shares no
//! code with ours.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

/// The number of reads that are checked together. Porcupine's memory grows with its square.
const WINDOW_READS: usize = 4_000;
const CHECK_WITHIN: Duration = Duration::from_secs(120);

/// The operations on a register that holds the number of the live load, which is 0 at first.
#[derive(Debug)]
pub(super) struct History {
    start: Instant,
    switches: Vec<Operation<Register>>,
    reads: Vec<Operation<Register>>,
}

#[derive(Debug, Clone)]
struct Register;

#[derive(Debug, Clone, Copy)]
enum Access {
    Switch(u64),
    Read(u64),
}

impl Model for Register {
    type State = u64;
    type Op = Access;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(live: &u64, access: &Access) -> (bool, u64) {
        match *access {
            Access::Switch(load) => (true, load),
            Access::Read(load) => (load == *live, *live),
        }
    }
}

impl History {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), switches: Vec::new(), reads: Vec::new() }
    }

    /// Adds a publish or a rollback. Without an end, its outcome is unknown.
    pub(super) fn add_switch(&mut self, load: u64, began: Instant, ended: Option<Instant>) {
        self.switches.push(self.operation(Access::Switch(load), began, ended));
    }

    pub(super) fn add_read(&mut self, load: u64, began: Instant, ended: Instant) {
        self.reads.push(self.operation(Access::Read(load), began, Some(ended)));
    }

    /// Checks all switches with each window of consecutive reads. The windows overlap by half.
    pub(super) fn check(&self) -> Result<()> {
        for first in (0..self.reads.len()).step_by(WINDOW_READS / 2) {
            let reads = self.reads.iter().skip(first).take(WINDOW_READS);
            let operations: Vec<_> = self.switches.iter().chain(reads).cloned().collect();
            let verdict = match check_operations_timeout(&operations, CHECK_WITHIN) {
                CheckResult::Ok => continue,
                CheckResult::Illegal => "are not linearizable",
                CheckResult::Unknown => "could not be checked in time",
            };
            bail!("the switches and the {WINDOW_READS} reads from number {first} on {verdict}");
        }
        Ok(())
    }

    fn operation(&self, op: Access, began: Instant, ended: Option<Instant>) -> Operation<Register> {
        let nanos = |at: Instant| i64::try_from((at - self.start).as_nanos()).unwrap_or(i64::MAX);
        let (call_time, return_time) = (nanos(began), ended.map_or(i64::MAX, nanos));
        Operation { client_id: None, call_time, return_time, op, metadata: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Load 1 is published from second 10 on. Each read is a load, and the second that it takes.
    fn is_linearizable(published_by: Option<u64>, reads: &[(u64, u64)]) -> bool {
        let mut history = History::new();
        let start = history.start;
        let at = |second| start + Duration::from_secs(second);
        history.add_switch(1, at(10), published_by.map(at));
        for (load, second) in reads {
            history.add_read(*load, at(*second), at(second + 1));
        }
        history.check().is_ok()
    }

    #[test]
    fn an_early_a_stale_and_a_backward_read_are_reported() {
        assert!(is_linearizable(Some(20), &[(0, 5), (0, 12), (1, 15), (1, 25)]));
        assert!(is_linearizable(None, &[(0, 25), (1, 30)]));
        for reads in [&[(1, 5)][..], &[(0, 25)], &[(1, 12), (0, 15)]] {
            assert!(!is_linearizable(Some(20), reads), "{reads:?}");
        }
    }

    #[test]
    fn a_backward_read_at_the_end_of_a_window_is_reported() {
        let old = |number| (0, 100 + 2 * number);
        let mut reads: Vec<_> = (0..=WINDOW_READS as u64).map(old).collect();
        assert!(is_linearizable(None, &reads));
        reads[WINDOW_READS - 1].0 = 1;
        assert!(!is_linearizable(None, &reads));
    }
}
