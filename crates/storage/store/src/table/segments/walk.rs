//! One cursor for all segments of a scan.
//!
//! Compaction drops expired rows and old versions regardless of snapshots. A cursor pins the files
//! that existed when it was created, so a cursor created later could miss rows.

use std::ops::{ControlFlow, Range};

use breccia_types::Timestamp;

use crate::error::StoreError;
use crate::table::{RowIter, RowRef};

/// Reads parts of a range with a single cursor.
pub(super) struct SegmentCursor<'a> {
    rows: RowIter<'a>,
    /// The upper bound of the cursor itself.
    upper: Vec<u8>,
    /// The cursor is at the first raw key that is not smaller than this one.
    reached: Option<Vec<u8>>,
}

impl<'a> SegmentCursor<'a> {
    pub(super) const fn new(rows: RowIter<'a>, upper: Vec<u8>) -> Self {
        Self { rows, upper, reached: None }
    }

    /// Calls `on_row` with each row of a part and its expiry, until it breaks.
    pub(super) fn visit<B>(
        &mut self,
        part: Range<&[u8]>,
        on_row: impl FnMut(RowRef<'_>, Option<Timestamp>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        // Avoid a seek, which would step over the same tombstones again for each part among them.
        let is_there = self.reached.take().is_some_and(|reached| *reached <= *part.start)
            && self.rows.cursor.item().is_none_or(|(raw, _)| raw >= part.start);
        if !is_there {
            self.rows.cursor.seek(part.start);
        }
        let ended =
            self.rows.visit_before(Some(part.end).filter(|end| *end != self.upper), on_row)?;
        self.reached = ended.is_none().then(|| part.end.to_vec());
        Ok(ended)
    }
}
