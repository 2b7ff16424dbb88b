//! Access to a transaction by raw keys and stored values, savepoints, and the capture of writes.
//! Redis collections and change feeds are built on these methods, which are not part of the
//! supported API.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_types::TableId;
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::{Transaction, merged};
use crate::batch::{BatchMark, Captured, Pending, Sweep};
use crate::engine::Bounds;
use crate::error::StoreError;
use crate::marks::RowMarks;
use crate::{key, row};

/// A state of a transaction to which it can be rolled back.
#[derive(Debug, Clone, Copy)]
pub struct Savepoint {
    batch: BatchMark,
    bytes_written: usize,
}

#[doc(hidden)]
impl Transaction<'_> {
    /// Returns the stored value of a raw key, including pending writes. The row may have expired.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn get_raw(&self, raw: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get_with_pending(raw, self.batch.pending(raw))
    }

    /// Returns the value that a raw key has in the shard once a change is applied to it.
    pub(crate) fn get_with_pending(
        &self,
        raw: &[u8],
        pending: Option<&Pending>,
    ) -> Result<Option<Bytes>, StoreError> {
        match pending {
            None => self.shard.get(raw),
            Some(Pending::Delete) => Ok(None),
            Some(Pending::Put(stored)) => Ok(Some(Bytes::copy_from_slice(stored))),
            Some(Pending::Merge(operands)) => {
                let base = self.shard.get(raw)?;
                let operands = operands.iter().map(Vec::as_slice);
                Ok(Some(merged(base.as_deref().into_iter().chain(operands))?.into()))
            }
        }
    }

    /// Returns the marks on the shard's rows. Only reads outside the log have them.
    #[must_use]
    pub fn marks(&self) -> Option<&RowMarks> {
        self.shard.marks()
    }

    /// Sets the stored value of a raw key.
    pub fn put_raw(&mut self, raw: Vec<u8>, stored: Vec<u8>) {
        self.bytes_written += raw.len() + stored.len();
        self.batch.put(raw, stored);
    }

    /// Sets the stored values of distinct raw keys, which is fastest if they are sorted.
    pub fn put_distinct(&mut self, rows: Vec<(Vec<u8>, Vec<u8>)>) {
        self.bytes_written += rows.iter().map(|(raw, it)| raw.len() + it.len()).sum::<usize>();
        self.batch.put_distinct(rows);
    }

    /// Sets the stored values of distinct raw keys, as the next part of a [`Sweep`].
    pub fn sweep_raw(&mut self, rows: Vec<(Vec<u8>, Vec<u8>)>, is_last: bool) {
        let before = self.bytes_written;
        self.put_distinct(rows);
        self.batch.note_sweep(Sweep { bytes: self.bytes_written - before, is_last });
    }

    /// Returns the position of the first of these keys that has a row in a plain table.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn first_existing<'k>(
        &self,
        table: TableId,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Option<usize>, StoreError> {
        let raws = Vec::from_iter(keys.map(|key| key::row(table, key)));
        for (position, (raw, stored)) in raws.iter().zip(self.shard.multi_get(&raws)?).enumerate() {
            let found = match self.batch.pending(raw) {
                None => stored,
                pending => self.get_with_pending(raw, pending)?,
            };
            if found.map(|it| row::decode(it, self.timestamp)).transpose()?.flatten().is_some() {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    /// Deletes a raw key. `bytes` is the size of its value, or 0 if that is unknown.
    pub fn delete_raw(&mut self, raw: Vec<u8>, bytes: usize) {
        if bytes > 0 && self.batch.pending(&raw).is_none() {
            self.batch.note_deleted(bytes);
        }
        self.bytes_written += raw.len();
        self.batch.delete(raw);
    }

    /// Deletes a range of raw keys.
    pub fn delete_raw_range(&mut self, bounds: Bounds) {
        self.batch.delete_range(bounds);
    }

    /// Calls `on_row` with each raw key and stored value in a range, including pending writes,
    /// until it breaks.
    ///
    /// # Errors
    /// Any error from reading the shard, or from `on_row`.
    pub fn scan_raw<E: From<StoreError>>(
        &self,
        bounds: &Bounds,
        direction: Direction,
        mut on_row: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        if bounds.lower >= bounds.upper {
            return Ok(());
        }
        let is_forward = direction == Direction::Forward;
        let mut changes = self.batch.rows_within(bounds);
        let mut next_change = || if is_forward { changes.next() } else { changes.next_back() };
        let mut change = next_change();
        let mut cursor = self.shard.cursor(bounds.clone());
        if is_forward {
            cursor.seek_to_first()
        } else {
            cursor.seek_to_last()
        }
        loop {
            let stored = cursor.item();
            if stored.is_none() {
                // Pending rows must not be returned in place of unreadable ones.
                cursor.status()?;
            }
            let comes_first = |raw: &[u8]| {
                stored.is_none_or(|(other, _)| if is_forward { raw <= other } else { raw >= other })
            };
            let (flow, advances) = match (change, stored) {
                (Some((raw, pending)), _) if comes_first(raw) => {
                    change = next_change();
                    let flow = match pending {
                        Pending::Delete => ControlFlow::Continue(()),
                        Pending::Put(value) => on_row(raw, value)?,
                        Pending::Merge(_) => on_row(raw, &self.get_raw(raw)?.unwrap_or_default())?,
                    };
                    (flow, stored.is_some_and(|(other, _)| raw == other))
                }
                (_, Some((raw, _))) if self.batch.in_deleted_range(raw) => {
                    (ControlFlow::Continue(()), true)
                }
                (_, Some((raw, value))) => (on_row(raw, value)?, true),
                (_, None) => return Ok(()),
            };
            match (flow.is_break(), advances, is_forward) {
                (true, ..) => return Ok(()),
                (_, true, true) => cursor.next(),
                (_, true, false) => cursor.prev(),
                (_, false, _) => {}
            }
        }
    }

    /// Whether a short seek proves that a range has no rows. Replicas may disagree.
    #[must_use]
    pub fn is_surely_empty(&self, bounds: Bounds) -> bool {
        if bounds.lower >= bounds.upper || self.batch.rows_within(&bounds).next().is_some() {
            return false;
        }
        let mut cursor = self.shard.impatient_cursor(bounds);
        cursor.seek_to_first();
        cursor.item().is_none() && cursor.status().is_ok()
    }

    /// Lists the later writes to these tables for [`Transaction::take_captured`], or stops to.
    pub fn capture(&mut self, tables: Option<Arc<BTreeSet<TableId>>>) {
        self.batch.capture(tables);
    }

    /// Returns the captured writes since the last call that were not undone, if there are any.
    pub fn take_captured(&mut self) -> Option<Captured> {
        self.batch.take_captured()
    }

    /// Returns the current state. Writes can be undone until [`Transaction::release_savepoints`].
    pub fn savepoint(&mut self) -> Savepoint {
        Savepoint { batch: self.batch.mark(), bytes_written: self.bytes_written }
    }

    /// Undoes all writes since a savepoint.
    pub fn roll_back(&mut self, to: Savepoint) {
        self.batch.roll_back(to.batch);
        self.bytes_written = to.bytes_written;
    }

    /// Invalidates all savepoints.
    pub fn release_savepoints(&mut self) {
        self.batch.release_marks();
    }
}
