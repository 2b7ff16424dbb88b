//! The measurements of a run, which only `explain analyze` takes.

use std::collections::BTreeMap;

use super::machine::Machine;
use super::memory::address;
use crate::explain::Actual;
use crate::reading::{Access, Read};

/// The places at which rows are counted. Nodes of different types can have the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Scan,
    Step,
    Groups,
    Body,
    Distinct,
    Query,
}

/// The rows and runs of one pass, by the addresses of nodes.
pub(super) type StepCounts = BTreeMap<(usize, Place), Actual>;

#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Those of the last pass.
    pub(super) steps: StepCounts,
    /// The rows read and the shards asked in all rounds, by the addresses of accesses.
    pub(super) reads: BTreeMap<usize, (usize, usize)>,
}

impl Counts {
    /// Adds the reads at these positions, which have just been answered.
    pub(super) fn add_answers(&mut self, reads: &[Read], positions: &[usize]) {
        for read in positions.iter().filter_map(|position| reads.get(*position)) {
            if let Some(Ok(found)) = &read.found {
                let (rows, shards) = self.reads.entry(address(&*read.access)).or_default();
                *rows += found.rows_read;
                *shards += found.shards;
            }
        }
    }

    pub(super) fn step<T>(&self, node: &T, place: Place) -> Actual {
        self.steps.get(&(address(node), place)).copied().unwrap_or_default()
    }

    /// Returns the rows read and the shards asked.
    pub(super) fn reads(&self, access: &Access) -> (usize, usize) {
        self.reads.get(&address(access)).copied().unwrap_or_default()
    }
}

impl Machine<'_> {
    #[inline]
    pub(super) fn count_run<T>(&self, node: &T, place: Place) {
        if self.counts.is_some() {
            self.count((address(node), place), 0, 1);
        }
    }

    #[inline]
    pub(super) fn count_row<T>(&self, node: &T, place: Place) {
        if self.counts.is_some() {
            self.count((address(node), place), 1, 0);
        }
    }

    #[cold]
    fn count(&self, key: (usize, Place), rows: u64, loops: u64) {
        let Some(counts) = &self.counts else { return };
        let mut counts = counts.borrow_mut();
        let actual = counts.entry(key).or_default();
        actual.rows += rows;
        actual.loops += loops;
    }
}
