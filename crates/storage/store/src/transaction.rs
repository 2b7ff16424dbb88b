//! A write command's view of its shard while the command is applied.

mod raw;
mod replaced;

use std::ops::ControlFlow;
use std::time::Duration;

use breccia_types::kv::{Direction, Expiry, Row};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{TableId, Timestamp};
use bytes::Bytes;

use crate::batch::{Pending, ShardBatch};
use crate::collection::bitmap::Assembly;
use crate::engine::{Bounds, Reader};
use crate::error::StoreError;
use crate::key;
use crate::row::{self, StoredRow};

pub use self::raw::Savepoint;

/// A shard as the commands of an entry see it: its current state, plus the writes of earlier
/// commands. The writes become visible to readers only when the whole batch is written.
pub struct Transaction<'a> {
    shard: &'a dyn Reader,
    batch: ShardBatch,
    timestamp: Timestamp,
    bytes_written: usize,
}

/// A version of a row that is about to be written.
#[derive(Debug, Clone, Copy)]
pub struct NewVersion<'v> {
    /// The version's timestamp. An existing version with the same timestamp is replaced.
    pub instant: Timestamp,
    /// The value, or `None` for a deletion.
    pub value: Option<&'v [u8]>,
    /// The time to live, measured from the version's own timestamp.
    pub ttl: Option<Duration>,
}

impl<'a> Transaction<'a> {
    /// Starts a transaction on a shard's current state.
    #[must_use]
    pub fn new(shard: &'a dyn Reader) -> Self {
        Self { shard, batch: ShardBatch::default(), timestamp: Timestamp::MIN, bytes_written: 0 }
    }

    /// Starts the next command, which takes effect at `timestamp`.
    pub const fn begin(&mut self, timestamp: Timestamp) {
        self.timestamp = timestamp;
    }

    /// Returns the timestamp of the current command, which is the only clock that a command may
    /// use.
    #[must_use]
    pub const fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// Returns the time at which a row written by the current command expires.
    #[must_use]
    pub fn resolve(&self, expiry: Expiry) -> Option<Timestamp> {
        match expiry {
            Expiry::Never => None,
            Expiry::After(duration) => Some(self.timestamp.saturating_add(duration)),
            Expiry::At(at) => Some(at),
        }
    }

    /// Returns the total size of the keys and values written so far, including overwritten ones.
    /// The amount that a command adds depends only on the rows that it sees, and not on the other
    /// contents of the transaction.
    #[must_use]
    pub const fn bytes_written(&self) -> usize {
        self.bytes_written
    }

    /// Returns the pending writes.
    #[must_use]
    pub fn into_batch(self) -> ShardBatch {
        self.batch
    }

