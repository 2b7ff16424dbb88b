//! The requests and responses of the key-value service, which all front ends share.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::condition::Condition;
use crate::error::RequestError;
use crate::id::TableId;
use crate::limits::{PAGE_ROWS_DEFAULT, PAGE_ROWS_MAX};
use crate::table::{Table, TableRef};
use crate::time::Timestamp;

/// The expiry of a written row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expiry {
    /// The row never expires.
    #[default]
    Never,
    /// The row expires this long after the timestamp of the write's log entry.
    After(Duration),
    /// The row expires at this time.
    At(Timestamp),
}

/// A write command. A command accesses rows of only one slot, and is applied atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvWrite {
    /// Writes a row, or a version of it.
    Put {
        /// The table.
        table: TableRef,
        /// The row's key.
        key: Bytes,
        /// The row's value. In a monoid table, this is an encoded state that replaces the current
        /// one.
        value: Bytes,
        /// When the row expires.
        expiry: Expiry,
        /// The version's timestamp in a versioned table, or `None` to use the entry's timestamp. A
        /// second write with the same timestamp replaces the first.
        version: Option<Timestamp>,
    },
    /// Deletes a row. In a versioned table, this writes a deletion marker as a new version, and
    /// earlier versions remain readable.
    Delete {
        /// The table.
        table: TableRef,
        /// The row's key.
        key: Bytes,
        /// When the deletion marker expires.
        expiry: Expiry,
        /// The timestamp of the deletion marker, or `None` to use the entry's timestamp.
        version: Option<Timestamp>,
    },
    /// Deletes every row of the shard with `from <= key < to`. Versioned tables do not support this
    /// command. It is not limited to one slot: the node sends it to every shard.
    DeleteRange {
        /// The table.
        table: TableRef,
        /// The inclusive lower bound.
        from: Bytes,
        /// The exclusive upper bound, or `None` for no bound.
        to: Option<Bytes>,
    },
    /// Writes `new` if the row's current value is `expected`.
    CompareAndSet {
        /// The table.
        table: TableRef,
        /// The row's key.
        key: Bytes,
        /// The expected value, or `None` if the row must not exist.
        expected: Option<Bytes>,
        /// The new value, or `None` to delete the row.
        new: Option<Bytes>,
        /// When the new row expires.
        expiry: Expiry,
    },
    /// Merges an encoded operand into a row of a monoid table.
    Merge {
        /// The table.
        table: TableRef,
        /// The row's key.
        key: Bytes,
        /// The encoded and validated operand.
        operand: Bytes,
        /// When the row expires.
        expiry: Expiry,
    },
    /// Applies several commands atomically. If a compare-and-set among them fails, the whole batch
    /// fails. Batches cannot be nested.
    Batch(Vec<KvWrite>),
    /// Deletes all rows of a dropped table from the shard, which then rejects commands for the
    /// table.
    DropTable {
        /// The table.
        table: TableRef,
    },
    /// Applies a write if its row satisfies a condition, and otherwise replies with
    /// [`KvReply::GuardFailed`]. This command cannot be part of a batch.
    Conditional {
        /// The condition.
        condition: Condition,
        /// A put, a deletion, a compare-and-set or a merge.
        write: Box<KvWrite>,
    },
}

impl KvWrite {
    /// Returns the table that the command writes to, or `None` for a batch, in which each command
    /// has its own table.
    #[must_use]
    pub const fn table(&self) -> Option<TableRef> {
        match self {
            Self::Put { table, .. }
            | Self::Delete { table, .. }
            | Self::DeleteRange { table, .. }
            | Self::CompareAndSet { table, .. }
            | Self::Merge { table, .. }
            | Self::DropTable { table } => Some(*table),
            Self::Conditional { write, .. } => write.table(),
            Self::Batch(_) => None,
        }
    }

