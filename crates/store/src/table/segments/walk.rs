//! One cursor for all segments of a scan.
//!
//! Compaction drops expired rows and old versions without regard to snapshots. A cursor holds on to the
//! files that there were when it was made; one that was made later would miss rows.

use std::ops::{ControlFlow, Range};

use breccia_types::Timestamp;

use crate::error::StoreError;
use crate::table::{RowIter, RowRef};

/// Reads parts of a range.
pub(super) struct Walk<'a> {
    rows: RowIter<'a>,
    /// Where the cursor ends by itself.
    upper: Vec<u8>,
    /// The cursor stands at the first raw key from this one on.
    reached: Option<Vec<u8>>,
}

impl<'a> Walk<'a> {
    pub(super) const fn new(rows: RowIter<'a>, upper: Vec<u8>) -> Self {
        Self { rows, upper, reached: None }
    }

    /// Shows the rows of a part, each with when it expires, until `on_row` breaks off.
    pub(super) fn visit<B>(
        &mut self,
        part: Range<&[u8]>,
        on_row: impl FnMut(RowRef<'_>, Option<Timestamp>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        // A seek would step over all deletions ahead once more, for each part that lies among them.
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