    /// Returns the timestamp of a row's newest version, even if it is a deletion or has expired, or
    /// `None` if the row has no versions.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn newest_instant(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<Timestamp>, StoreError> {
        let newest = self.first_raw(&key::bounds_of_versions(table, key))?;
        Ok(newest.and_then(|(raw, _)| key::split_version(&raw).map(|(_, instant)| instant)))
    }

    /// Returns the row with this key. In a versioned table, returns its newest version.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get(&self, table: TableRef, key: &[u8]) -> Result<Option<StoredRow>, StoreError> {
        let stored = match table.kind {
            RowKind::Plain | RowKind::Monoid => self.get_raw(&key::row(table.id, key))?,
            RowKind::Versioned => {
                self.first_raw(&key::bounds_of_versions(table.id, key))?.map(|(_, stored)| stored)
            }
        };
        match stored {
            Some(stored) => self.decode(stored),
            None => Ok(None),
        }
    }

    /// Returns a row as a read returns it: with its version in a versioned table, and with its
    /// revision if it is a collection.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get_with_version(
        &self,
        table: TableRef,
        key: &Bytes,
    ) -> Result<Option<Row>, StoreError> {
        if table.kind != RowKind::Versioned {
            let Some(stored) = self.get_raw(&key::row(table.id, key))? else { return Ok(None) };
            return row::decode_row(key.clone(), self.assemble(stored)?, self.timestamp);
        }
        let newest = self.first_raw(&key::bounds_of_versions(table.id, key))?;
        let Some((raw, stored)) = newest else { return Ok(None) };
        let version = key::split_version(&raw).map(|(_, instant)| instant);
        Ok(row::decode_row(key.clone(), stored, self.timestamp)?.map(|row| Row { version, ..row }))
    }

    fn decode(&self, stored: Bytes) -> Result<Option<StoredRow>, StoreError> {
        row::decode(self.assemble(stored)?, self.timestamp)
    }

    /// Joins the pages of a bitmap. Any other row is returned unchanged.
    fn assemble(&self, mut stored: Bytes) -> Result<Bytes, StoreError> {
        if let Some(assembly) = Assembly::of(&stored, self.timestamp)? {
            stored = assembly.finish(|on_page| {
                self.scan_raw(&assembly.bounds(), Direction::Forward, |raw, page| {
                    on_page(raw, page);
                    Ok(ControlFlow::Continue(()))
                })
            })?;
        }
        Ok(stored)
    }

    /// Writes a row of a table that is not versioned. An expiry that is not in the future deletes
    /// the row.
    ///
    /// # Errors
    /// None at present, but a future store may reject a write.
    pub fn put(
        &mut self,
        table: TableRef,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        let raw = key::row(table.id, key);
        self.bytes_written += key.len();
        if expires_at.is_some_and(|at| at <= self.timestamp) {
            self.batch.delete(raw);
        } else {
            self.bytes_written += value.len();
            self.batch.put(raw, row::encode(value, expires_at));
        }
        Ok(())
    }

    /// Writes one version of a row.
    pub fn put_version(&mut self, table: TableId, key: &[u8], version: &NewVersion<'_>) {
        let NewVersion { instant, value, ttl } = *version;
        self.bytes_written += key.len() + value.map_or(0, <[u8]>::len);
        let expires_at = ttl.map(|ttl| instant.saturating_add(ttl));
        let stored = match value {
            Some(value) => row::encode(value, expires_at),
            None => row::encode_deleted(expires_at),
        };
        self.batch.put(key::version(table, key, instant), stored);
    }

    /// Deletes a row of a table that is not versioned, and returns whether the row existed.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn delete(&mut self, table: TableRef, key: &[u8]) -> Result<bool, StoreError> {
        let Some(row) = self.get(table, key)? else { return Ok(false) };
        self.delete_found(table, key, row.value.len());
        Ok(true)
    }

    /// Deletes a row that is known to exist, and whose value has this many bytes.
    #[doc(hidden)]
    pub fn delete_found(&mut self, table: TableRef, key: &[u8], bytes: usize) {
        let raw = key::row(table.id, key);
        // A pending row is not in any file yet, so there is no space to reclaim.
        if self.batch.pending(&raw).is_none() {
            self.batch.note_deleted(bytes);
        }
        self.bytes_written += key.len();
        self.batch.delete(raw);
    }

    /// Deletes all rows with `from <= key < to`, including all their versions.
    ///
    /// In a versioned table, use this only to delete the whole table permanently. Compaction counts
    /// versions that a range deletion covers but has not yet removed, and would drop too many of
    /// the versions that are later written to the range.
    ///
    /// # Errors
    /// None at present, but a future store may reject a write.
    pub fn delete_range(
        &mut self,
        table: TableRef,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        let upper = match to {
            Some(to) => key::position(table.id, table.kind, to),
            None => key::bounds_of_prefix(table.id, table.kind, &[]).upper,
        };
        let lower = key::position(table.id, table.kind, from);
        self.batch.delete_range(Bounds { lower, upper });
        Ok(())
    }

    /// Merges an encoded operand into a row of a monoid table.
    ///
    /// For a row that never expires, the operand is written without reading the row, and the engine
    /// merges it when the row is read or compacted. A row that expires is read and rewritten,
    /// because an operand that arrives after the expiry must start a new state rather than merge
    /// with the expired one.
    ///
    /// # Errors
    /// See [`Reader::get`]. [`StoreError::Io`] if the operand does not match the stored state,
    /// which the validation before the log rules out.
    pub fn merge(
        &mut self,
        table: TableRef,
        key: &[u8],
        operand: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        if expires_at.is_some() {
            return self.merge_now(table, key, operand, expires_at);
        }
        self.bytes_written += key.len() + operand.len();
        let raw = key::row(table.id, key);
        let operand = row::encode(operand, None);
        let pending = match self.batch.pending(&raw) {
            None => Pending::Merge(vec![operand]),
            Some(Pending::Delete) => Pending::Put(operand),
            Some(Pending::Put(state)) => {
                Pending::Put(merged([state.as_slice(), &operand].into_iter())?)
            }
            Some(Pending::Merge(operands)) => {
                let all = operands.iter().map(Vec::as_slice).chain([operand.as_slice()]);
                Pending::Merge(vec![merged(all)?])
            }
        };
        self.batch.set(raw, pending);
        Ok(())
    }

    fn merge_now(
        &mut self,
        table: TableRef,
        key: &[u8],
        operand: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        let Some(present) = self.get(table, key)? else {
            return self.put(table, key, operand, expires_at);
        };
        let states = [present.value.as_ref(), operand];
        let state = breccia_monoid::merge_all(states).map_err(|e| merge_error(&e))?;
        self.put(table, key, &state, expires_at)
    }

    /// Calls `on_row` for each row whose key starts with `prefix` and is greater than `after`, in
    /// key order and including pending writes, until it breaks. In a versioned table, visits the
    /// newest version of each row.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn visit(
        &self,
        table: TableRef,
        prefix: &[u8],
        after: Option<&[u8]>,
        mut on_row: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut bounds = key::bounds_of_prefix(table.id, table.kind, prefix);
        if let Some(after) = after {
            let lower = key::after(table.id, table.kind, after).max(bounds.lower);
            bounds.lower = lower.min(bounds.upper.clone());
        }
        let mut newest_of = Vec::new();
        self.visit_raw(&bounds, |raw, stored| {
            let versioned = match table.kind {
                RowKind::Plain | RowKind::Monoid => None,
                RowKind::Versioned => match key::split_version(raw) {
                    Some((shared, _)) if shared != newest_of => {
                        newest_of = shared.to_vec();
                        key::key_of_versions(shared)
                    }
                    _ => return Ok(ControlFlow::Continue(())),
                },
            };
            let key = versioned.as_deref().or_else(|| key::key_of_row(raw)).unwrap_or_default();
            Ok(match self.decode(stored)? {
                Some(row) => on_row(key, &row.value),
                None => ControlFlow::Continue(()),
            })
        })
    }

    /// Calls `on_raw` for each raw key and value in a range, including pending writes.
    fn visit_raw(
        &self,
        bounds: &Bounds,
        mut on_raw: impl FnMut(&[u8], Bytes) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        let on_row = |raw: &[u8], stored: &[u8]| on_raw(raw, Bytes::copy_from_slice(stored));
        self.scan_raw(bounds, Direction::Forward, on_row)
    }

    /// Reads one of the shard's own records.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn get_own(&self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get_raw(&key::own(name))
    }

    /// Writes one of the shard's own records.
    pub fn put_own(&mut self, name: &[u8], value: Vec<u8>) {
        self.batch.put(key::own(name), value);
    }

    /// Removes one of the shard's own records.
    pub fn delete_own(&mut self, name: &[u8]) {
        self.batch.delete(key::own(name));
    }

    /// Returns at most `limit` of the shard's own records whose name starts with `prefix`, in order
    /// and including pending writes.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn own_first(
        &self,
        prefix: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
        self.own_from(prefix, prefix, limit)
    }

    /// Reads records like [`Transaction::own_first`], starting at the name `from`. A caller that
    /// repeatedly deletes the first records should pass how far it has deleted them. Otherwise, the
    /// read visits every tombstone.
    ///
    /// # Errors
    /// See [`Reader::get`].
    pub fn own_from(
        &self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
        let mut bounds = key::bounds_of_prefix(TableId::default(), RowKind::Plain, prefix);
        bounds.lower = bounds.lower.max(key::own(from));
        let mut found = Vec::new();
        if limit > 0 {
            self.visit_raw(&bounds, |raw, stored| {
                found.push((key::key_of_row(raw).unwrap_or_default().to_vec(), stored));
                Ok(if found.len() < limit {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            })?;
        }
        Ok(found)
    }

    /// Returns the first raw key in a range and its value, including pending writes.
    fn first_raw(&self, bounds: &Bounds) -> Result<Option<(Vec<u8>, Bytes)>, StoreError> {
        let mut first = None;
        self.visit_raw(bounds, |raw, stored| {
            first = Some((raw.to_vec(), stored));
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }
}

/// Returns at most `limit` of the shard's own records whose name starts with `prefix`, in order.
///
/// # Errors
/// See [`Reader::get`].
pub fn own_records(
    shard: &dyn Reader,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
    Transaction::new(shard).own_first(prefix, limit)
}

fn merged<'s>(states: impl Iterator<Item = &'s [u8]>) -> Result<Vec<u8>, StoreError> {
    row::merge_states(states)
        .ok_or_else(|| merge_error(&"the operand does not match the stored state"))
}

fn merge_error(reason: &dyn std::fmt::Display) -> StoreError {
    StoreError::Io { operation: "merge", detail: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Cursor;

    /// A shard whose files cannot be read, and the cursor over it.
    struct Damaged;

    impl Reader for Damaged {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.status().map(|()| None)
        }

        fn multi_get(&self, _: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
            self.status().map(|()| Vec::new())
        }

        fn cursor(&self, _: Bounds) -> Box<dyn Cursor + '_> {
            Box::new(Self)
        }
    }

    impl Cursor for Damaged {
        fn seek(&mut self, _: &[u8]) {}
        fn seek_for_prev(&mut self, _: &[u8]) {}
        fn seek_to_first(&mut self) {}
        fn seek_to_last(&mut self) {}
        fn next(&mut self) {}
        fn prev(&mut self) {}

        fn item(&self) -> Option<(&[u8], &[u8])> {
            None
        }

        fn status(&self) -> Result<(), StoreError> {
            Err(merge_error(&"a bad block"))
        }
    }

    #[test]
    fn pending_rows_do_not_hide_that_stored_ones_cannot_be_read() {
        let table = TableRef::new(TableId::new(16), RowKind::Plain);
        let mut transaction = Transaction::new(&Damaged);
        transaction.batch.put(key::row(table.id, b"k"), Vec::new());
        transaction.put_own(b"name", Vec::new());
        let bounds = key::bounds_of_prefix(table.id, table.kind, b"");
        assert!(transaction.visit_raw(&bounds, |_, _| Ok(ControlFlow::Break(()))).is_err());
        assert!(transaction.first_raw(&bounds).is_err());
        assert!(transaction.own_first(b"", 1).is_err());
    }
}