    /// Returns the key of a command that writes exactly one row.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key, .. }
            | Self::CompareAndSet { key, .. }
            | Self::Merge { key, .. } => Some(key),
            Self::Conditional { write, .. } => write.key(),
            Self::DeleteRange { .. } | Self::Batch(_) | Self::DropTable { .. } => None,
        }
    }

    /// Wraps the command in a [`KvWrite::Conditional`]. Set its version and expiry first.
    #[must_use]
    pub fn only_if(self, condition: Condition) -> Self {
        Self::Conditional { condition, write: Box::new(self) }
    }

    /// Sets the version of a put or delete. Other commands are returned unchanged.
    #[must_use]
    pub fn at_version(mut self, at: Timestamp) -> Self {
        if let Self::Put { version, .. } | Self::Delete { version, .. } = &mut self {
            *version = Some(at);
        }
        self
    }

    /// Sets the expiry of a command that writes a row. Other commands are returned unchanged.
    #[must_use]
    pub fn expiring(mut self, when: Expiry) -> Self {
        if let Self::Put { expiry, .. }
        | Self::CompareAndSet { expiry, .. }
        | Self::Merge { expiry, .. } = &mut self
        {
            *expiry = when;
        }
        self
    }

    /// Returns the total size of the command's keys and values, for limits and flow control.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key, .. } => key.len(),
            Self::DeleteRange { from, to, .. } => from.len() + to.as_ref().map_or(0, Bytes::len),
            Self::CompareAndSet { key, expected, new, .. } => {
                key.len()
                    + expected.as_ref().map_or(0, Bytes::len)
                    + new.as_ref().map_or(0, Bytes::len)
            }
            Self::Merge { key, operand, .. } => key.len() + operand.len(),
            Self::Batch(commands) => commands.iter().map(Self::bytes).sum(),
            Self::Conditional { write, .. } => write.bytes(),
            Self::DropTable { .. } => 0,
        }
    }
}

/// Constructors for commands that use the table's default time to live.
impl Table {
    /// Returns the expiry of rows whose writes do not specify one.
    #[must_use]
    pub fn default_expiry(&self) -> Expiry {
        self.options.ttl.map_or(Expiry::Never, Expiry::After)
    }

    /// Creates a [`KvWrite::Put`] that uses the entry's timestamp as its version.
    #[must_use]
    pub fn put(&self, key: Bytes, value: Bytes) -> KvWrite {
        KvWrite::Put {
            table: self.to_ref(),
            key,
            value,
            expiry: self.default_expiry(),
            version: None,
        }
    }

    /// Creates a [`KvWrite::Delete`] that uses the entry's timestamp as its version.
    #[must_use]
    pub fn delete(&self, key: Bytes) -> KvWrite {
        KvWrite::Delete { table: self.to_ref(), key, expiry: self.default_expiry(), version: None }
    }

    /// Creates a [`KvWrite::CompareAndSet`].
    #[must_use]
    pub fn compare_and_set(
        &self,
        key: Bytes,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> KvWrite {
        let expiry = self.default_expiry();
        KvWrite::CompareAndSet { table: self.to_ref(), key, expected, new, expiry }
    }

    /// Creates a [`KvWrite::Merge`] for an encoded operand.
    #[must_use]
    pub fn merge(&self, key: Bytes, operand: Bytes) -> KvWrite {
        KvWrite::Merge { table: self.to_ref(), key, operand, expiry: self.default_expiry() }
    }
}

/// The reply to a write command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvReply {
    /// The command was applied.
    Done {
        /// The timestamp of the written version, or of the entry if the table is not versioned.
        version: Timestamp,
    },
    /// The row was deleted, or did not exist.
    Deleted {
        /// Whether the row existed.
        existed: bool,
    },
    /// The outcome of a compare-and-set.
    Swapped {
        /// Whether the row had the expected value and was therefore written.
        swapped: bool,
        /// The row's actual value, if it was not the expected one.
        actual: Option<Bytes>,
    },
    /// The replies to the commands of a batch, in order.
    Batch(Vec<KvReply>),
    /// A condition or a compare-and-set in a batch failed, so nothing was written.
    GuardFailed {
        /// The zero-based position of the failed command in the batch.
        index: u32,
    },
    /// The table has been dropped.
    TableDropped,
}

