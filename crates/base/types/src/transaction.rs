//! The steps and the result of a transaction, which can span tables and shards.

use bytes::Bytes;

use crate::edit::Edit;
use crate::kv::KvWrite;
use crate::table::TableRef;
use crate::time::Timestamp;

/// One command of a transaction. All guards see the state before the transaction, and the writes
/// are applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// A guard that writes nothing.
    Check {
        /// The table.
        table: TableRef,
        /// The row's key.
        key: Bytes,
        /// The expected value, or `None` if the row must not exist.
        expected: Option<Bytes>,
    },
    /// A put, a deletion, a compare-and-set or a merge. Other writes are rejected.
    Write(KvWrite),
    /// A write of a SQL statement, which sees the earlier edits of the transaction.
    #[doc(hidden)]
    Edit(Edit),
}

impl Step {
    /// Returns the table that the step accesses. Every valid step has one.
    #[must_use]
    pub const fn table(&self) -> Option<TableRef> {
        match self {
            Self::Check { table, .. } | Self::Edit(Edit { table, .. }) => Some(*table),
            Self::Write(write) => write.table(),
        }
    }

    /// Returns the key of the row that the step accesses. Every valid step has one.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Check { key, .. } | Self::Edit(Edit { key, .. }) => Some(key),
            Self::Write(write) => write.key(),
        }
    }

    /// Returns the total size of the step's key and values, for limits and flow control.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Check { key, expected, .. } => {
                key.len() + expected.as_ref().map_or(0, Bytes::len)
            }
            Self::Write(write) => write.bytes(),
            Self::Edit(edit) => edit.bytes(),
        }
    }
}

/// The response to a transaction whose writes have all taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    /// The timestamp at which the transaction committed.
    pub at: Timestamp,
}
