//! Reads rows, versions and scans of one table from one state of a shard.

mod all_versions;
mod iter;
mod segments;
mod versions;

use std::ops::ControlFlow;

use breccia_types::kv::{Direction, Row, Version};
use breccia_types::limits::PAGE_BYTES_MAX;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Retention, TableId, TableView, Timestamp};
use bytes::Bytes;

use crate::collection::bitmap;
use crate::engine::{Bounds, Reader};
use crate::error::StoreError;
use crate::{key, row};

pub use all_versions::VersionRef;
pub use iter::RowIter;
pub use segments::{Patch, Piece, Segment, SegmentScan};
pub(crate) use versions::{VersionFilter, VersionVisibility};

/// The number of rows in the first batch of a multi-get, when their size is still unknown.
const READ_TOGETHER_FIRST: usize = 4;
/// The factor by which the next batch may grow if the earlier rows were small.
const READ_TOGETHER_GROWTH: usize = 8;
/// The maximum number of rows in a batch, since small rows may be followed by large ones. RocksDB
/// works in batches of this size anyway.
const READ_TOGETHER_MAX: usize = 32;

/// Reads one table in one state of a shard, as of one time on the node's clock.
///
/// That time determines which rows have expired and which versions retention hides, so that results
/// never depend on the progress of compaction.
pub struct TableReader<'a> {
    reader: &'a dyn Reader,
    table: TableId,
    kind: RowKind,
    retention: Retention,
    now: Timestamp,
}

/// The keys that a scan visits, and their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanRange {
    /// Restricts the scan to keys with this prefix.
    pub prefix: Bytes,
    /// The inclusive lower bound.
    pub from: Option<Bytes>,
    /// The exclusive upper bound.
    pub to: Option<Bytes>,
    /// Restricts the scan to keys after this one in the scan's direction.
    pub after: Option<Bytes>,
    /// The order of the keys.
    pub direction: Direction,
    /// The time as of which a versioned table is read.
    pub as_of: Option<Timestamp>,
}

/// A borrowed row, as [`TableReader::visit`] passes it to its callback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowRef<'r> {
    /// The row's key.
    pub key: &'r [u8],
    /// The row's value. In a monoid table, this is the encoded state.
    pub value: &'r [u8],
    /// The timestamp of the row's version, if the table is versioned.
    pub version: Option<Timestamp>,
}

impl<'a> TableReader<'a> {
    /// Creates a reader for `table` in the state of `reader`, at the time `now`.
    #[must_use]
    pub fn new(reader: &'a dyn Reader, table: TableView, now: Timestamp) -> Self {
        let TableView { id, kind, retention, .. } = table;
        Self { reader, table: id, kind, retention, now }
    }

    /// Returns the state of the shard, and the time at which it is read.
    #[must_use]
    pub fn state(&self) -> (&'a dyn Reader, Timestamp) {
        (self.reader, self.now)
    }

    /// Returns the table that is read.
    #[must_use]
    pub const fn to_ref(&self) -> TableRef {
        TableRef::new(self.table, self.kind)
    }

    /// Returns the approximate number of rows and old versions in a range, or 0 if it is not known.
    #[must_use]
    pub fn estimated_rows(&self, range: &ScanRange) -> u64 {
        self.reader.rows_estimate(&self.scan_bounds(range))
    }