/// A row returned by a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The value. In a monoid table, this is the encoded state.
    pub value: Bytes,
    /// When the row expires, or `None` if it never does.
    pub expires_at: Option<Timestamp>,
    /// The timestamp of this version, if the table is versioned. In a Redis database, only a
    /// collection has a version: the time of its last change. Its value is then a JSON object.
    pub version: Option<Timestamp>,
}

/// A version of a row, as returned by a history read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The version's timestamp.
    pub version: Timestamp,
    /// The value, or `None` if this version is a deletion.
    pub value: Option<Bytes>,
}

/// A version of a row, as returned by a scan of versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowVersion {
    /// The row's key.
    pub key: Bytes,
    /// The version's timestamp.
    pub version: Timestamp,
    /// The value, or `None` if this version is a deletion.
    pub value: Option<Bytes>,
}

/// The order in which a scan returns keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Direction {
    /// Smallest key first.
    #[default]
    Forward,
    /// Largest key first.
    Reverse,
}

/// The parameters of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scan {
    /// Restricts the scan to keys with this prefix.
    pub prefix: Bytes,
    /// The inclusive lower bound, or `None` for no bound.
    pub from: Option<Bytes>,
    /// The exclusive upper bound, or `None` for no bound.
    pub to: Option<Bytes>,
    /// The order of the keys.
    pub direction: Direction,
    /// The time as of which a versioned table is read, or `None` for the latest versions.
    pub as_of: Option<Timestamp>,
    /// The maximum number of rows, capped at `PAGE_ROWS_MAX`. Zero means `PAGE_ROWS_DEFAULT`.
    pub limit: usize,
    /// The cursor from the previous page.
    pub cursor: Option<Cursor>,
    /// The table that the previous page came from, if known. A scan cannot continue in a different
    /// table.
    pub goes_on_in: Option<TableId>,
}

/// Returns the row limit of a page for a requested `limit`, where 0 selects the default.
#[must_use]
pub fn page_rows(limit: usize) -> usize {
    if limit == 0 { PAGE_ROWS_DEFAULT } else { limit.min(PAGE_ROWS_MAX) }
}

/// A page of rows in key order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<R = Row> {
    /// The rows.
    pub rows: Vec<R>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub cursor: Option<Cursor>,
}

impl<R> Default for Page<R> {
    fn default() -> Self {
        Self { rows: Vec::new(), cursor: None }
    }
}

/// An item returned by a scan. Each item has a unique position in the scan's order.
pub trait Scanned {
    /// Returns the cursor that continues a scan after this item.
    fn place(&self) -> Cursor;

    /// Returns the total size of the item's key and value.
    fn bytes(&self) -> usize;
}

