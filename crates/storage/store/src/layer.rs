//! Lays writes over a snapshot or a cursor.

use std::sync::Arc;

use breccia_types::Timestamp;
use bytes::Bytes;

use crate::batch::ShardBatch;
use crate::engine::{Bounds, Cursor, HeldSnapshot, Reader};
use crate::error::StoreError;
use crate::segments::Segments;
use crate::transaction::Transaction;

/// A raw key and its value, or `None` if it is deleted.
type Row = (Vec<u8>, Option<Bytes>);

/// The state that a snapshot would have after a batch.
pub struct Layered {
    base: Arc<dyn HeldSnapshot>,
    /// In ascending order. They take precedence over `deleted`.
    rows: Vec<Row>,
    deleted: Vec<Bounds>,
    now: Timestamp,
}

impl Layered {
    /// Lays a batch over a snapshot, and evaluates expiry no earlier than `now`. **The shard must
    /// have written all rows of the batch since the snapshot,** because only that keeps readers from
    /// using their cached columns.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn new(
        base: Arc<dyn HeldSnapshot>,
        batch: &ShardBatch,
        now: Timestamp,
    ) -> Result<Self, StoreError> {
        let stored = Transaction::new(base.reader());
        let resolve = |(key, pending): (&[u8], _)| {
            Ok((key.to_vec(), stored.get_with_pending(key, Some(pending))?))
        };
        let rows = batch.rows().map(resolve).collect::<Result<_, StoreError>>()?;
        let (deleted, now) = (batch.deleted_ranges().to_vec(), now.max(base.now()));
        Ok(Self { base, rows, deleted, now })
    }

    /// Returns the value of a key, if the layer determines it.
    fn own(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.rows.binary_search_by(|(own, _)| own.as_slice().cmp(key)) {
            Ok(at) => self.rows.get(at).map(|(_, value)| value.clone()),
            Err(_) => covers(&self.deleted, key).then_some(None),
        }
    }

    fn over<'a>(&'a self, base: Box<dyn Cursor + 'a>, bounds: &Bounds) -> Box<dyn Cursor + 'a> {
        let before = |end: &Vec<u8>| self.rows.partition_point(|(key, _)| key < end);
        let rows = self.rows.get(before(&bounds.lower)..before(&bounds.upper)).unwrap_or_default();
        if rows.is_empty() && self.deleted.is_empty() {
            return base;
        }
        overlay(base, BatchChanges { rows, deleted: &self.deleted, at: 0 })
    }
}

fn covers(ranges: &[Bounds], key: &[u8]) -> bool {
    ranges.iter().any(|range| range.lower.as_slice() <= key && key < range.upper.as_slice())
}

impl HeldSnapshot for Layered {
    fn reader(&self) -> &dyn Reader {
        self
    }

    fn now(&self) -> Timestamp {
        self.now
    }
}

impl Reader for Layered {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.own(key).map_or_else(|| self.base.reader().get(key), Ok)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let stored = self.base.reader().multi_get(keys)?;
        Ok(keys.iter().zip(stored).map(|(key, stored)| self.own(key).unwrap_or(stored)).collect())
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.over(self.base.reader().cursor(bounds.clone()), &bounds)
    }

    fn scan_cursor(&self, bounds: Bounds, now: Timestamp) -> Box<dyn Cursor + '_> {
        self.over(self.base.reader().scan_cursor(bounds.clone(), now), &bounds)
    }

    fn rows_estimate(&self, bounds: &Bounds) -> u64 {
        self.base.reader().rows_estimate(bounds)
    }

    fn segments(&self) -> Option<Segments<'_>> {
        self.base.reader().segments()
    }
}

/// A position in the sorted writes of a layer.
pub trait Changes {
    /// Moves to the first write that is not before `key` in a direction, or to the first of all.
    fn seek(&mut self, key: Option<&[u8]>, is_forward: bool);
    /// Moves to the next write in the direction of the last seek.
    fn step(&mut self, is_forward: bool);
    /// Returns the raw key of the write, and its value unless it is a deletion.
    fn item(&self) -> Option<(&[u8], Option<&[u8]>)>;

    /// Whether a range deletion of the layer covers a key.
    fn hides(&self, _key: &[u8]) -> bool {
        false
    }

    /// Returns the error that has ended the writes early, if any.
    ///
    /// # Errors
    /// As [`Cursor::status`].
    fn status(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Returns a cursor over the rows that `base` would have after some changes within its bounds.
pub fn overlay<'a>(base: Box<dyn Cursor + 'a>, changes: impl Changes + 'a) -> Box<dyn Cursor + 'a> {
    Box::new(LayeredCursor { base, changes, is_forward: true, is_own: false, has_failed: false })
}

struct BatchChanges<'a> {
    rows: &'a [Row],
    deleted: &'a [Bounds],
    /// Out of range beyond either end.
    at: usize,
}

impl Changes for BatchChanges<'_> {
    fn seek(&mut self, key: Option<&[u8]>, is_forward: bool) {
        let is_before = |(own, _): &Row| match key {
            Some(key) if is_forward => own.as_slice() < key,
            Some(key) => own.as_slice() <= key,
            None => !is_forward,
        };
        self.at = self.rows.partition_point(is_before).wrapping_sub(usize::from(!is_forward));
    }

    fn step(&mut self, is_forward: bool) {
        self.at = if is_forward { self.at + 1 } else { self.at.wrapping_sub(1) };
    }

