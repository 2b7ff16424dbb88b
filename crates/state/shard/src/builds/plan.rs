//! Finds the unfinished indexes of a shard, and chooses their next steps.

use std::ops::ControlFlow;

use breccia_store::{Reader, StoreError, Transaction};
use breccia_types::kv::Direction;
use breccia_types::{Index, TableId, Timestamp};
use bytes::Bytes;

use super::rows::{IndexedRows, SHORT_STEP_BYTES_MAX, SHORT_STEP_ROWS_MAX};
use super::state::{PREFIX, Sweep};
use super::step::Action;
use super::{BuildState, Step, installed};
use crate::entries::{EntryRef, bounds_of_index};
use crate::rules::IndexRule;

/// The number of entries that the leader reads for one step of a sweep.
const SWEPT_ENTRIES_MAX: usize = 32_768;

/// An index that a shard has yet to build or sweep.
#[derive(Debug, Clone)]
pub struct Unfinished {
    /// The indexed table.
    pub table: TableId,
    /// The rule of that table.
    pub rule: IndexRule,
    /// The index.
    pub index: Index,
    /// The state of the index in the shard.
    pub state: BuildState,
}

/// Returns the indexes that a shard has yet to build or sweep.
///
/// # Errors
/// Any error from reading the shard.
pub fn unfinished(shard: &dyn Reader) -> Result<Vec<Unfinished>, StoreError> {
    let transaction = Transaction::new(shard);
    let mut found = Vec::new();
    // There is usually no work, and the states are much cheaper to read than the rules.
    let mut has_work = false;
    for (_, stored) in transaction.own_first(PREFIX, usize::MAX)? {
        has_work |= BuildState::of_record(stored)?.has_work();
    }
    if !has_work {
        return Ok(found);
    }
    for (table, rule) in installed(&transaction)? {
        for index in &rule.indexes {
            let state = BuildState::read(&transaction, index.id)?;
            if let Some(state) = state.filter(BuildState::has_work) {
                found.push(Unfinished { table, rule: rule.clone(), index: index.clone(), state });
            }
        }
    }
    Ok(found)
}

/// Returns the next step for an index, or `None` if it is built and swept. A step of a build covers
/// at most `rows_max` rows.
///
/// # Errors
/// Any error from reading the shard.
pub fn next_step(
    shard: &dyn Reader,
    now: Timestamp,
    table: TableId,
    rule: &IndexRule,
    index: &Index,
    rows_max: usize,
) -> Result<Option<Step>, StoreError> {
    let mut transaction = Transaction::new(shard);
    transaction.begin(now);
    let mut rows = IndexedRows::new(&transaction, table, rule, index)?;
    let action = match BuildState::read(&transaction, index.id)? {
        Some(BuildState { build: Some(from), .. }) => {
            Action::Build { to: rows.end_of_step(&transaction, &from, rows_max)?, from }
        }
        Some(BuildState { sweep: Some(sweep), .. }) => {
            find_surplus(&transaction, &mut rows, index, sweep)?
        }
        _ => return Ok(None),
    };
    Ok(Some(Step { table, index: index.id, action }))
}

fn find_surplus(
    transaction: &Transaction<'_>,
    rows: &mut IndexedRows,
    index: &Index,
    sweep: Sweep,
) -> Result<Action, StoreError> {
    let mut bounds = bounds_of_index(index.id);
    bounds.lower = bounds.lower.max(sweep.cursor.to_vec());
    let mut to = None;
    let mut surplus = Vec::new();
    let mut entries_read = 0;
    let mut rows_read = 0;
    let mut bytes = 0;
    transaction.scan_raw::<StoreError>(&bounds, Direction::Forward, |raw, _| {
        if entries_read >= SWEPT_ENTRIES_MAX
            || rows_read >= SHORT_STEP_ROWS_MAX
            || bytes >= SHORT_STEP_BYTES_MAX
        {
            to = Some(Bytes::copy_from_slice(raw));
            return Ok(ControlFlow::Break(()));
        }
        entries_read += 1;
        if EntryRef::parse(raw).is_some_and(|entry| sweep.covers(&entry.row_key())) {
            rows_read += 1;
            if rows.is_surplus(transaction, raw)? {
                bytes += raw.len();
                surplus.push(Bytes::copy_from_slice(raw));
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(Action::Sweep { from: sweep.cursor, to, surplus })
}
