//! Counts the rows of a segment block by block.

use breccia_types::table::RowKind;
use breccia_types::{TableId, Timestamp};

use crate::key;
use crate::table::RowRef;

/// Statistics for the rows of a block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Block {
    pub(super) rows: u32,
    pub(super) bytes: u32,
    /// The earliest expiry of the rows.
    pub(super) until: Timestamp,
}

/// The counts for a segment that is being read.
pub(super) struct SegmentTally {
    table: (TableId, RowKind),
    /// The number of rows after which a new block starts.
    block_rows: u64,
    /// The first raw keys of those new blocks.
    pub(super) starts: Vec<Vec<u8>>,
    pub(super) blocks: Vec<Block>,
    open: Block,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    pub(super) last_key: Vec<u8>,
}

impl Block {
    pub(super) const EMPTY: Self = Self { rows: 0, bytes: 0, until: Timestamp::MAX };

    /// Counts a row, and returns its size.
    #[inline]
    pub(super) fn add(&mut self, row: RowRef<'_>, expires_at: Option<Timestamp>) -> u64 {
        let bytes = u32::try_from(row.key.len() + row.value.len()).unwrap_or(u32::MAX);
        self.rows += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        self.until = expires_at.map_or(self.until, |at| at.min(self.until));
        bytes.into()
    }
}

impl SegmentTally {
    /// Creates a tally that ends a block after `block_rows` rows. With `None`, the caller ends each
    /// block.
    pub(super) fn new(table: (TableId, RowKind), block_rows: Option<u64>) -> Self {
        let block_rows = block_rows.map_or(u64::MAX, |rows| rows.max(2));
        let (starts, blocks, last_key) = Default::default();
        Self { table, block_rows, starts, blocks, open: Block::EMPTY, rows: 0, bytes: 0, last_key }
    }

    #[inline(always)]
    pub(super) fn add(&mut self, row: RowRef<'_>, expires_at: Option<Timestamp>) {
        if u64::from(self.open.rows) >= self.block_rows {
            self.starts.push(key::position(self.table.0, self.table.1, row.key));
            self.end_block();
        }
        self.rows += 1;
        self.bytes += self.open.add(row, expires_at);
        row.key.clone_into(&mut self.last_key);
    }

    pub(super) fn end_block(&mut self) {
        self.blocks.push(std::mem::replace(&mut self.open, Block::EMPTY));
    }
}
