//! The cursor of a scan, which jumps over known gaps and reports the ones that it finds.

use breccia_types::Timestamp;
use breccia_types::kv::Direction;

use super::snapshot::RocksSnapshot;
use crate::engine::{Bounds, Cursor, Reader};
use crate::error::StoreError;
use crate::rocks::filter::Hold;
use crate::rocks::gaps::Viewpoint;
use crate::rocks::tombstones::StepMeter;
use crate::row;

/// The number of RocksDB's steps between two live rows from which that range is reported as a gap.
const GAP_STEPS_MIN: u64 = 64;
/// The number of steps that a new cursor counts as, so that the holes between gaps are closed too.
const STEPS_PER_CURSOR: u64 = 16;
/// The number of rows after which a scan stops looking for new gaps, so that long scans do not pay
/// for the counting.
const METERED_ROWS_MAX: u32 = 4_096;

/// Reads the spans between the gaps of a range. Only its bounds stop one of RocksDB's cursors among
/// tombstones, so each span needs its own.
pub(super) struct GapCursor<'a> {
    snapshot: &'a RocksSnapshot<'a>,
    viewpoint: Viewpoint,
    bounds: Bounds,
    /// The bounds of `cursor`.
    span: Bounds,
    cursor: Option<Box<dyn Cursor + 'a>>,
    /// Present if the range has gaps. Compactions drop expired rows regardless of snapshots, and
    /// must keep those that the cursors of later spans will read.
    hold: Option<Hold>,
    /// The range that the current move crosses. Its far end is set once the move has ended.
    crossed: Bounds,
    meter: StepMeter,
    metered_rows: u32,
}

impl<'a> GapCursor<'a> {
    pub(super) fn new(snapshot: &'a RocksSnapshot<'a>, bounds: Bounds, now: Timestamp) -> Self {
        let viewpoint = Viewpoint { writes: snapshot.writes, now };
        let has_gaps = snapshot.shard.gaps.any_within(&bounds, viewpoint);
        Self {
            snapshot,
            viewpoint,
            span: bounds.clone(),
            cursor: (!has_gaps).then(|| snapshot.cursor(bounds.clone())),
            hold: has_gaps.then(|| snapshot.shard.obsolete.hold(now, &[])),
            crossed: Bounds { lower: Vec::new(), upper: Vec::new() },
            bounds,
            meter: StepMeter::default(),
            metered_rows: 0,
        }
    }

    /// Moves to the first row from the boundary `from` on. `seek` does so in a range without gaps.
    fn start(&mut self, direction: Direction, from: Vec<u8>, seek: impl FnOnce(&mut dyn Cursor)) {
        near_end(&mut self.crossed, direction).clone_from(&from);
        self.meter.resume();
        match &mut self.cursor {
            Some(cursor) if self.hold.is_none() => seek(cursor.as_mut()),
            _ => {
                self.span = Bounds { lower: from.clone(), upper: from };
                self.cursor = None;
            }
        }
        self.settle(direction);
    }

    #[inline]
    fn step(&mut self, direction: Direction) {
        let Some(cursor) = &mut self.cursor else { return };
        if self.metered_rows >= METERED_ROWS_MAX {
            advance(cursor.as_mut(), direction);
            while self.hold.is_some() && self.item().is_none() && self.open_next(direction) {}
            return;
        }
        let Some((raw, _)) = cursor.item() else { return };
        raw.clone_into(near_end(&mut self.crossed, direction));
        if direction == Direction::Forward {
            self.crossed.lower.push(0);
        }
        self.metered_rows += 1;
        self.meter.resume();
        advance(cursor.as_mut(), direction);
        self.settle(direction);
    }