    /// Returns the row with this key. In a versioned table, returns its newest version.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        match self.kind {
            RowKind::Plain | RowKind::Monoid => {
                let raw = key::row(self.table, key);
                self.decode(Bytes::copy_from_slice(key), &raw, self.reader.get(&raw)?)
            }
            RowKind::Versioned => self.get_as_of(key, Timestamp::MAX),
        }
    }

    /// Returns the rows for a prefix of `keys`, in order, with `None` for each missing row. Stops
    /// early once the rows reach `bytes_max` bytes, but not before the first row. If the reader is
    /// a snapshot, all rows are read as of the same moment.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn multi_get(
        &self,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<Row>>, StoreError> {
        let mut rows = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        // The size of the earlier rows determines how many are read at once.
        let mut together = READ_TOGETHER_FIRST;
        while bytes < bytes_max
            && let Some(rest) = keys.get(rows.len()..)
            && !rest.is_empty()
        {
            let some = rest.get(..together).unwrap_or(rest);
            for row in self.get_together(some)? {
                bytes += row.as_ref().map_or(0, |row| row.key.len() + row.value.len());
                rows.push(row);
            }
            let on_average = bytes.div_ceil(rows.len()).max(1);
            let expected = bytes_max.saturating_sub(bytes) / on_average;
            together = expected.clamp(1, together * READ_TOGETHER_GROWTH).min(READ_TOGETHER_MAX);
        }
        Ok(rows)
    }

    fn get_together(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>, StoreError> {
        if self.kind == RowKind::Versioned {
            return keys.iter().map(|key| self.get(key)).collect();
        }
        let raw: Vec<_> = keys.iter().map(|key| key::row(self.table, key)).collect();
        let stored = self.reader.multi_get(&raw)?;
        let rows = keys.iter().zip(raw).zip(stored);
        rows.map(|((key, raw), stored)| self.decode(key.clone(), &raw, stored)).collect()
    }

    fn decode(
        &self,
        key: Bytes,
        raw: &[u8],
        stored: Option<Bytes>,
    ) -> Result<Option<Row>, StoreError> {
        let Some(stored) = stored else { return Ok(None) };
        decode_row(key, bitmap::assemble(self.reader, raw, stored, self.now)?, self.now)
    }

    /// Returns the newest version of a row that is not later than `as_of`.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get_as_of(&self, key: &[u8], as_of: Timestamp) -> Result<Option<Row>, StoreError> {
        let bounds = key::bounds_of_versions(self.table, key);
        let mut cursor = self.reader.cursor(bounds.clone());
        let mut versions = VersionFilter::new(self.retention, self.now);
        if self.retention.keeps_all() {
            cursor.seek(&key::version(self.table, key, as_of));
        } else {
            cursor.seek(&bounds.lower);
        }
        while let Some((raw, stored)) = cursor.item() {
            match versions.next(raw, stored)? {
                VersionVisibility::Hidden => return Ok(None),
                VersionVisibility::Shown(instant) if instant <= as_of => {
                    let key = Bytes::copy_from_slice(key);
                    let stored = Some(Bytes::copy_from_slice(stored));
                    return Ok(decode_row(key, stored, self.now)?
                        .map(|row| Row { version: Some(instant), ..row }));
                }
                VersionVisibility::Shown(_) | VersionVisibility::Malformed => cursor.next(),
            }
        }
        cursor.status()?;
        Ok(None)
    }

    /// Returns the versions of a row with `from <= timestamp <= to`, newest first. Stops at `limit`
    /// versions, or once they reach [`PAGE_BYTES_MAX`].
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn history(
        &self,
        key: &[u8],
        from: Timestamp,
        to: Timestamp,
        limit: usize,
    ) -> Result<Vec<Version>, StoreError> {
        let bounds = key::bounds_of_versions(self.table, key);
        let mut cursor = self.reader.cursor(bounds.clone());
        let mut versions = VersionFilter::new(self.retention, self.now);
        if self.retention.keeps_all() {
            cursor.seek(&key::version(self.table, key, to));
        } else {
            cursor.seek(&bounds.lower);
        }
        let mut found = Vec::new();
        let mut bytes = 0;
        while let Some((raw, stored)) = cursor.item() {
            if found.len() >= limit || bytes >= PAGE_BYTES_MAX {
                return Ok(found);
            }
            match versions.next(raw, stored)? {
                VersionVisibility::Hidden => return Ok(found),
                VersionVisibility::Shown(instant) if instant < from => return Ok(found),
                VersionVisibility::Shown(instant) if instant <= to => {
                    let head = row::decode_head(stored)?;
                    let value = stored.get(head.bytes..).unwrap_or_default();
                    bytes += value.len();
                    let value = (!head.deleted).then(|| Bytes::copy_from_slice(value));
                    found.push(Version { version: instant, value });
                }
                VersionVisibility::Shown(_) | VersionVisibility::Malformed => {}
            }
            cursor.next();
        }
        cursor.status()?;
        Ok(found)
    }

    /// Returns a lazy iterator over the rows of a range, in key order.
    #[must_use]
    pub fn rows(&self, range: &ScanRange) -> RowIter<'a> {
        let mut rows = self.rows_within(self.scan_bounds(range), range.direction, range.as_of);
        match range.direction {
            Direction::Forward => rows.cursor.seek_to_first(),
            Direction::Reverse => rows.cursor.seek_to_last(),
        }
        rows
    }

    /// Creates an iterator whose cursor has no position yet.
    fn rows_within(
        &self,
        bounds: Bounds,
        direction: Direction,
        as_of: Option<Timestamp>,
    ) -> RowIter<'a> {
        let cursor = match self.kind {
            RowKind::Plain | RowKind::Monoid => self.reader.scan_cursor(bounds, self.now),
            RowKind::Versioned => self.reader.cursor(bounds),
        };
        RowIter {
            reader: self.reader,
            cursor,
            table: self.table,
            kind: self.kind,
            retention: self.retention,
            now: self.now,
            direction,
            as_of: as_of.unwrap_or(Timestamp::MAX),
        }
    }

    /// Calls `on_row` for each row of a range, always in ascending key order, until it breaks with
    /// a value. Rows of plain and monoid tables are not copied.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn visit<B>(
        &self,
        range: &ScanRange,
        mut on_row: impl FnMut(RowRef<'_>) -> ControlFlow<B>,
    ) -> Result<Option<B>, StoreError> {
        let mut rows = self.rows_within(self.scan_bounds(range), Direction::Forward, range.as_of);
        rows.cursor.seek_to_first();
        rows.visit_before(None, |row, _| on_row(row))
    }

    /// Counts the table's rows in this shard by visiting each of them.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn count(&self) -> Result<u64, StoreError> {
        let mut count = 0;
        for row in self.rows(&ScanRange::default()) {
            row?;
            count += 1;
        }
        Ok(count)
    }

    fn scan_bounds(&self, range: &ScanRange) -> Bounds {
        let mut bounds = key::bounds_of_prefix(self.table, self.kind, &range.prefix);
        let position = |key: &Bytes| key::position(self.table, self.kind, key);
        let after = |key: &Bytes| key::after(self.table, self.kind, key);
        let mut lower = range.from.as_ref().map(position);
        let mut upper = range.to.as_ref().map(position);
        if let Some(last) = &range.after {
            match range.direction {
                Direction::Forward => lower = lower.max(Some(after(last))),
                Direction::Reverse => {
                    let end = position(last);
                    upper = Some(upper.map_or(end.clone(), |upper| upper.min(end)));
                }
            }
        }
        if let Some(lower) = lower {
            bounds.lower = bounds.lower.max(lower);
        }
        if let Some(upper) = upper {
            bounds.upper = bounds.upper.min(upper);
        }
        bounds.lower = bounds.lower.min(bounds.upper.clone());
        bounds
    }
}

fn decode_row(
    key: Bytes,
    stored: Option<Bytes>,
    now: Timestamp,
) -> Result<Option<Row>, StoreError> {
    stored.map_or(Ok(None), |stored| row::decode_row(key, stored, now))
}
