//! Frozen tables, whose writes wait as if a transaction had a read lock on every row.
//!
//! A table is frozen by the [table rules](crate::rules) before a statement replaces or alters it.
//! Transactions that were prepared earlier still finish, so its rows are final only once a *probe*
//! succeeds.
//!
//! ```text
//! probe           tag u8 = 2 | table id, u32 BE
//! `rules/frozen`  version u8 = 1 | JSON: the ids of the tables
//! ```

use std::collections::BTreeSet;

use breccia_store::{StoreError, Transaction};
use breccia_types::{Command, TableId};

use crate::rules::{SERVICE_ID, decode_record, encode};
use crate::transactions::{Claim, LockMode};

const RECORD: &[u8] = b"rules/frozen";
/// Distinguishes a probe from the other command of its service, which starts with its version.
const PROBE: u8 = 2;

/// The reply to a probe of a table whose rows can still change. A rejection would be retried.
pub(crate) const UNSETTLED: &[u8] = &[1];

/// Returns a command that writes nothing. Its reply is empty only if the table is frozen and has
/// no pending writes.
#[must_use]
pub fn probe(table: TableId) -> Command {
    let payload = [&[PROBE][..], &table.get().to_be_bytes()].concat();
    Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
}

/// Returns the table of a command of the rules service, if the command is a probe.
pub(crate) fn probed(command: &[u8]) -> Option<TableId> {
    let id = command.strip_prefix(&[PROBE])?.try_into().ok()?;
    Some(TableId::new(u32::from_be_bytes(id)))
}

pub(crate) fn blocks(frozen: &BTreeSet<TableId>, claim: &Claim) -> bool {
    match claim {
        Claim::Row { mode: LockMode::Read, .. } | Claim::Row { passes_freeze: true, .. } => false,
        Claim::Row { table, .. } | Claim::Range { table, .. } | Claim::Slot { table, .. } => {
            frozen.contains(table)
        }
    }
}

pub(crate) fn installed(transaction: &Transaction<'_>) -> Result<BTreeSet<TableId>, StoreError> {
    transaction.get_own(RECORD)?.map_or(Ok(BTreeSet::new()), |stored| decode_record(&stored))
}

pub(crate) fn install(
    transaction: &mut Transaction<'_>,
    frozen: &BTreeSet<TableId>,
) -> Result<(), StoreError> {
    if installed(transaction)? != *frozen {
        transaction.put_own(RECORD, encode(frozen));
    }
    Ok(())
}
