//! Reads of one table in one state of one shard: rows, versions, scans.

mod all_versions;
mod iter;
mod segments;
mod versions;

use std::ops::ControlFlow;

use breccia_types::kv::{Direction, Row, Version};
use breccia_types::limits::PAGE_BYTES_MAX;
use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, TableView, Timestamp};
use bytes::Bytes;

use crate::engine::{Bounds, Reader};
use crate::error::StoreError;
use crate::key;
use crate::row::{self, StoredRow};

pub use all_versions::VersionRef;
pub use iter::RowIter;
pub use segments::{Patch, Piece, Segment, SegmentScan};
pub(crate) use versions::{Step, Versions};

/// How many rows of unknown size are read at once.
const READ_TOGETHER_FIRST: usize = 4;
/// How many times as many are read at once when those before were small.
const READ_TOGETHER_GROWTH: usize = 8;
/// The most rows that are read at once, since small rows may be followed by large ones. RocksDB
/// works in batches of this size anyway.
const READ_TOGETHER_MAX: usize = 32;

/// Reads one table in one state of a shard, as of one instant of the node's clock.
///
/// The instant decides what has expired and which versions retention hides, so that what
/// is read never depends on how far compaction has come.
pub struct TableReader<'a> {
    reader: &'a dyn Reader,
    table: TableId,
    kind: RowKind,
    retention: Retention,
    now: Timestamp,
}

/// The keys that a scan visits, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanRange {
    /// Only keys that start so.
    pub prefix: Bytes,
    /// The smallest key, included.
    pub from: Option<Bytes>,
    /// The end, excluded.
    pub to: Option<Bytes>,
    /// Only keys beyond this one in the scan's direction.
    pub after: Option<Bytes>,
    /// The order.
    pub direction: Direction,
    /// The rows as they were at this instant; versioned tables only.
    pub as_of: Option<Timestamp>,
}

/// A row as [`TableReader::visit`] shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowRef<'r> {
    /// Its key.
    pub key: &'r [u8],
    /// Its value; in a monoid table the encoded state.
    pub value: &'r [u8],
    /// The instant of its version; versioned tables only.
    pub version: Option<Timestamp>,
}

impl<'a> TableReader<'a> {
    /// A reader of `table` in `reader`'s state at the instant `now`.
    #[must_use]
    pub fn new(reader: &'a dyn Reader, table: TableView, now: Timestamp) -> Self {
        let TableView { id, kind, retention } = table;
        Self { reader, table: id, kind, retention, now }
    }

    /// The state of the shard, and the instant at which it is seen.
    #[must_use]
    pub fn state(&self) -> (&'a dyn Reader, Timestamp) {
        (self.reader, self.now)
    }

    /// The row with this key, in a versioned table its newest version.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        match self.kind {
            RowKind::Plain | RowKind::Monoid => {
                let stored = self.reader.get(&key::row(self.table, key))?;
                decode_row(Bytes::copy_from_slice(key), stored, self.now)
            }
            RowKind::Versioned => self.get_as_of(key, Timestamp::MAX),
        }
    }

    /// The rows with the first of these keys, in their order; `None` where there is no row.
    /// Ends early when they have `bytes_max` bytes, but not before the first. Of a snapshot
    /// all are seen at one moment.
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
        // Those before tell how many may be read at once.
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
        let rows = keys.iter().zip(stored);
        rows.map(|(key, stored)| decode_row(key.clone(), stored, self.now)).collect()
    }

    /// The row as it was at an instant: its newest version that is not later.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get_as_of(&self, key: &[u8], as_of: Timestamp) -> Result<Option<Row>, StoreError> {
        let bounds = key::bounds_of_versions(self.table, key);
        let mut cursor = self.reader.cursor(bounds.clone());
        let mut versions = Versions::new(self.retention, self.now);
        if self.retention.keeps_all() {
            cursor.seek(&key::version(self.table, key, as_of));
        } else {
            cursor.seek(&bounds.lower);
        }
        while let Some((raw, stored)) = cursor.item() {
            match versions.next(raw, stored)? {
                Step::Hidden => return Ok(None),
                Step::Shown(instant) if instant <= as_of => {
                    let key = Bytes::copy_from_slice(key);
                    let stored = Some(Bytes::copy_from_slice(stored));
                    return Ok(decode_row(key, stored, self.now)?
                        .map(|row| Row { version: Some(instant), ..row }));
                }
                Step::Shown(_) | Step::Malformed => cursor.next(),
            }
        }
        cursor.status()?;
        Ok(None)
    }

    /// The versions of a row with `from <= instant <= to`, newest first: at most `limit`, and
    /// none after those that reach [`PAGE_BYTES_MAX`].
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
        let mut versions = Versions::new(self.retention, self.now);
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
                Step::Hidden => return Ok(found),
                Step::Shown(instant) if instant < from => return Ok(found),
                Step::Shown(instant) if instant <= to => {
                    let head = row::decode_head(stored)?;
                    let value = stored.get(head.bytes..).unwrap_or_default();
                    bytes += value.len();
                    let value = (!head.deleted).then(|| Bytes::copy_from_slice(value));
                    found.push(Version { version: instant, value });
                }
                Step::Shown(_) | Step::Malformed => {}
            }
            cursor.next();
        }
        cursor.status()?;
        Ok(found)
    }

    /// The rows of a range in key order, found one by one as they are asked for.
    #[must_use]
    pub fn rows(&self, range: &ScanRange) -> RowIter<'a> {
        let mut rows = self.rows_within(self.scan_bounds(range), range.direction, range.as_of);
        match range.direction {
            Direction::Forward => rows.cursor.seek_to_first(),
            Direction::Reverse => rows.cursor.seek_to_last(),
        }
        rows
    }

    /// Its cursor stands nowhere yet.
    fn rows_within(
        &self,
        bounds: Bounds,
        direction: Direction,
        as_of: Option<Timestamp>,
    ) -> RowIter<'a> {
        RowIter {
            cursor: self.reader.cursor(bounds),
            table: self.table,
            kind: self.kind,
            retention: self.retention,
            now: self.now,
            direction,
            as_of: as_of.unwrap_or(Timestamp::MAX),
        }
    }

    /// Shows the rows of a range one after the other, in key order, without copying those of
    /// plain and monoid tables, until `on_row` breaks off with something. Always forward.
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

    /// How many rows the table has in this shard. Visits each.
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
    let Some(stored) = stored else {
        return Ok(None);
    };
    Ok(row::decode(stored, now)?.map(|StoredRow { value, expires_at }| Row {
        key,
        value,
        expires_at,
        version: None,
    }))
}
