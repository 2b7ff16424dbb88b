//! Computes the entries that the rows of a table must have in an index.

use std::ops::ControlFlow;

use breccia_store::{StoreError, Transaction, key};
use breccia_types::table::TableRef;
use breccia_types::{Index, Level, TableId};
use bytes::Bytes;

use super::BuildState;
use crate::entries::{Encoder, EntryRef, StoredEntry};
use crate::rules::IndexRule;
use crate::upgrade::level_in;
use crate::walk::{Visited, walk_newest};

/// The number of rows after which a step ends. Writes to the shard wait while a step is applied.
/// Replicas must agree on these limits, so a change needs a feature level.
pub const STEP_ROWS_MAX: usize = 32_768;
/// The size of the keys and values after which a step ends, in bytes.
const STEP_BYTES_MAX: usize = 4 << 20;
/// The same limits below feature level 32, and for sweeps.
pub(super) const SHORT_STEP_ROWS_MAX: usize = 2_048;
pub(super) const SHORT_STEP_BYTES_MAX: usize = 1 << 20;

/// The rows of a table, as one of its indexes sees them.
pub(super) struct IndexedRows {
    table: TableRef,
    encoder: Encoder,
    rows_max: usize,
    bytes_max: usize,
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
        let level = level_in(transaction)?;
        let encoder = Encoder::new(table, rule.partition, index, level);
        Ok(if level >= Level::SPILLS {
            Self { table, encoder, rows_max: STEP_ROWS_MAX, bytes_max: STEP_BYTES_MAX }
        } else {
            Self { table, encoder, rows_max: SHORT_STEP_ROWS_MAX, bytes_max: SHORT_STEP_BYTES_MAX }
        })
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
        let rows_max = rows_max.min(self.rows_max);
        walk_newest(transaction, table, from, to, |Visited { key: row_key, stored, .. }| {
            let Some(entry) = self.encoder.entry_of_stored(row_key, stored, now)? else {
                return Ok(ControlFlow::Continue(()));
            };
            if portion.entries.len() >= rows_max || bytes >= self.bytes_max {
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
        rows_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut end = None;
        let mut rows = 0;
        let mut bytes = 0;
        walk_newest(
            transaction,
            self.table,
            from,
            None,
            |Visited { key: row_key, stored, .. }| {
                if rows >= rows_max.min(self.rows_max) || bytes >= self.bytes_max {
                    end = Some(key::position(self.table.id, self.table.kind, row_key).into());
                    return Ok(ControlFlow::Break(()));
                }
                rows += 1;
                bytes += row_key.len() + stored.len();
                Ok(ControlFlow::Continue(()))
            },
        )?;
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
    pub(super) fn write(mut self, transaction: &mut Transaction<'_>, state: &mut BuildState) {
        state.build = self.next;
        state.rows += self.entries.len() as u64;
        self.entries.sort_unstable_by(|one, other| one.raw.cmp(&other.raw));
        transaction.put_distinct(self.entries.into_iter().map(StoredEntry::into_raw).collect());
    }
}
