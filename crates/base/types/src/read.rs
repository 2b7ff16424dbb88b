//! Reads of one table in one shard, as they are sent to the node that holds the shard.

use bytes::Bytes;

use crate::id::Slot;
use crate::kv::{History, Page, Row, RowVersion, Scan, Version};
use crate::table::{Partition, TableView};
use crate::time::Timestamp;

/// A read of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvRead {
    /// The table to read.
    pub table: TableView,
    /// The operation to perform.
    pub operation: ReadOperation,
    /// Whether the rows of a typed table are returned as they are stored, instead of as JSON.
    #[doc(hidden)]
    pub is_stored: bool,
}

impl KvRead {
    /// Creates a read that returns rows as clients see them.
    #[must_use]
    pub const fn new(table: TableView, operation: ReadOperation) -> Self {
        Self { table, operation, is_stored: false }
    }
}

/// The operation that a read performs on a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOperation {
    /// Reads one row. The reply is [`KvReadReply::Row`].
    Get {
        /// The row's key.
        key: Bytes,
        /// The time as of which a versioned table is read, or `None` for the newest version.
        as_of: Option<Timestamp>,
    },
    /// Reads several rows. The reply is [`KvReadReply::Rows`], in the order of the keys.
    MultiGet {
        /// The keys of the rows.
        keys: Vec<Bytes>,
    },
    /// Reads the versions of one row. The reply is [`KvReadReply::Versions`].
    History(History),
    /// Reads the next rows in key order. The reply is [`KvReadReply::Page`].
    Scan {
        /// The rows to read.
        scan: Scan,
        /// The size of keys and values at which the page ends, capped at `PAGE_BYTES_MAX`. The page
        /// has at least one row if any row matches.
        bytes_max: u32,
    },
    /// Reads the next versions of a versioned table, in key order and newest first within a key.
    /// The reply is [`KvReadReply::VersionPage`].
    ScanVersions {
        /// The rows whose versions are read. The direction is always forward.
        scan: Scan,
        /// The size of keys and values at which the page ends, as in [`ReadOperation::Scan`].
        bytes_max: u32,
    },
    /// Counts the rows. The reply is [`KvReadReply::Count`].
    Count,
    /// Counts the rows in one slot. The reply is [`KvReadReply::Count`].
    CountSlot {
        /// The rule that maps the table's keys to slots.
        partition: Partition,
        /// The slot.
        slot: Slot,
    },
    /// Picks an arbitrary key. The reply is [`KvReadReply::Key`].
    RandomKey {
        /// The seed that selects the key.
        seed: u64,
    },
}

impl ReadOperation {
    /// Returns the keys of a read by key, and none for a scan or a count.
    #[doc(hidden)]
    #[must_use]
    pub fn keys(&self) -> &[Bytes] {
        match self {
            Self::Get { key, .. } => std::slice::from_ref(key),
            Self::History(history) => std::slice::from_ref(&history.key),
            Self::MultiGet { keys } => keys,
            _ => &[],
        }
    }
}

/// The reply to a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvReadReply {
    /// The row, if there is one.
    Row(Option<Row>),
    /// The rows; `None` where there is no row.
    Rows(Vec<Option<Row>>),
    /// The versions, newest first.
    Versions(Vec<Version>),
    /// A page of this shard's rows.
    Page(Page),
    /// A page of the versions of this shard's rows.
    VersionPage(Page<RowVersion>),
    /// A number of rows.
    Count(u64),
    /// A key; `None` if there are no rows.
    Key(Option<Bytes>),
}
