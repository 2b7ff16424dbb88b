//! Where in a segment rows were written.

use std::sync::Arc;

use super::budget::Budget;

/// What a block takes beside its first key, roughly.
const OVERHEAD_BYTES: usize = 48;

/// The first raw key of each block of a segment, but that of the first one.
pub(crate) type Starts = Arc<[Vec<u8>]>;

/// The blocks of a segment. They stay as they are for as long as the segment does.
pub(super) struct Blocks {
    pub(super) starts: Starts,
    /// Of each block the last write that touched it, or a later one.
    pub(super) written: Vec<u64>,
    budget: Budget,
}

impl Blocks {
    /// Takes their bytes from `budget` until they are dropped; `None` if it has too few.
    pub(super) fn new(starts: &Starts, written: u64, budget: &Budget) -> Option<Self> {
        let written = vec![written; starts.len() + 1];
        budget.take(bytes_of(starts)).then(|| Self {
            starts: Arc::clone(starts),
            written,
            budget: budget.clone(),
        })
    }

    pub(super) fn on_written(&mut self, key: &[u8], number: u64) {
        let block = self.starts.partition_point(|start| start.as_slice() <= key);
        self.written.get_mut(block).into_iter().for_each(|written| *written = number);
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.budget.give(bytes_of(&self.starts));
    }
}

fn bytes_of(starts: &Starts) -> usize {
    starts.iter().map(|start| start.len() + OVERHEAD_BYTES).sum()
}
