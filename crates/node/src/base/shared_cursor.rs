//! Serves the reads of many tables, one after another, from a single cursor.

use std::cell::{Cell, RefCell, RefMut};

use breccia_store::{Bounds, Cursor, Reader, StoreError};
use bytes::Bytes;

/// The number of cursor movements after which the reader checks whether it should stop.
const MOVES_PER_CHECK: u32 = 256;

/// A [`Reader`] of the state that a cursor sees. At most one of its cursors may exist at a time.
///
/// Once `should_stop` has returned true, all cursors are at their end, and the results of the reads
/// must be discarded.
pub(super) struct SharedCursor<'s, 'c> {
    cursor: &'s RefCell<Box<dyn Cursor + 'c>>,
    should_stop: &'s dyn Fn() -> bool,
    moves: Cell<u32>,
    is_interrupted: Cell<bool>,
}

/// The shared cursor, restricted to a range.
pub(super) struct BoundedCursor<'s, 'c> {
    shared: &'s SharedCursor<'s, 'c>,
    cursor: RefMut<'s, Box<dyn Cursor + 'c>>,
    bounds: Bounds,
}

impl<'s, 'c> SharedCursor<'s, 'c> {
    pub(super) fn new(
        cursor: &'s RefCell<Box<dyn Cursor + 'c>>,
        should_stop: &'s dyn Fn() -> bool,
    ) -> Self {
        Self { cursor, should_stop, moves: Cell::new(0), is_interrupted: Cell::new(false) }
    }

    pub(super) fn within(&self, bounds: Bounds) -> BoundedCursor<'_, 'c> {
        BoundedCursor { shared: self, cursor: self.cursor.borrow_mut(), bounds }
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.is_interrupted.get()
    }

    fn on_move(&self) {
        let moves = self.moves.replace(self.moves.get().wrapping_add(1));
        if moves.is_multiple_of(MOVES_PER_CHECK) && (self.should_stop)() {
            self.is_interrupted.set(true);
        }
    }
}

impl Reader for SharedCursor<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut cursor = self.within(Bounds::all());
        cursor.seek(key);
        let found = cursor.item().filter(|(raw, _)| *raw == key);
        let found = found.map(|(_, stored)| Bytes::copy_from_slice(stored));
        cursor.status().map(|()| found)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        Box::new(self.within(bounds))
    }
}

impl Cursor for BoundedCursor<'_, '_> {
    fn seek(&mut self, key: &[u8]) {
        self.shared.on_move();
        self.cursor.seek(key.max(self.bounds.lower.as_slice()));
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.shared.on_move();
        let upper = self.bounds.upper.as_slice();
        self.cursor.seek_for_prev(key.min(upper));
        if self.cursor.item().is_some_and(|(raw, _)| raw == upper) {
            self.cursor.prev();
        }
    }

    fn seek_to_first(&mut self) {
        self.seek(&[]);
    }

    fn seek_to_last(&mut self) {
        self.seek_for_prev(&self.bounds.upper.clone());
    }

    fn next(&mut self) {
        self.shared.on_move();
        self.cursor.next();
    }

    fn prev(&mut self) {
        self.shared.on_move();
        self.cursor.prev();
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        let range = self.bounds.lower.as_slice()..self.bounds.upper.as_slice();
        self.cursor.item().filter(|(raw, _)| range.contains(raw) && !self.shared.is_interrupted())
    }

    fn status(&self) -> Result<(), StoreError> {
        self.cursor.status()
    }
}
