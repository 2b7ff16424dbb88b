//! Brings what is kept of a segment up to date, by reading the blocks that have changed.

use std::any::Any;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use super::tally::Block;
use super::{SEGMENT_BYTES, Segment, SegmentScan, blocks_of};
use crate::error::StoreError;
use crate::segments::{Ahead, Kept};
use crate::table::RowRef;

/// How to make something of a segment's present rows from what was made of earlier ones.
pub struct Patch<T> {
    /// The segment as it is now.
    pub segment: Segment,
    /// For each name what is kept, and the pieces that give the present rows, in their order.
    pub kept: Vec<(Arc<T>, Vec<Piece>)>,
}

/// Rows that follow each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// These of the rows that something was kept of.
    Kept(Range<usize>),
    /// These of the rows that were just shown.
    Shown(Range<usize>),
}

impl SegmentScan<'_> {
    /// Passes over the next segment, if something is kept under each of these names and at most half of its
    /// blocks have changed since. Shows the rows of those.
    ///
    /// `None` also if `takes` refuses a row, or the segment has grown too long. Then the scan stays where it
    /// was, and what was shown does not count.
    ///
    /// # Errors
    /// See [`Reader::get`](crate::Reader::get).
    pub fn patch<T: Any + Send + Sync>(
        &mut self,
        names: &[Arc<str>],
        takes: impl FnMut(RowRef<'_>) -> bool,
    ) -> Result<Option<Patch<T>>, StoreError> {
        let ahead = self.ahead();
        let Some((kept, changed)) = self.changes(&ahead, names) else { return Ok(None) };
        let Some(first) = kept.first() else { return Ok(None) };
        let Some(segment) = self.read_changed(&ahead, &first.segment, &changed, takes)? else {
            return Ok(None);
        };
        let with_pieces = |kept: Kept| {
            let pieces = pieces(&kept.segment.blocks, &segment.blocks, &changed);
            Some((kept.value.downcast().ok()?, pieces))
        };
        let Some(kept) = kept.into_iter().map(with_pieces).collect() else { return Ok(None) };
        self.pass(&segment, ahead.upper);
        Ok(Some(Patch { segment, kept }))
    }

    /// What is kept, and of each block whether any of that has other rows there than this scan.
    fn changes(&self, ahead: &Ahead, names: &[Arc<str>]) -> Option<(Vec<Kept>, Vec<bool>)> {
        let (kept, mut changed) =
            self.segments?.written_since(&self.left.lower, ahead.id?, names)?;
        for Kept { segment, .. } in &kept {
            if segment.blocks.len() != changed.len() || self.table.now < segment.valid.start {
                return None;
            }
            let blocks = segment.blocks.iter().zip(kept.first()?.segment.blocks.iter());
            for (is_changed, (block, first)) in changed.iter_mut().zip(blocks) {
                *is_changed |= block.until <= self.table.now || block.rows != first.rows;
            }
        }
        let count = changed.iter().filter(|is_changed| **is_changed).count();
        (count <= changed.len() / 2).then_some((kept, changed))
    }

    fn read_changed(
        &mut self,
        ahead: &Ahead,
        before: &Segment,
        changed: &[bool],
        mut takes: impl FnMut(RowRef<'_>) -> bool,
    ) -> Result<Option<Segment>, StoreError> {
        let Some(starts) = &ahead.starts else { return Ok(None) };
        let ranges = blocks_of(&self.left.lower, starts, &ahead.upper);
        let (mut blocks, mut last_key) = (before.blocks.to_vec(), before.last_key.to_vec());
        let (mut rows, mut bytes) = (before.rows, before.bytes);
        let to_read = blocks.iter_mut().zip(ranges).zip(changed).filter(|(_, is_so)| **is_so);
        for ((block, range), _) in to_read {
            (rows, bytes) = (rows - u64::from(block.rows), bytes - u64::from(block.bytes));
            *block = Block::EMPTY;
            let ended = self.walk.visit(range, |row, expires_at| {
                if rows >= 2 * self.rows_wanted || bytes >= 2 * SEGMENT_BYTES || !takes(row) {
                    return ControlFlow::Break(());
                }
                (rows, bytes) = (rows + 1, bytes + block.add(row, expires_at));
                if row.key > last_key.as_slice() {
                    row.key.clone_into(&mut last_key);
                }
                ControlFlow::Continue(())
            })?;
            if ended.is_some() {
                return Ok(None);
            }
        }
        Ok(Some(Segment::new(blocks, last_key, self.table.now, ahead.version)))
    }
}

fn pieces(before: &[Block], now: &[Block], changed: &[bool]) -> Vec<Piece> {
    let (mut pieces, mut kept, mut shown) = (Vec::new(), 0..0, 0);
    for ((before, now), is_changed) in before.iter().zip(now).zip(changed) {
        let end = kept.end + before.rows as usize;
        if *is_changed {
            let start = shown;
            shown += now.rows as usize;
            pieces.extend([Piece::Kept(kept.clone()), Piece::Shown(start..shown)]);
            kept.start = end;
        }
        kept.end = end;
    }
    pieces.push(Piece::Kept(kept));
    pieces
}
