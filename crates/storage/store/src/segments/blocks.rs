//! Tracks which blocks of a segment were written.

use std::iter::once;
use std::sync::Arc;

use super::budget::Budget;
use crate::engine::Bounds;

/// The approximate overhead of a block in addition to its first key, in bytes.
const OVERHEAD_BYTES: usize = 56;

/// The first raw key of each block of a segment, except for the first block.
pub(crate) type BlockStarts = Arc<[Vec<u8>]>;

/// The blocks of a segment. Their boundaries do not change while the segment exists.
pub(super) struct Blocks {
    pub(super) starts: BlockStarts,
    blocks: Vec<Block>,
    /// The length of the prefix that all keys of the segment have in common.
    prefix_bytes: usize,
    budget: Budget,
}

struct Block {
    /// The abbreviation of the block's first key. Every write searches for its block, and following
    /// a pointer to each key would cost a cache miss for each comparison.
    start: u64,
    /// The number of the last write that touched the block, or of a later write.
    written: u64,
}

impl Blocks {
    /// Divides a segment into blocks, which hold their memory from `budget` until they are dropped.
    /// Returns `None` if the budget is too small.
    pub(super) fn new(
        segment: &Bounds,
        starts: &BlockStarts,
        written: u64,
        budget: &Budget,
    ) -> Option<Self> {
        let prefix_bytes =
            segment.lower.iter().zip(&segment.upper).take_while(|(a, b)| a == b).count();
        let keys = once(&segment.lower).chain(starts.iter());
        let blocks = keys.map(|key| Block { start: abbreviate(key, prefix_bytes), written });
        budget.take(bytes_of(starts)).then(|| Self {
            starts: Arc::clone(starts),
            blocks: blocks.collect(),
            prefix_bytes,
            budget: budget.clone(),
        })
    }

    /// Records a write of a key of the segment.
    pub(super) fn on_written(&mut self, key: &[u8], number: u64) {
        let abbreviated = abbreviate(key, self.prefix_bytes);
        let mut index =
            self.blocks.partition_point(|block| block.start <= abbreviated).saturating_sub(1);
        if self.blocks.get(index).is_some_and(|block| block.start == abbreviated) {
            index = self.starts.partition_point(|start| start.as_slice() <= key);
        }
        self.blocks.get_mut(index).into_iter().for_each(|block| block.written = number);
    }

    /// Returns for each block whether it may have been written after the write with this number.
    pub(super) fn written_since(&self, number: u64) -> Vec<bool> {
        self.blocks.iter().map(|block| block.written > number).collect()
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

/// Returns the eight bytes after a key's prefix, padded with zeros. If the abbreviations of two keys
/// with the same prefix differ, they have the order of the keys.
fn abbreviate(key: &[u8], prefix_bytes: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.iter_mut().zip(key.iter().skip(prefix_bytes)).for_each(|(to, from)| *to = *from);
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_marks_exactly_the_block_of_its_key() {
        // The keys differ before, at and after the end of their abbreviations.
        let tails = ["", "\0", "\0\0", "a", "aaaaaaa", "aaaaaaa\0", "aaaaaaaa", "aaaaaaaab", "b"];
        let heads = ["t", "tk/1", "tk/2", "u"];
        let keys = heads.iter().flat_map(|head| tails.map(|tail| format!("{head}{tail}")));
        let mut keys: Vec<_> = keys.map(String::into_bytes).collect();
        keys.sort();
        for (lower, upper) in (0..keys.len()).flat_map(|to| (0..to).map(move |from| (from, to))) {
            let segment = Bounds { lower: keys[lower].clone(), upper: keys[upper].clone() };
            let inside = &keys[lower..upper];
            for size in 1..=3 {
                let starts: BlockStarts = inside.iter().step_by(size).skip(1).cloned().collect();
                let budget = Budget::new(1 << 20);
                let mut blocks = Blocks::new(&segment, &starts, 0, &budget).expect("enough memory");
                for (position, number) in (0..inside.len()).zip(1..) {
                    blocks.on_written(&inside[position], number);
                    let expected = (0..=starts.len()).map(|block| block == position / size);
                    assert_eq!(blocks.written_since(number - 1), expected.collect::<Vec<_>>());
                }
            }
        }
    }
}
