//! Reads of one state of a shard, by raw keys.

use std::ops::ControlFlow;

use breccia_types::kv::Direction;
use breccia_types::{TableId, Timestamp};
use bytes::Bytes;

use crate::entries;
use crate::error::StoreError;
use crate::marks::RowMarks;
use crate::segments::Segments;

/// A half-open range of raw keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// The inclusive lower bound.
    pub lower: Vec<u8>,
    /// The exclusive upper bound.
    pub upper: Vec<u8>,
}

impl Bounds {
    /// Returns the range of all raw keys. Raw keys start with a table id, and the highest id is
    /// never used.
    #[must_use]
    pub fn all() -> Self {
        Self { lower: Vec::new(), upper: vec![u8::MAX; size_of::<TableId>()] }
    }
}

/// A view of a shard: either its current state or a snapshot.
pub trait Reader {
    /// Returns the value of a raw key.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns the values of several raw keys, all as of the same moment.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError>;

    /// Creates a cursor over a range. The cursor has no position until the first seek. It sees the
    /// state at the time of this call, regardless of later writes.
    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_>;

    /// Like [`Reader::cursor`], but the cursor may fail instead of skipping many tombstones.
    fn impatient_cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.cursor(bounds)
    }

    /// Like [`Reader::cursor`], for rows that are encoded by [`row`](crate::row) and not versioned.
    /// The cursor may omit those that have expired by `now`. In a snapshot on disk, it jumps over the
    /// runs of deleted and expired rows that earlier scans have found.
    fn scan_cursor(&self, bounds: Bounds, _now: Timestamp) -> Box<dyn Cursor + '_> {
        self.cursor(bounds)
    }

    /// Calls `on_entry` with the raw key of each index entry in a range that has not expired by
    /// `now`, until it breaks. The function may read rows.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], [`StoreError::UnknownFormat`] or [`StoreError::Io`].
    fn visit_entries(
        &self,
        bounds: &Bounds,
        direction: Direction,
        now: Timestamp,
        on_entry: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        if bounds.lower >= bounds.upper {
            return Ok(());
        }
        entries::visit(self.scan_cursor(bounds.clone(), now).as_mut(), direction, now, on_entry)
    }

    /// Returns the order of magnitude of the number of raw keys in a range, or 0 if it is unknown.
    /// The estimate reads no rows, and assumes that all rows of the shard have the same size.
    fn rows_estimate(&self, _bounds: &Bounds) -> u64 {
        0
    }

    /// Returns the cache for data derived from this state's rows, if there is one.
    fn segments(&self) -> Option<Segments<'_>> {
        None
    }

    /// Returns the marks that writes to this shard remove, if this view has them.
    fn marks(&self) -> Option<&RowMarks> {
        None
    }
}

/// A snapshot that can be kept for many reads, even if its shard is removed meanwhile.
pub trait HeldSnapshot: Send + Sync {
    /// Returns the state of the shard.
    fn reader(&self) -> &dyn Reader;

    /// Returns the time at which all reads must evaluate expiry and retention.
    fn now(&self) -> Timestamp;
}

/// A position in a range of raw keys.
pub trait Cursor {
    /// Moves to the first key that is not smaller than `key`.
    fn seek(&mut self, key: &[u8]);
    /// Moves to the last key that is not greater than `key`.
    fn seek_for_prev(&mut self, key: &[u8]);
    /// Moves to the first key of the range.
    fn seek_to_first(&mut self);
    /// Moves to the last key of the range.
    fn seek_to_last(&mut self);
    /// Moves to the next key. The cursor must be at an item.
    fn next(&mut self);
    /// Moves to the previous key. The cursor must be at an item.
    fn prev(&mut self);
    /// Returns the key and value at the cursor, or `None` beyond either end.
    fn item(&self) -> Option<(&[u8], &[u8])>;
    /// Returns the error that ended the cursor early, if any. Call this whenever `item` returns
    /// `None`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] or [`StoreError::Io`].
    fn status(&self) -> Result<(), StoreError>;
}
