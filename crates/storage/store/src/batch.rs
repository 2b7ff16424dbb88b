//! The pending writes to one shard: the final change to each raw key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use breccia_types::TableId;

use crate::engine::Bounds;
use crate::key;

/// The minimum size of a row that counts as long, regardless of the other rows in its shard.
pub(crate) const LONG_ROW_BYTES_MIN: u64 = 1 << 10;

/// The pending change to one raw key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pending {
    /// The key is set to this value.
    Put(Vec<u8>),
    /// The key is deleted.
    Delete,
    /// These operands are merged into the stored value, in order.
    Merge(Vec<Vec<u8>>),
}

/// The writes of one atomic batch to one shard.
///
/// Range deletions are applied before rows are written, and a range deletion discards the rows that
/// are already pending in its range. The order of the commands therefore need not be recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardBatch {
    deleted: Vec<Bounds>,
    rows: BTreeMap<Vec<u8>, Pending>,
    long_rows_deleted: Vec<u64>,
    /// The pending change that each write replaced, oldest first, while writes can be undone.
    journal: Option<Vec<(Vec<u8>, Option<Pending>)>>,
    /// The tables whose writes are listed in `captured`, if there are any.
    captured_tables: Option<Arc<BTreeSet<TableId>>>,
    captured: Captured,
    /// The tables whose writes are listed in `replaced`, if there are any.
    replaced_tables: Option<Arc<BTreeSet<TableId>>>,
    /// Until they are taken, the rows are listed once for each write, in the order of the writes.
    replaced: Replaced,
    sweep: Sweep,
}

/// The part of a batch that belongs to a sweep, which rewrites many rows in the order of their
/// keys. It affects only when the engine compacts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sweep {
    /// The size of the raw keys and stored values.
    pub bytes: usize,
    /// Whether the sweep ends with this part.
    pub is_last: bool,
}

/// The writes to some tables, each list in the order in which they were made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Captured {
    /// The ranges that were deleted.
    pub ranges: Vec<Bounds>,
    /// The raw keys that were written or deleted, as often as that happened.
    pub keys: Vec<Vec<u8>>,
}

/// The writes to some tables, with the means to read the rows that they replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replaced {
    /// The ranges that were deleted, in the order of the deletions.
    pub ranges: Vec<Bounds>,
    /// The rows that were written or deleted individually, each once and in key order.
    pub rows: Vec<ReplacedRow>,
}

/// A row that was written or deleted. Its transaction can read the previous value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacedRow {
    /// The raw key.
    pub raw: Vec<u8>,
    /// The change to the row that was pending before.
    pub(crate) pending: Option<Pending>,
}

/// A state of a batch to which it can be rolled back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchMark {
    journal: usize,
    deleted: usize,
    long_rows_deleted: usize,
    captured_ranges: usize,
    captured_keys: usize,
    replaced_ranges: usize,
    replaced_rows: usize,
}

