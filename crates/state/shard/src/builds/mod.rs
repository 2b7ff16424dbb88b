//! The indexes that a shard maintains, and the background work that completes them.
//!
//! From the command that installs an index, every write maintains its entries. A *build* adds the
//! entries of the older rows, and a *sweep* removes the entries that a range deletion left behind.
//! The leader divides both into [steps](Step), but each replica decides from its current rows what
//! a step writes. A late or repeated step therefore never adds an outdated entry or removes a valid
//! one.
//!
//! No record depends on the shard's slots, so both children of a split continue their parent's work.
//!
//! ```text
//! `Ir`   version u8 = 1 | the enabled indexes by table, as JSON
//! ```

mod plan;
mod rows;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use breccia_store::{StoreError, Transaction, row};
use breccia_types::kv::Direction;
use breccia_types::redis::Database;
use breccia_types::{ColumnType, Index, TableId};

pub use self::plan::{Unfinished, next_step, unfinished};
use self::rows::IndexedRows;
pub use self::rows::STEP_ROWS_MAX;
pub(crate) use self::state::state_key;
pub use self::state::{BuildState, is_readable, on_range_deleted};
pub use self::step::{BuildService, SERVICE_ID, Step};
pub use self::verify::count_missing;
use crate::entries::{bounds_of_index, bounds_of_misfits};
use crate::rules::{IndexRule, decode_record, encode};

const RULES: &[u8] = b"Ir";

/// The number of rows that are indexed by the command that installs an index. Replicas must agree
/// on this number, so a change needs a feature level.
const INSTALLED_ROWS_MAX: usize = 64;

/// Returns the indexes that a shard maintains, by table.
///
/// # Errors
/// Any error from reading the shard.
pub fn installed(
    transaction: &Transaction<'_>,
) -> Result<BTreeMap<TableId, IndexRule>, StoreError> {
    let stored = transaction.get_own(RULES)?;
    Ok(stored.map(|stored| decode_record(&stored)).transpose()?.unwrap_or_default())
}

/// Deletes the indexes that are no longer wanted or enabled, and starts to build the new ones.
pub(crate) fn install(
    transaction: &mut Transaction<'_>,
    wanted: &BTreeMap<TableId, IndexRule>,
) -> Result<(), StoreError> {
    let mut wanted = wanted.clone();
    wanted.values_mut().for_each(|rule| rule.indexes.retain(Index::is_enabled));
    wanted.retain(|_, rule| !rule.indexes.is_empty());
    let present = installed(transaction)?;
    if present == wanted {
        return Ok(());
    }
    for (table, rule) in &present {
        for index in difference(rule, wanted.get(table)) {
            BuildState::delete(transaction, index.id);
            transaction.delete_raw_range(bounds_of_index(index.id));
        }
    }
    for (table, rule) in &wanted {
        for index in difference(rule, present.get(table)) {
            start(transaction, *table, rule, index)?;
        }
    }
    if wanted.is_empty() {
        transaction.delete_own(RULES);
    } else {
        transaction.put_own(RULES, encode(&wanted));
    }
    Ok(())
}

/// Builds again the indexes whose entries may differ from level 28 on, where `5.0` fits an integer
/// column and the JSON form of a Redis collection supplies no columns.
pub(crate) fn restart_outdated(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    const METADATA: [&str; 4] = ["type", "version", "count", "members"];
    for (table, rule) in installed(transaction)? {
        for index in &rule.indexes {
            let has_metadata = Database::of_table(table).is_some()
                && index.columns.iter().any(|it| METADATA.contains(&it.name.as_str()));
            let has_integers = index.columns.iter().any(|it| it.column_type == ColumnType::Integer);
            if has_metadata || (has_integers && has_misfits(transaction, index)?) {
                transaction.delete_raw_range(bounds_of_index(index.id));
                start(transaction, table, &rule, index)?;
            }
        }
    }
    Ok(())
}

/// Ignores expired entries, which other replicas may have dropped.
fn has_misfits(transaction: &Transaction<'_>, index: &Index) -> Result<bool, StoreError> {
    let mut is_found = false;
    let bounds = bounds_of_misfits(index.id);
    transaction.scan_raw::<StoreError>(&bounds, Direction::Forward, |_, stored| {
        is_found = !row::decode_head(stored)?.is_expired(transaction.timestamp());
        Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(is_found)
}

/// Starts to build an index that has no entries, and indexes the first rows.
fn start(
    transaction: &mut Transaction<'_>,
    table: TableId,
    rule: &IndexRule,
    index: &Index,
) -> Result<(), StoreError> {
    let mut rows = IndexedRows::new(transaction, table, rule, index)?;
    let portion = rows.read(transaction, &[], None, INSTALLED_ROWS_MAX)?;
    let mut state = BuildState::default();
    portion.write(transaction, &mut state);
    state.put(transaction, index.id);
    Ok(())
}

/// The indexes of `rule` that `other` lacks. An index keeps its id when a column is renamed.
fn difference<'r>(
    rule: &'r IndexRule,
    other: Option<&'r IndexRule>,
) -> impl Iterator<Item = &'r Index> {
    rule.indexes.iter().filter(move |index| {
        other.is_none_or(|other| other.indexes.iter().all(|it| it.id != index.id))
    })
}
