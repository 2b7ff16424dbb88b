//! The rows, pages and other results that requests return.

use breccia_api::v1;
use breccia_types::Timestamp;
use bytes::Bytes;

/// A row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key, at most 65,535 bytes.
    pub key: Bytes,
    /// The value, at most 64 MiB. For a monoid table, this is the encoded state.
    pub value: Bytes,
    /// The timestamp of this version, in a versioned table. In a Redis database, only a collection
    /// has a version, and its value is a JSON object.
    pub version: Option<Timestamp>,
    /// The time at which the row expires, if it has an expiry.
    pub expires_at: Option<Timestamp>,
    /// The state in readable form, as JSON text. Monoid tables only.
    pub presented: Option<String>,
}

impl From<v1::Row> for Row {
    fn from(row: v1::Row) -> Self {
        Self {
            key: row.key,
            value: row.value,
            version: instant(row.version_micros),
            expires_at: instant(row.expires_at_micros),
            presented: row.presented,
        }
    }
}

fn instant(micros: Option<i64>) -> Option<Timestamp> {
    micros.map(Timestamp::from_micros)
}

/// One page of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<R = Row> {
    /// The rows, in scan order. A page has at least one row.
    pub rows: Vec<R>,
    /// The position at which a later scan can resume, or `None` at the end of the range.
    pub cursor: Option<Cursor>,
}

impl<R> Page<R> {
    pub(crate) fn new(rows: impl IntoIterator<Item: Into<R>>, cursor: Bytes) -> Self {
        let cursor = (!cursor.is_empty()).then_some(Cursor(cursor));
        Self { rows: rows.into_iter().map(Into::into).collect(), cursor }
    }
}

/// A version of a row, with the row's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowVersion {
    /// The row's key.
    pub key: Bytes,
    /// The time of the write, or the timestamp that the writer specified.
    pub version: Timestamp,
    /// The value, or `None` if the row was deleted at this version.
    pub value: Option<Bytes>,
}

impl From<v1::RowVersion> for RowVersion {
    fn from(row: v1::RowVersion) -> Self {
        let version = Timestamp::from_micros(row.version_micros);
        Self { key: row.key, version, value: row.value }
    }
}

/// The position at which a scan stopped, from which another scan can resume. A cursor holds no
/// state on any node and never expires.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Cursor(pub(crate) Bytes);

impl Cursor {
    /// Restores a cursor from the result of [`Cursor::as_bytes`]. A scan rejects invalid bytes with
    /// [`Code::InvalidCursor`](crate::Code::InvalidCursor).
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Returns the cursor as bytes that can be stored.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A version of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The time of the write, or the timestamp that the writer specified.
    pub version: Timestamp,
    /// The value, or `None` if the row was deleted at this version.
    pub value: Option<Bytes>,
}

/// Versions of one row, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPage {
    /// The versions, newest first.
    pub versions: Vec<Version>,
    /// The value to pass to [`to`](crate::Request::to) for the next page, or `None` on the last
    /// page.
    pub next_to: Option<Timestamp>,
}

impl From<v1::HistoryResponse> for VersionPage {
    fn from(response: v1::HistoryResponse) -> Self {
        let version = |version: v1::Version| Version {
            version: Timestamp::from_micros(version.version_micros),
            value: version.value,
        };
        Self {
            versions: response.versions.into_iter().map(version).collect(),
            next_to: instant(response.next_to_micros),
        }
    }
}

/// The outcome of a compare-and-set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Swap {
    /// The row had the expected value, and the new value was written.
    Done,
    /// The row did not have the expected value, and nothing was written.
    Refused {
        /// The current value, or `None` if the row does not exist.
        actual: Option<Bytes>,
    },
}

impl Swap {
    /// Whether the new value was written.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }
}

impl From<v1::CompareAndSetResponse> for Swap {
    fn from(response: v1::CompareAndSetResponse) -> Self {
        match response.swapped {
            true => Self::Done,
            false => Self::Refused { actual: response.actual },
        }
    }
}