    fn item(&self) -> Option<(&[u8], Option<&[u8]>)> {
        self.rows.get(self.at).map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    fn hides(&self, key: &[u8]) -> bool {
        covers(self.deleted, key)
    }
}

struct LayeredCursor<'a, C> {
    base: Box<dyn Cursor + 'a>,
    changes: C,
    is_forward: bool,
    /// Whether the cursor is at the item of `changes`, and not at that of `base`.
    is_own: bool,
    has_failed: bool,
}

impl<C: Changes> LayeredCursor<'_, C> {
    /// Continues after `base` has been positioned.
    fn start(&mut self, key: Option<&[u8]>, is_forward: bool) {
        self.changes.seek(key, is_forward);
        self.is_forward = is_forward;
        self.settle();
    }

    /// Skips deleted and replaced rows, and chooses the side that comes first.
    fn settle(&mut self) {
        loop {
            let stored = self.base.item().map(|(key, _)| key);
            let change = self.changes.item();
            // The rows of one side must not stand in for unreadable ones of the other.
            self.has_failed = (stored.is_none() && self.base.status().is_err())
                || (change.is_none() && self.changes.status().is_err());
            let comes_first = |(own, _): &(&[u8], _)| match stored {
                Some(stored) if self.is_forward => *own <= stored,
                Some(stored) => *own >= stored,
                None => true,
            };
            let own = change.filter(comes_first);
            let is_hidden = match own {
                Some((own, _)) => stored == Some(own),
                None => stored.is_some_and(|key| self.changes.hides(key)),
            };
            self.is_own = own.is_some() && !is_hidden;
            if self.has_failed || (!is_hidden && own.is_none_or(|(_, value)| value.is_some())) {
                return;
            }
            self.leave();
        }
    }

    /// Moves past the item of the chosen side.
    fn leave(&mut self) {
        match (self.is_own, self.is_forward) {
            (true, is_forward) => self.changes.step(is_forward),
            (false, true) => self.base.next(),
            (false, false) => self.base.prev(),
        }
    }

    fn step(&mut self, is_forward: bool) {
        if is_forward != self.is_forward {
            let key = self.item().map(|(key, _)| key.to_vec()).unwrap_or_default();
            if is_forward {
                self.seek(&key)
            } else {
                self.seek_for_prev(&key)
            }
            // A cursor for scans may omit an expired row in one direction only.
            if self.item().is_none_or(|(found, _)| found != key) {
                return;
            }
        }
        self.leave();
        self.settle();
    }
}

impl<C: Changes> Cursor for LayeredCursor<'_, C> {
    fn seek(&mut self, key: &[u8]) {
        self.base.seek(key);
        self.start(Some(key), true);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.base.seek_for_prev(key);
        self.start(Some(key), false);
    }

    fn seek_to_first(&mut self) {
        self.base.seek_to_first();
        self.start(None, true);
    }

    fn seek_to_last(&mut self) {
        self.base.seek_to_last();
        self.start(None, false);
    }

    fn next(&mut self) {
        self.step(true);
    }

    fn prev(&mut self) {
        self.step(false);
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        if self.has_failed {
            return None;
        }
        if !self.is_own {
            return self.base.item();
        }
        let (key, value) = self.changes.item()?;
        Some((key, value?))
    }

    fn status(&self) -> Result<(), StoreError> {
        self.base.status().and_then(|()| self.changes.status())
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ShardId;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::{Durability, Engine, MemoryEngine};

    fn batch(random: &mut StdRng, value: u8) -> ShardBatch {
        let mut batch = ShardBatch::default();
        for _ in 0..random.random_range(0..12) {
            let key = random.random_range(0..20);
            match random.random_range(0..8) {
                0 => batch.delete_range(Bounds { lower: vec![key], upper: vec![key + 4] }),
                1 | 2 => batch.delete(vec![key]),
                _ => batch.put(vec![key], vec![value]),
            }
        }
        batch
    }

    #[test]
    fn a_layer_reads_like_the_shard_after_the_batch() {
        let (mut random, id) = (StdRng::seed_from_u64(1), ShardId::new(0));
        for _ in 0..500 {
            let engine = MemoryEngine::default();
            let shard = engine.open_shard(id).unwrap();
            engine.write(&[(id, batch(&mut random, 1))], Durability::Volatile).unwrap();
            let base = Arc::clone(&shard).held_snapshot(Timestamp::MIN, &[]).unwrap();
            let later = batch(&mut random, 2);
            let layered = Layered::new(base, &later, Timestamp::MIN).unwrap();
            engine.write(&[(id, later)], Durability::Volatile).unwrap();
            let keys = Vec::from_iter((0..20).map(|key| vec![key]));
            assert_eq!(layered.multi_get(&keys), shard.multi_get(&keys));
            let bounds = Bounds { lower: vec![2], upper: vec![17] };
            let mut cursors = [layered.cursor(bounds.clone()), shard.cursor(bounds)];
            for step in 0..40 {
                let moves = if step > 0 && cursors[1].item().is_some() { 12 } else { 4 };
                let (key, choice) = ([random.random_range(0..20)], random.random_range(0..moves));
                assert_eq!(layered.get(&key), shard.get(&key));
                for cursor in &mut cursors {
                    match choice {
                        0 => cursor.seek(&key),
                        1 => cursor.seek_for_prev(&key),
                        2 => cursor.seek_to_first(),
                        3 => cursor.seek_to_last(),
                        4..8 => cursor.next(),
                        _ => cursor.prev(),
                    }
                }
                assert_eq!(cursors[0].item(), cursors[1].item());
            }
        }
    }
}
