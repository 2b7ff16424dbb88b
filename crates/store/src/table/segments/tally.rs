//! Counts the rows of a segment block by block.

use std::iter::Peekable;
use std::vec;

use breccia_types::table::RowKind;
use breccia_types::{TableId, Timestamp};

use crate::key;
use crate::segments::Starts;
use crate::table::RowRef;

/// How many blocks a full segment is divided into.
const BLOCKS: u64 = 128;

/// The rows of a block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Block {
    pub(super) rows: u32,
    pub(super) bytes: u32,
    /// When the first expires.
    pub(super) until: Timestamp,
}

/// The blocks of a segment that is being read.
pub(super) struct Tally {
    table: (TableId, RowKind),
    division: Division,
    done: Vec<Block>,
    open: Block,
}

enum Division {
    /// The segment has blocks. Of those that lie ahead, the first keys as rows have them.
    Given(Starts, Peekable<vec::IntoIter<Vec<u8>>>),
    /// A block begins after so many rows.
    New { rows: u64, starts: Vec<Vec<u8>> },
}

impl Block {
    pub(super) const EMPTY: Self = Self { rows: 0, bytes: 0, until: Timestamp::MAX };

    /// Counts a row, and returns its bytes.
    pub(super) fn add(&mut self, row: RowRef<'_>, expires_at: Option<Timestamp>) -> u64 {
        let bytes = u32::try_from(row.key.len() + row.value.len()).unwrap_or(u32::MAX);
        self.rows += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        self.until = expires_at.map_or(self.until, |at| at.min(self.until));
        bytes.into()
    }
}

impl Tally {
    pub(super) fn new(table: (TableId, RowKind), given: Option<Starts>, segment_rows: u64) -> Self {
        let given = given.and_then(|starts| {
            let keys = starts.iter().map(|start| key::key_at(table.1, start));
            let keys: Vec<_> = keys.collect::<Option<_>>()?;
            Some(Division::Given(starts, keys.into_iter().peekable()))
        });
        let new = Division::New { rows: (segment_rows / BLOCKS).max(2), starts: Vec::new() };
        Self { table, division: given.unwrap_or(new), done: Vec::new(), open: Block::EMPTY }
    }

    /// The block of the next row.
    #[inline]
    pub(super) fn block_of(&mut self, key: &[u8]) -> &mut Block {
        match &mut self.division {
            Division::Given(_, ahead) => {
                while ahead.peek().is_some_and(|start| start.as_slice() <= key) {
                    ahead.next();
                    self.done.push(std::mem::replace(&mut self.open, Block::EMPTY));
                }
            }
            Division::New { rows, starts } if u64::from(self.open.rows) >= *rows => {
                starts.push(key::position(self.table.0, self.table.1, key));
                self.done.push(std::mem::replace(&mut self.open, Block::EMPTY));
            }
            Division::New { .. } => {}
        }
        &mut self.open
    }

    /// Where the blocks begin, and what they hold.
    pub(super) fn finish(mut self) -> (Starts, Vec<Block>) {
        let starts = match self.division {
            Division::Given(starts, _) => starts,
            Division::New { starts, .. } => starts.into(),
        };
        self.done.push(self.open);
        self.done.resize(starts.len() + 1, Block::EMPTY);
        (starts, self.done)
    }
}
