//! Updates the cached values of a segment by reading only the blocks that have changed.

use std::any::Any;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use super::tally::Block;
use super::{SEGMENT_BYTES, Segment, SegmentScan, blocks_of};
use crate::error::StoreError;
use crate::segments::{CachedValue, NextSegment};
use crate::table::RowRef;

/// The instructions for building values for a segment's current rows from older cached values.
pub struct Patch<T> {
    /// The segment as it is now.
    pub segment: Segment,
    /// For each name, the cached value and the ordered pieces that make up the current rows.
    pub kept: Vec<(Arc<T>, Vec<Piece>)>,
}

/// A range of consecutive rows in a [`Patch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// A range of the rows from which the cached value was derived.
    Kept(Range<usize>),
    /// A range of the rows that were just passed to the callback.
    Shown(Range<usize>),
}

impl SegmentScan<'_> {
    /// Skips the next segment if a value is cached under each of these names and at most half of
    /// the blocks have changed since. Calls `takes` for each row of the changed blocks.
    ///
    /// Also returns `None` if `takes` rejects a row or the segment has grown too large. The scan
    /// then does not advance, and the caller must discard the rows that it was given.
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
        let with_pieces = |kept: CachedValue| {
            let pieces = pieces(&kept.segment.blocks, &segment.blocks, &changed);
            Some((kept.value.downcast().ok()?, pieces))
        };
        let Some(kept) = kept.into_iter().map(with_pieces).collect() else { return Ok(None) };
        self.pass(&segment, ahead.upper);
        Ok(Some(Patch { segment, kept }))
    }

    /// Returns the cached values, and for each block whether its rows differ between this scan and
    /// any of the values.
    fn changes(
        &self,
        ahead: &NextSegment,
        names: &[Arc<str>],
    ) -> Option<(Vec<CachedValue>, Vec<bool>)> {
        let (kept, mut changed) =
            self.segments?.written_since(&self.left.lower, ahead.id?, names)?;
        for CachedValue { segment, .. } in &kept {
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
        ahead: &NextSegment,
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
