//! The rows that a command needs, which it must not access while a transaction has locked them.

use breccia_schema::is_draft;
use breccia_types::edit::{Edit, Guard};
use breccia_types::kv::KvWrite;
use breccia_types::transaction::Step;
use breccia_types::{Slot, TableId};
use bytes::Bytes;

use super::{PlacedStep, Request};

/// How a command or a part uses a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LockMode {
    /// The row is only read.
    Read,
    /// The row is only read, and no open transaction may be about to delete it.
    KeyShare,
    /// An operand is merged into the row.
    Merge,
    /// The row is replaced or deleted.
    Exclusive,
}

/// Rows that a command needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    /// One row.
    Row {
        /// The table.
        table: TableId,
        /// The row's key.
        key: Bytes,
        /// The row's slot, which only the steps of transactions carry.
        slot: Option<Slot>,
        /// How the row is used.
        mode: LockMode,
        /// Whether the claim belongs to the transaction that has frozen the table for its draft.
        passes_freeze: bool,
    },
    /// The rows with `from <= key < to`, exclusively.
    Range {
        /// The table.
        table: TableId,
        /// The inclusive lower bound.
        from: Bytes,
        /// The exclusive upper bound, or `None` for no bound.
        to: Option<Bytes>,
    },
    /// The rows of a table in one slot, exclusively.
    Slot {
        /// The table.
        table: TableId,
        /// The slot.
        slot: Slot,
    },
}

impl LockMode {
    /// Whether two uses of a row exclude each other.
    #[must_use]
    pub fn conflicts_with(self, other: Self) -> bool {
        let reads = |mode| matches!(mode, Self::Read | Self::KeyShare);
        !(reads(self) && reads(other)) && (self != other || self == Self::Exclusive)
    }

    const fn of_write(write: &KvWrite) -> Self {
        if matches!(write, KvWrite::Merge { .. }) { Self::Merge } else { Self::Exclusive }
    }

    pub(super) const fn of_step(step: &Step) -> Self {
        match step {
            Step::Check { .. } => Self::Read,
            Step::Edit(Edit { guard: Guard::Exists, .. }) => Self::KeyShare,
            Step::Write(write) => Self::of_write(write),
            _ => Self::Exclusive,
        }
    }
}

impl Request {
    /// Returns the rows that the command needs.
    pub fn claims(&self) -> impl Iterator<Item = Claim> {
        self.steps().iter().filter_map(PlacedStep::claim)
    }
}

impl PlacedStep {
    pub(super) fn claim(&self) -> Option<Claim> {
        Some(Claim::Row {
            table: self.step.table()?.id,
            key: self.step.key()?.clone(),
            slot: Some(self.slot),
            mode: LockMode::of_step(&self.step),
            passes_freeze: matches!(&self.step, Step::Edit(edit) if edit.action.revision.is_some_and(is_draft)),
        })
    }
}

/// Returns the rows that a write needs. Dropping a table needs none, because a finish skips it.
pub(crate) fn claims_of_write(write: &KvWrite) -> Vec<Claim> {
    let writes = match write {
        KvWrite::Batch(writes) => writes.as_slice(),
        write => std::slice::from_ref(write),
    };
    writes.iter().filter_map(claim_of_single).collect()
}

fn claim_of_single(write: &KvWrite) -> Option<Claim> {
    let table = write.table()?.id;
    if let KvWrite::DeleteRange { from, to, .. } = write {
        return Some(Claim::Range { table, from: from.clone(), to: to.clone() });
    }
    let mode = LockMode::of_write(write);
    Some(Claim::Row { table, key: write.key()?.clone(), slot: None, mode, passes_freeze: false })
}
