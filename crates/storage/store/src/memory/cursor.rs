//! Cursors over one state of a shard in memory.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;

use super::rows::Rows;

pub(super) struct MemoryCursor {
    rows: Arc<Rows>,
    bounds: Bounds,
    at: Option<(Vec<u8>, Bytes)>,
}

impl MemoryCursor {
    /// Creates a cursor over an immutable state of the rows.
    pub(super) const fn new(rows: Arc<Rows>, bounds: Bounds) -> Self {
        Self { rows, bounds, at: None }
    }

    /// Returns the first row after a bound, or the last row before it, if that row is within the
    /// cursor's range.
    fn find(&self, bound: Bound<&[u8]>, is_forward: bool) -> Option<(Vec<u8>, Bytes)> {
        let found = match is_forward {
            true => self.rows.range::<[u8], _>((bound, Bound::Unbounded)).next(),
            false => self.rows.range::<[u8], _>((Bound::Unbounded, bound)).next_back(),
        };
        let found =
            found.filter(|(key, _)| self.bounds.lower <= **key && **key < self.bounds.upper);
        found.map(|(key, value)| (key.clone(), value.clone()))
    }
}

impl Cursor for MemoryCursor {
    fn seek(&mut self, key: &[u8]) {
        self.at = self.find(Bound::Included(key.max(&self.bounds.lower)), true);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        if key >= self.bounds.upper.as_slice() {
            return self.seek_to_last();
        }
        self.at = self.find(Bound::Included(key), false);
    }

    fn seek_to_first(&mut self) {
        self.seek(&[]);
    }

    fn seek_to_last(&mut self) {
        self.at = self.find(Bound::Excluded(&self.bounds.upper), false);
    }

    fn next(&mut self) {
        self.at = self.at.take().and_then(|(key, _)| self.find(Bound::Excluded(&key), true));
    }

    fn prev(&mut self) {
        self.at = self.at.take().and_then(|(key, _)| self.find(Bound::Excluded(&key), false));
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.at.as_ref().map(|(key, value)| (key.as_slice(), value.as_ref()))
    }

    fn status(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