impl Scanned for Row {
    fn place(&self) -> Cursor {
        Cursor::behind(self.key.clone())
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

impl Scanned for RowVersion {
    fn place(&self) -> Cursor {
        Cursor { after: self.key.clone(), version: Some(self.version) }
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The position at which a scan continues: after this key, in the scan's direction.
///
/// The server keeps no state for a cursor, so a scan can be resumed after a restart, on another
/// node, or days later. Rows written in the meantime are returned if they come after the cursor.
/// Cursors sort in the order of a forward scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The last key returned.
    pub after: Bytes,
    /// In a scan of versions, the last version returned for this key, which older versions may
    /// follow. `None` positions the cursor after all versions of the key.
    pub version: Option<Timestamp>,
}

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        // The newest version sorts first, and `None` (after all versions) sorts last.
        self.after.cmp(&other.after).then_with(|| other.version.cmp(&self.version))
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

const CURSOR_FORMAT: u8 = 3;
const VERSION_CURSOR_FORMAT: u8 = 4;
const PART_CURSOR_FORMAT: u8 = 5;

/// The slots of the shards that an unordered scan is currently reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanPart {
    /// The first slot of the first shard.
    pub first: u16,
    /// The last slot of the last shard.
    pub last: u16,
}

impl ScanPart {
    /// All slots. A scan with this single part returns its rows in key order.
    pub const ALL: Self = Self { first: 0, last: crate::id::SLOT_COUNT - 1 };

    /// Encodes a cursor within this part: the format and the slots, unless the part is
    /// [`ScanPart::ALL`], followed by [`Cursor::encode`].
    #[must_use]
    pub fn encode(self, table: TableId, cursor: &Cursor) -> Vec<u8> {
        if self == Self::ALL {
            return cursor.encode(table);
        }
        let (first, last) = (self.first.to_be_bytes(), self.last.to_be_bytes());
        [&[PART_CURSOR_FORMAT][..], &first, &last, &cursor.encode(table)].concat()
    }

    /// Returns the part of an encoded cursor, and the bytes for [`Cursor::decode`].
    #[must_use]
    pub const fn of_cursor(bytes: &[u8]) -> (Self, &[u8]) {
        match bytes {
            [PART_CURSOR_FORMAT, a, b, c, d, rest @ ..] if !rest.is_empty() => {
                let (first, last) = (u16::from_be_bytes([*a, *b]), u16::from_be_bytes([*c, *d]));
                (Self { first, last }, rest)
            }
            _ => (Self::ALL, bytes),
        }
    }
}

impl Cursor {
    /// Creates a cursor that continues a scan after this key.
    #[must_use]
    pub const fn behind(key: Bytes) -> Self {
        Self { after: key, version: None }
    }

    /// Encodes the cursor as bytes that are opaque to clients: the format, the table, the version
    /// if there is one, and the key.
    #[must_use]
    pub fn encode(&self, table: TableId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.after.len() + 1 + size_of::<(u32, i64)>());
        let format = if self.version.is_some() { VERSION_CURSOR_FORMAT } else { CURSOR_FORMAT };
        bytes.push(format);
        bytes.extend_from_slice(&table.get().to_be_bytes());
        if let Some(version) = self.version {
            bytes.extend_from_slice(&version.as_micros().to_be_bytes());
        }
        bytes.extend_from_slice(&self.after);
        bytes
    }

    /// Reads what [`Cursor::encode`] wrote.
    ///
    /// # Errors
    /// [`RequestError::InvalidCursor`].
    pub fn decode(bytes: &[u8]) -> Result<(TableId, Self), RequestError> {
        let (format, rest) = bytes.split_first().ok_or(RequestError::InvalidCursor)?;
        let (table, rest) = rest.split_first_chunk().ok_or(RequestError::InvalidCursor)?;
        let (version, key) = match *format {
            CURSOR_FORMAT => (None, rest),
            VERSION_CURSOR_FORMAT => {
                let (micros, key) = rest.split_first_chunk().ok_or(RequestError::InvalidCursor)?;
                (Some(Timestamp::from_micros(i64::from_be_bytes(*micros))), key)
            }
            _ => return Err(RequestError::InvalidCursor),
        };
        let table = TableId::new(u32::from_be_bytes(*table));
        Ok((table, Self { after: Bytes::copy_from_slice(key), version }))
    }
}

/// The parameters of a history read, which returns the versions of one row, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The row's key.
    pub key: Bytes,
    /// The oldest timestamp to return, inclusive.
    pub from: Timestamp,
    /// The newest timestamp to return, inclusive. To read the next page, set this to one
    /// microsecond before the last version returned.
    pub to: Timestamp,
    /// The maximum number of versions, capped at `PAGE_ROWS_MAX`. Zero means `PAGE_ROWS_DEFAULT`.
    pub limit: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back_and_sort_as_scans_go() {
        let at = |key: &'static [u8], micros: i64| Cursor {
            after: Bytes::from_static(key),
            version: Some(Timestamp::from_micros(micros)),
        };
        let behind = |key: &'static [u8]| Cursor::behind(Bytes::from_static(key));
        let places = [
            at(b"", 7),
            behind(b""),
            at(b"a", i64::MAX),
            at(b"a", -1),
            at(b"a", i64::MIN),
            behind(b"a"),
            at(b"a\0", 9),
        ];
        let table = TableId::new(7);
        assert!(places.is_sorted());
        for place in places {
            assert_eq!(Cursor::decode(&place.encode(table)), Ok((table, place)));
        }
        for bytes in [&b""[..], b"\x03\0\0\0", b"\x04\0\0\0\x01short", b"\x01key"] {
            assert_eq!(Cursor::decode(bytes), Err(RequestError::InvalidCursor));
        }
    }
}