    /// Moves on until a live row or the end, and reports the crossed range if that took many steps.
    fn settle(&mut self, direction: Direction) {
        let now = self.viewpoint.now;
        let is_expired =
            |stored: &[u8]| row::decode_head(stored).is_ok_and(|it| it.is_expired(now));
        loop {
            while let Some(cursor) = &mut self.cursor
                && cursor.item().is_some_and(|(_, stored)| is_expired(stored))
            {
                advance(cursor.as_mut(), direction);
            }
            if self.item().is_some() || !self.open_next(direction) {
                break;
            }
        }
        self.meter.pause();
        if self.meter.take() >= GAP_STEPS_MIN && self.status().is_ok() {
            self.report(direction);
        }
    }

    /// Moves to the start of the next span. Returns `false` at the end, and after an error.
    fn open_next(&mut self, direction: Direction) -> bool {
        if self.hold.is_none() || self.status().is_err() {
            return false;
        }
        let mut unread = self.bounds.clone();
        near_end(&mut unread, direction).clone_from(far_end(&mut self.span, direction));
        let gaps = &self.snapshot.shard.gaps;
        let Some(span) = gaps.next_span(&unread, direction, self.viewpoint) else { return false };
        let cursor = self.cursor.insert(self.snapshot.cursor(span.clone()));
        self.span = span;
        if self.metered_rows < METERED_ROWS_MAX {
            self.meter.on_new_cursor(STEPS_PER_CURSOR);
        }
        match direction {
            Direction::Forward => cursor.seek_to_first(),
            Direction::Reverse => cursor.seek_to_last(),
        }
        true
    }

    fn report(&mut self, direction: Direction) {
        let end = match (self.item(), direction) {
            (Some((raw, _)), Direction::Forward) => raw.to_vec(),
            (Some((raw, _)), Direction::Reverse) => [raw, &[0]].concat(),
            (None, Direction::Forward) => self.bounds.upper.clone(),
            (None, Direction::Reverse) => self.bounds.lower.clone(),
        };
        *far_end(&mut self.crossed, direction) = end;
        let shard = self.snapshot.shard;
        shard.gaps.report(&self.crossed, self.viewpoint, shard.tuning.gap_bytes_max());
    }
}

impl Cursor for GapCursor<'_> {
    fn seek(&mut self, key: &[u8]) {
        let from = key.max(self.bounds.lower.as_slice()).to_vec();
        self.start(Direction::Forward, from, |cursor| cursor.seek(key));
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        let from = [key, &[0]].concat().min(self.bounds.upper.clone());
        self.start(Direction::Reverse, from, |cursor| cursor.seek_for_prev(key));
    }

    fn seek_to_first(&mut self) {
        self.start(Direction::Forward, self.bounds.lower.clone(), |cursor| cursor.seek_to_first());
    }

    fn seek_to_last(&mut self) {
        self.start(Direction::Reverse, self.bounds.upper.clone(), |cursor| cursor.seek_to_last());
    }

    fn next(&mut self) {
        self.step(Direction::Forward);
    }

    fn prev(&mut self) {
        self.step(Direction::Reverse);
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.as_ref()?.item()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.cursor.as_ref().map_or(Ok(()), |cursor| cursor.status())
    }
}

impl Drop for GapCursor<'_> {
    fn drop(&mut self) {
        if let Some(hold) = &self.hold {
            self.snapshot.shard.obsolete.release(hold);
        }
    }
}

fn advance(cursor: &mut dyn Cursor, direction: Direction) {
    match direction {
        Direction::Forward => cursor.next(),
        Direction::Reverse => cursor.prev(),
    }
}

/// The bound at which a move in this direction enters a range.
const fn near_end(range: &mut Bounds, direction: Direction) -> &mut Vec<u8> {
    match direction {
        Direction::Forward => &mut range.lower,
        Direction::Reverse => &mut range.upper,
    }
}

/// The bound at which a move in this direction leaves a range.
const fn far_end(range: &mut Bounds, direction: Direction) -> &mut Vec<u8> {
    match direction {
        Direction::Forward => &mut range.upper,
        Direction::Reverse => &mut range.lower,
    }
}
