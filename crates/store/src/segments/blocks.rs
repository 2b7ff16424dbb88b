//! Tracks which blocks of a segment were written.

use std::sync::Arc;

use super::budget::Budget;

/// The approximate overhead of a block in addition to its first key, in bytes.
const OVERHEAD_BYTES: usize = 48;

/// The first raw key of each block of a segment, except for the first block.
pub(crate) type BlockStarts = Arc<[Vec<u8>]>;

/// The blocks of a segment. Their boundaries do not change while the segment exists.
pub(super) struct Blocks {
    pub(super) starts: BlockStarts,
    /// For each block, the number of the last write that touched it, or of a later write.
    pub(super) written: Vec<u64>,
    budget: Budget,
}

impl Blocks {
    /// Creates blocks that hold their memory from `budget` until they are dropped. Returns `None`
    /// if the budget is too small.
    pub(super) fn new(starts: &BlockStarts, written: u64, budget: &Budget) -> Option<Self> {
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

fn bytes_of(starts: &BlockStarts) -> usize {
    starts.iter().map(|start| start.len() + OVERHEAD_BYTES).sum()
}
