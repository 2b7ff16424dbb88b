//! How far a shard has come in a phase of a pass.

use breccia_store::{StoreError, Transaction};
use breccia_types::{Timestamp, Violation};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{PROGRESS, PhaseId};
use crate::base64_text;
use crate::rules::{decode_record, encode};

/// The state of a phase in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Progress {
    /// The timestamp of the command that started the phase.
    pub started_at: Timestamp,
    /// Where the next page begins.
    pub cursor: Position,
    /// The number of rows visited. A schema change counts each version.
    pub rows_read: u64,
    /// The number of those rows that were updated, deleted or rewritten.
    pub rows_changed: u64,
    /// How the phase has ended in this shard. From then on, the counts are final.
    pub end: Option<PassEnd>,
}

/// A place in a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    /// The first key that is not finished.
    #[serde(with = "base64_text")]
    pub key: Bytes,
    /// The newest version of that row that is not finished, or `None` for all of them.
    pub version: Option<Timestamp>,
}

/// How a pass has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PassEnd {
    /// The pass has visited every row.
    Done,
    /// A user has canceled the pass.
    Canceled,
    /// These rows, and perhaps others, violate the schema or make an expression fail.
    Failed(Vec<Violation>),
    /// The cluster was restored or recovered, or the table has another schema.
    Interrupted,
    /// The table was dropped or replaced.
    TableGone,
}

impl Progress {
    pub(super) const fn new(from: Bytes, started_at: Timestamp) -> Self {
        let cursor = Position { key: from, version: None };
        Self { started_at, cursor, rows_read: 0, rows_changed: 0, end: None }
    }

    /// Reads the state of a phase, or returns `None` if the shard does not know the phase.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(transaction: &Transaction<'_>, phase: PhaseId) -> Result<Option<Self>, StoreError> {
        let stored = transaction.get_own(&phase.record_name(PROGRESS))?;
        stored.map(|stored| decode_record(&stored)).transpose()
    }

    /// Decodes the reply to a page or to [`PhaseId::request`].
    ///
    /// # Errors
    /// [`StoreError::UnknownFormat`].
    pub fn of_reply(reply: &[u8]) -> Result<Option<Self>, StoreError> {
        decode_record(reply)
    }

    pub(super) fn put(&self, transaction: &mut Transaction<'_>, phase: PhaseId) {
        transaction.put_own(&phase.record_name(PROGRESS), encode(self));
    }
}

impl PassEnd {
    /// Returns a short description, such as `canceled`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Canceled => "canceled",
            Self::Failed(_) => "failed",
            Self::Interrupted => "interrupted",
            Self::TableGone => "table dropped or replaced",
        }
    }
}
