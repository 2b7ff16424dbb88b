//! Computes the entries that the rows of a table must have in an index.

use std::borrow::Cow;
use std::ops::ControlFlow;

use breccia_store::{Bounds, StoreError, Transaction, key};
use breccia_types::kv::Direction;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Index, TableId};
use bytes::Bytes;

use super::BuildState;
use crate::entries::{Encoder, EntryRef, StoredEntry};
use crate::rules::IndexRule;
use crate::upgrade::level_in;

/// The number of rows after which a step ends. Writes to the shard wait while a step is applied.
/// Replicas must agree on this limit and the next, so a change needs a feature level.
pub(super) const STEP_ROWS_MAX: usize = 2_048;
/// The size of the keys and values after which a step ends, in bytes.
pub(super) const STEP_BYTES_MAX: usize = 1 << 20;
/// The number of old versions of a row after which a seek is faster than reading on.
const VERSIONS_SKIPPED_MAX: usize = 32;

/// The rows of a table, as one of its indexes sees them.
pub(super) struct IndexedRows {
    table: TableRef,
    encoder: Encoder,
}

/// The entries of consecutive rows.
pub(super) struct Portion {
    pub(super) entries: Vec<StoredEntry>,
    /// The raw key at which the next portion begins, or `None` at the end of the table.
    pub(super) next: Option<Bytes>,
}

impl IndexedRows {
    pub(super) fn new(
        transaction: &Transaction<'_>,
        table: TableId,
        rule: &IndexRule,
        index: &Index,
    ) -> Result<Self, StoreError> {
        let table = rule.table(table);
        let encoder = Encoder::new(table, rule.partition, index, level_in(transaction)?);
        Ok(Self { table, encoder })
    }

    /// Computes the entries of the first rows between two raw keys. Only visible rows count toward
    /// the limits, because replicas differ in which of the others they still store.
    pub(super) fn read(
        &mut self,
        transaction: &Transaction<'_>,
        from: &[u8],
        to: Option<&[u8]>,
        rows_max: usize,
    ) -> Result<Portion, StoreError> {
        let table = self.table;
        let now = transaction.timestamp();
        let mut portion = Portion { entries: Vec::new(), next: to.map(Bytes::copy_from_slice) };
        let mut bytes = 0;
        visit_newest(transaction, table, from, to, |row_key, stored| {
            let stored = Bytes::copy_from_slice(stored);
            let Some(entry) = self.encoder.entry_of_stored(row_key, &stored, now)? else {
                return Ok(ControlFlow::Continue(()));
            };
            if portion.entries.len() >= rows_max || bytes >= STEP_BYTES_MAX {
                portion.next = Some(key::position(table.id, table.kind, row_key).into());
                return Ok(ControlFlow::Break(()));
            }
            bytes += row_key.len() + stored.len();
            portion.entries.push(entry);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(portion)
    }

    /// Returns the raw key at which a step should end, or `None` for the end of the table. Expired
    /// rows count too, because a step takes time to skip them.
    pub(super) fn end_of_step(
        &self,
        transaction: &Transaction<'_>,
        from: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        let mut end = None;
        let mut rows = 0;
        let mut bytes = 0;
        visit_newest(transaction, self.table, from, None, |row_key, stored| {
            if rows >= STEP_ROWS_MAX || bytes >= STEP_BYTES_MAX {
                end = Some(key::position(self.table.id, self.table.kind, row_key).into());
                return Ok(ControlFlow::Break(()));
            }
            rows += 1;
            bytes += row_key.len() + stored.len();
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(end)
    }

    /// Whether an entry belongs to a row that is gone or now has other values.
    pub(super) fn is_surplus(
        &mut self,
        transaction: &Transaction<'_>,
        raw: &[u8],
    ) -> Result<bool, StoreError> {
        let Some(entry) = EntryRef::parse(raw) else { return Ok(false) };
        let current = self.encoder.entry_of(transaction, &entry.row_key())?;
        Ok(current.is_none_or(|current| current.raw != raw))
    }
}

impl Portion {
    /// Writes the entries, and advances the build past their rows.
    pub(super) fn write(self, transaction: &mut Transaction<'_>, state: &mut BuildState) {
        state.build = self.next;
        for entry in self.entries {
            entry.put(transaction);
            state.rows += 1;
        }
    }
}

/// Calls `on_row` with the key and the stored value of each row between two raw keys. In a
/// versioned table, the value is that of the newest version.
fn visit_newest(
    transaction: &Transaction<'_>,
    table: TableRef,
    from: &[u8],
    to: Option<&[u8]>,
    mut on_row: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let all = key::bounds_of_prefix(table.id, table.kind, &[]);
    let upper = to.map_or(all.upper.as_slice(), |to| to.min(all.upper.as_slice()));
    let mut resume_at = Some(from.max(all.lower.as_slice()).to_vec());
    while let Some(lower) = resume_at.take() {
        let bounds = Bounds { lower, upper: upper.to_vec() };
        let mut last_key: Option<Vec<u8>> = None;
        let mut skipped = 0;
        transaction.scan_raw(&bounds, Direction::Forward, |raw, stored| {
            let Some(row_key) = row_key_of(table, raw) else {
                return Ok(ControlFlow::Continue(()));
            };
            if table.kind != RowKind::Versioned {
                return on_row(&row_key, stored);
            }
            if last_key.as_deref() != Some(&*row_key) {
                skipped = 0;
                return on_row(last_key.insert(row_key.into_owned()), stored);
            }
            skipped += 1;
            if skipped < VERSIONS_SKIPPED_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            resume_at = Some(key::after(table.id, table.kind, &row_key));
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(())
}

fn row_key_of(table: TableRef, raw: &[u8]) -> Option<Cow<'_, [u8]>> {
    if table.kind == RowKind::Versioned {
        key::key_of_versions(key::split_version(raw)?.0).map(Cow::Owned)
    } else {
        key::key_of_row(raw).map(Cow::Borrowed)
    }
}
