//! Determines the entry that a row has in an index.

use std::ops::ControlFlow;

use breccia_ring::slot_of;
use breccia_store::collection::bitmap;
use breccia_store::{RowRef, StoreError, Transaction, key, row};
use breccia_types::kv::Direction;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Index, Level, Partition, Timestamp};
use bytes::Bytes;

use super::layout::{HEADER_BYTES, ROW_KEY, put_header, put_row_key, put_value};
use crate::cells::{Cell, CellReader, NO_FIELDS, fields_of};

/// The capacity with which the buffer for an entry's key starts.
const KEY_BYTES_TYPICAL: usize = 96;

/// Encodes the entries of one index. The result for a row does not depend on earlier rows.
#[derive(Debug, Clone)]
pub struct Encoder {
    table: TableRef,
    partition: Partition,
    level: Level,
    reader: CellReader,
    /// For each column that is being renamed, the reader's column with the former name.
    formers: Vec<Option<usize>>,
    /// The key that is being encoded, which always starts with the header of the index.
    raw: Vec<u8>,
}

/// The entry of one row in one index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEntry {
    /// The raw key.
    pub raw: Vec<u8>,
    /// The time at which the row, and with it the entry, expires.
    pub expires_at: Option<Timestamp>,
}

impl Encoder {
    /// Creates an encoder for an index of a table with this partition rule, in a shard at this level.
    #[must_use]
    pub fn new(table: TableRef, partition: Partition, index: &Index, level: Level) -> Self {
        let mut raw = Vec::with_capacity(KEY_BYTES_TYPICAL);
        put_header(&mut raw, index.id);
        let mut reader = CellReader::default().at_level(level);
        for column in &index.columns {
            reader.push(&column.name, column.column_type, column.locator.clone());
        }
        let mut formers = Vec::with_capacity(index.columns.len());
        for column in &index.columns {
            formers.push(column.former_name.as_ref().map(|name| {
                reader.push(name, column.column_type, None);
                reader.columns() - 1
            }));
        }
        Self { table, partition, level, reader, formers, raw }
    }

    /// Returns the entry that a row must have at the transaction's timestamp, or `None` if the row
    /// does not exist.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn entry_of(
        &mut self,
        transaction: &Transaction<'_>,
        row_key: &[u8],
    ) -> Result<Option<StoredEntry>, StoreError> {
        let Some(stored) = self.read_row(transaction, row_key)? else { return Ok(None) };
        self.entry_of_stored(row_key, &stored, transaction.timestamp())
    }

    fn read_row(
        &self,
        transaction: &Transaction<'_>,
        row_key: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        if self.table.kind != RowKind::Versioned {
            return transaction.get_raw(&key::row(self.table.id, row_key));
        }
        let versions = key::bounds_of_versions(self.table.id, row_key);
        let mut newest = None;
        transaction.scan_raw(&versions, Direction::Forward, |_, stored| {
            newest = Some(Bytes::copy_from_slice(stored));
            Ok::<_, StoreError>(ControlFlow::Break(()))
        })?;
        Ok(newest)
    }

    /// Returns the entry for the stored value of a row, or of its newest version. A deletion has
    /// none. Neither has a row that has expired by `now`, which other replicas may have dropped.
    ///
    /// # Errors
    /// [`StoreError::UnknownFormat`] if `stored` is not a row.
    pub fn entry_of_stored(
        &mut self,
        row_key: &[u8],
        stored: &[u8],
        now: Timestamp,
    ) -> Result<Option<StoredEntry>, StoreError> {
        let head = row::decode_head(stored)?;
        if head.deleted || head.is_expired(now) {
            return Ok(None);
        }
        self.raw.truncate(HEADER_BYTES);
        // A string in pages gets no values, because its pages change without its row.
        if !row::is_collection(stored) {
            self.put_values(stored.get(head.bytes..).unwrap_or_default());
        } else if !bitmap::is_head(stored) {
            if self.level >= Level::SAFE_DEFAULTS {
                self.put_values(NO_FIELDS);
            } else if let Some(collection) = row::decode(Bytes::copy_from_slice(stored), now)? {
                self.put_values(&collection.value);
            }
        }
        put_row_key(&mut self.raw, row_key);
        self.raw.extend_from_slice(&slot_of(self.partition, row_key).get().to_be_bytes());
        Ok(Some(StoredEntry { raw: self.raw.clone(), expires_at: head.expires_at }))
    }

    /// Whether an entry has the values of a row, given the row as a query reads it.
    ///
    /// The result is not meaningful for an entry without values: a Redis string that is stored in
    /// pages has such an entry even if it fits the columns.
    pub fn matches(&mut self, raw_entry: &[u8], row: RowRef<'_>) -> bool {
        self.raw.truncate(HEADER_BYTES);
        self.put_values(fields_of(self.table.id, row));
        self.raw.push(ROW_KEY);
        raw_entry.starts_with(&self.raw)
    }

    /// Appends the values of all columns to the header, or nothing if the row does not fit them.
    fn put_values(&mut self, value: &[u8]) {
        if self.reader.scan(value).is_err() {
            return;
        }
        for (column, former) in self.formers.iter().enumerate() {
            let former = former.filter(|_| matches!(self.reader.cell(column), Cell::Null));
            let Some(scalar) = self.reader.scalar(former.unwrap_or(column)) else {
                self.raw.truncate(HEADER_BYTES);
                return;
            };
            put_value(&mut self.raw, &scalar);
        }
    }
}

impl StoredEntry {
    /// Writes the entry.
    pub fn put(self, transaction: &mut Transaction<'_>) {
        let (raw, stored) = self.into_raw();
        transaction.put_raw(raw, stored);
    }

    /// Returns the raw key and the stored value.
    pub(crate) fn into_raw(self) -> (Vec<u8>, Vec<u8>) {
        (self.raw, row::encode(&[], self.expires_at))
    }
}