impl ShardBatch {
    /// Whether the batch has no writes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.rows.is_empty()
    }

    /// Sets a raw key.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.set(key, Pending::Put(value));
    }

    /// Removes a raw key.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.set(key, Pending::Delete);
    }

    /// Records the size of a deleted row, which the engine does not know.
    pub(crate) fn note_deleted(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        if bytes >= LONG_ROW_BYTES_MIN {
            self.long_rows_deleted.push(bytes);
        }
    }

    /// Returns the recorded size of each long row that the batch deletes.
    pub(crate) fn long_rows_deleted(&self) -> &[u64] {
        &self.long_rows_deleted
    }

    /// Records that some of the batch's rows belong to a sweep.
    pub const fn note_sweep(&mut self, part: Sweep) {
        self.sweep.bytes += part.bytes;
        self.sweep.is_last |= part.is_last;
    }

    pub(crate) const fn sweep(&self) -> Sweep {
        self.sweep
    }

    /// Sets the pending change to a raw key.
    pub fn set(&mut self, key: Vec<u8>, pending: Pending) {
        self.list_write(&key);
        match &mut self.journal {
            Some(journal) => journal.push((key.clone(), self.rows.insert(key, pending))),
            None => drop(self.rows.insert(key, pending)),
        }
    }

    /// Sets distinct raw keys. If they are sorted, the tree is built without a search for each.
    pub(crate) fn put_distinct(&mut self, rows: Vec<(Vec<u8>, Vec<u8>)>) {
        if self.journal.is_some() || rows.len() <= self.rows.len() {
            rows.into_iter().for_each(|(key, value)| self.put(key, value));
            return;
        }
        rows.iter().for_each(|(key, _)| self.list_write(key));
        let built = rows.into_iter().map(|(key, value)| (key, Pending::Put(value))).collect();
        for (key, earlier) in std::mem::replace(&mut self.rows, built) {
            self.rows.entry(key).or_insert(earlier);
        }
    }

    /// Lists a write that is about to be made, if its table is captured.
    fn list_write(&mut self, key: &[u8]) {
        if is_in(self.captured_tables.as_deref(), key) {
            self.captured.keys.push(key.to_vec());
        }
        if is_in(self.replaced_tables.as_deref(), key) {
            let row = ReplacedRow { raw: key.to_vec(), pending: self.pending(key).cloned() };
            self.replaced.rows.push(row);
        }
    }

    /// Lists the later writes to these tables, or stops listing writes.
    pub(crate) fn capture(&mut self, tables: Option<Arc<BTreeSet<TableId>>>) {
        self.captured_tables = tables;
    }

    /// Returns the writes that were listed since the last call, if there are any.
    pub(crate) fn take_captured(&mut self) -> Option<Captured> {
        let Captured { ranges, keys } = &self.captured;
        (!ranges.is_empty() || !keys.is_empty()).then(|| std::mem::take(&mut self.captured))
    }

    /// Lists the rows that later writes to these tables replace, or stops listing them.
    pub(crate) fn capture_previous(&mut self, tables: Option<Arc<BTreeSet<TableId>>>) {
        self.replaced_tables = tables;
    }

    /// Returns what was replaced since the last call, if anything was.
    pub(crate) fn take_replaced(&mut self) -> Option<Replaced> {
        let Replaced { ranges, mut rows } = std::mem::take(&mut self.replaced);
        // The sort is stable, so the first write to each row remains.
        rows.sort_by(|a, b| a.raw.cmp(&b.raw));
        rows.dedup_by(|a, b| a.raw == b.raw);
        (!ranges.is_empty() || !rows.is_empty()).then_some(Replaced { ranges, rows })
    }

    /// Returns the current state, and starts recording what is needed to return to it.
    pub(crate) fn mark(&mut self) -> BatchMark {
        BatchMark {
            journal: self.journal.get_or_insert_default().len(),
            deleted: self.deleted.len(),
            long_rows_deleted: self.long_rows_deleted.len(),
            captured_ranges: self.captured.ranges.len(),
            captured_keys: self.captured.keys.len(),
            replaced_ranges: self.replaced.ranges.len(),
            replaced_rows: self.replaced.rows.len(),
        }
    }

    /// Undoes all writes since a mark.
    pub(crate) fn roll_back(&mut self, to: BatchMark) {
        let Some(journal) = &mut self.journal else { return };
        for (key, replaced) in journal.drain(to.journal.min(journal.len())..).rev() {
            match replaced {
                Some(pending) => self.rows.insert(key, pending),
                None => self.rows.remove(&key),
            };
        }
        self.deleted.truncate(to.deleted);
        self.long_rows_deleted.truncate(to.long_rows_deleted);
        self.captured.ranges.truncate(to.captured_ranges);
        self.captured.keys.truncate(to.captured_keys);
        self.replaced.ranges.truncate(to.replaced_ranges);
        self.replaced.rows.truncate(to.replaced_rows);
    }

    /// Invalidates all marks, and stops recording.
    pub(crate) fn release_marks(&mut self) {
        self.journal = None;
    }

    /// Removes a range of raw keys.
    pub fn delete_range(&mut self, bounds: Bounds) {
        let within = (Bound::Included(&bounds.lower), Bound::Excluded(&bounds.upper));
        if bounds.lower < bounds.upper {
            let gone: Vec<_> =
                self.rows.range::<Vec<u8>, _>(within).map(|(k, _)| k.clone()).collect();
            for key in gone {
                let replaced = self.rows.remove(&key);
                if let Some(journal) = &mut self.journal {
                    journal.push((key, replaced));
                }
            }
            if is_in(self.captured_tables.as_deref(), &bounds.lower) {
                self.captured.ranges.push(bounds.clone());
            }
            if is_in(self.replaced_tables.as_deref(), &bounds.lower) {
                self.replaced.ranges.push(bounds.clone());
            }
            self.deleted.push(bounds);
        }
    }

    /// Returns the pending change to a raw key, or `None` if the batch does not affect it.
    #[must_use]
    pub fn pending(&self, key: &[u8]) -> Option<&Pending> {
        match self.rows.get(key) {
            Some(pending) => Some(pending),
            None if self.in_deleted_range(key) => Some(&Pending::Delete),
            None => None,
        }
    }

    /// Whether the key lies in a range that this batch deletes.
    #[must_use]
    pub fn in_deleted_range(&self, key: &[u8]) -> bool {
        self.deleted
            .iter()
            .any(|bounds| bounds.lower.as_slice() <= key && key < bounds.upper.as_slice())
    }

    /// The ranges to delete before the rows are written.
    #[must_use]
    pub fn deleted_ranges(&self) -> &[Bounds] {
        &self.deleted
    }

    /// The rows to write, in key order.
    pub fn rows(&self) -> impl DoubleEndedIterator<Item = (&[u8], &Pending)> {
        self.rows.iter().map(|(key, pending)| (key.as_slice(), pending))
    }

    /// The rows to write in a range that is not empty, in key order.
    pub(crate) fn rows_within(
        &self,
        bounds: &Bounds,
    ) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Pending)> + use<'_> {
        let within = (Bound::Included(&bounds.lower), Bound::Excluded(&bounds.upper));
        self.rows.range::<Vec<u8>, _>(within)
    }

    /// Returns the number of rows to write.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }
}

/// Whether a raw key belongs to one of these tables.
fn is_in(tables: Option<&BTreeSet<TableId>>, raw: &[u8]) -> bool {
    tables.is_some_and(|tables| key::table_of(raw).is_some_and(|table| tables.contains(&table)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn putting_rows_together_equals_putting_them_one_by_one() {
        let table = TableId::new(16);
        let rows = [4_u8, 1, 2, 3].map(|row| (key::row(table, &[row]), vec![row]));
        for can_undo in [false, true] {
            let mut together = ShardBatch::default();
            together.capture(Some(Arc::new(BTreeSet::from([table]))));
            together.capture_previous(Some(Arc::new(BTreeSet::from([table]))));
            together.put(key::row(table, &[2]), vec![0]);
            together.delete(key::row(table, &[9]));
            if can_undo {
                together.mark();
            }
            let mut singly = together.clone();
            together.put_distinct(rows.to_vec());
            for (raw, value) in rows.clone() {
                singly.put(raw, value);
            }
            assert_eq!(together, singly);
        }
    }
}
