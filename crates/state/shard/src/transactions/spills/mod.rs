//! The writes that large transactions keep in the shards, which `docs/internals/spills.md` explains.
//!
//! A *spill* has one transaction's writes to one table. It grows in numbered *rounds*, takes part in
//! the commit like a part, and is then *drained* into the table. Until then, each write locks its row.

mod apply;
mod commands;
mod layer;
mod records;

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_store::StoreError;
use breccia_types::table::{RowKind, TableRef, UNIQUE_ENTRIES_TABLE_ID};
use breccia_types::{IndexId, NodeId, Slot, TableId, Timestamp};
use bytes::Bytes;

pub use self::commands::{Round, SpillCommand, SpillId, SpillRef, Undone};
pub use self::layer::WithSpills;
pub use self::records::Version;
use super::{Attempt, Claim, LockMode};

/// The size of the rows that one [`SpillCommand::Drain`] moves, apart from its last one.
pub const DRAIN_BYTES: usize = 1 << 20;

/// Reads the stored value of a raw key.
pub type Get<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Bytes>, StoreError>;

/// The spills of a shard. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spills(Arc<BTreeMap<SpillId, Spill>>);

/// What a shard knows about a spill, apart from its writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spill {
    /// The spill.
    pub id: SpillId,
    /// The node of the transaction's client.
    pub node: NodeId,
    /// The table. The spill also has the entries of its unique constraints and indexes.
    pub table: TableRef,
    /// The last round that the shard has received.
    pub round: u64,
    /// The rounds whose writes no longer count.
    pub undone: Undone,
    /// How far the commit has come.
    pub state: SpillState,
    revision: Option<u64>,
    /// The indexes for which every write has its entry.
    indexes: Vec<IndexId>,
}

/// How far the commit of a spill has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpillState {
    /// The transaction can still write.
    Open,
    /// The spill belongs to the part of an attempt.
    Prepared {
        /// The attempt.
        attempt: Attempt,
        /// The timestamp of the prepare.
        at: Timestamp,
        /// A slot of the shard that was prepared.
        slot: Slot,
    },
    /// Readers see the writes.
    Committed {
        /// The timestamp of the prepare.
        prepared_at: Timestamp,
        /// The timestamp of the commit.
        decided_at: Timestamp,
        /// The raw key before which all writes are in their tables.
        cursor: Vec<u8>,
    },
}

impl Spills {
    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the spill with an id.
    #[must_use]
    pub fn get(&self, id: SpillId) -> Option<&Spill> {
        self.0.get(&id)
    }

    /// Lists all spills.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Spill> {
        self.0.values()
    }

    /// Lists the spills that may have writes to a table, or to that of the unique entries.
    pub fn on(&self, table: TableId) -> impl Iterator<Item = &Spill> {
        self.iter().filter(move |spill| spill.covers(table) && !spill.is_undone())
    }

    /// Whether a command outside transactions must wait. One that claims many rows waits for any
    /// spill of their table.
    ///
    /// # Errors
    /// Any error of `get`.
    pub fn block(&self, claim: &Claim, get: Get<'_>) -> Result<bool, StoreError> {
        match claim {
            Claim::Row { mode: LockMode::Read, .. } => Ok(false),
            Claim::Row { table, key, .. } => {
                let mut writes = self.on(*table).map(|spill| spill.write_of(*table, key, get));
                writes.find_map(Result::transpose).transpose().map(|found| found.is_some())
            }
            Claim::Range { table, .. } | Claim::Slot { table, .. } => {
                Ok(self.on(*table).any(|spill| spill.table.id == *table))
            }
        }
    }
}

impl Spill {
    /// Returns the write that locks a row, if there is one.
    ///
    /// # Errors
    /// Any error of `get`, or [`StoreError::UnknownFormat`].
    pub fn write_of(
        &self,
        table: TableId,
        key: &[u8],
        get: Get<'_>,
    ) -> Result<Option<Version>, StoreError> {
        let raw = records::raw_key(self.table_ref(table), key);
        if self.is_drained(&raw) {
            return Ok(None);
        }
        get(&self.id.key_of(&raw))?.map_or(Ok(None), |stored| self.latest(stored))
    }

    /// Returns the timestamp of the prepare, unless the spill is open.
    #[must_use]
    pub const fn prepared_at(&self) -> Option<Timestamp> {
        match self.state {
            SpillState::Open => None,
            SpillState::Prepared { at, .. } | SpillState::Committed { prepared_at: at, .. } => {
                Some(at)
            }
        }
    }

    /// Returns the timestamp of the commit, once the shard knows it.
    #[must_use]
    pub const fn decided_at(&self) -> Option<Timestamp> {
        if let SpillState::Committed { decided_at, .. } = self.state {
            Some(decided_at)
        } else {
            None
        }
    }

    /// Returns the attempt for which the spill is prepared, if it is.
    #[must_use]
    pub const fn attempt(&self) -> Option<Attempt> {
        if let SpillState::Prepared { attempt, .. } = self.state { Some(attempt) } else { None }
    }

    /// Whether the spill may have writes to a table.
    #[must_use]
    pub fn covers(&self, table: TableId) -> bool {
        table == self.table.id || table == UNIQUE_ENTRIES_TABLE_ID
    }

    fn is_undone(&self) -> bool {
        self.undone.includes_all(self.round)
    }

    fn is_drained(&self, raw: &[u8]) -> bool {
        matches!(&self.state, SpillState::Committed { cursor, .. } if raw < cursor.as_slice())
    }

    fn table_ref(&self, id: TableId) -> TableRef {
        if id == self.table.id { self.table } else { TableRef::new(id, RowKind::Plain) }
    }

    /// Returns the latest write in a row's record that is not undone.
    fn latest(&self, stored: Bytes) -> Result<Option<Version>, StoreError> {
        let mut versions = records::decode_versions(stored)?.into_iter();
        Ok(versions.rfind(|it| it.round <= self.round && !self.undone.includes(it.round)))
    }
}
