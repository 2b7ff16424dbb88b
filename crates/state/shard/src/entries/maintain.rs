//! Moves the entries of the rows that a command has changed.
//!
//! The transaction captures every write to an indexed table, so no service needs to know about
//! indexes, and a write that a command undoes leaves no trace in them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_store::{Bounds, Replaced, ReplacedRow, StoreError, Transaction, key};
use breccia_types::kv::Direction;
use breccia_types::{Level, TableId};
use bytes::Bytes;

use super::{Encoder, StoredEntry, bounds_of_index};
use crate::builds;
use crate::rules::IndexRule;

/// The indexes whose entries a shard maintains, whether or not they are built. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct IndexedTables {
    rules: Arc<BTreeMap<TableId, IndexRule>>,
    /// The keys of `rules`, unless there are none.
    captured: Option<Arc<BTreeSet<TableId>>>,
}

/// Maintains the entries during one transaction.
pub(crate) struct Maintainer {
    tables: IndexedTables,
    level: Level,
    /// The encoders for the tables that the transaction has written to.
    encoders: BTreeMap<TableId, Vec<Encoder>>,
}

/// The stored value of a row, or of its newest version, before and after a command.
#[derive(Default)]
struct RowChange {
    before: Option<Bytes>,
    after: Option<Bytes>,
}

impl IndexedTables {
    /// Reads the indexes that a shard has installed.
    pub(crate) fn of(transaction: &Transaction<'_>) -> Result<Self, StoreError> {
        let rules = builds::installed(transaction)?;
        let captured = (!rules.is_empty()).then(|| Arc::new(rules.keys().copied().collect()));
        Ok(Self { rules: Arc::new(rules), captured })
    }
}

impl Maintainer {
    /// Starts to capture the transaction's writes to indexed tables.
    pub(crate) fn start(
        tables: IndexedTables,
        level: Level,
        transaction: &mut Transaction<'_>,
    ) -> Self {
        transaction.capture_previous(tables.captured.clone());
        Self { tables, level, encoders: BTreeMap::new() }
    }

    pub(crate) fn into_tables(self) -> IndexedTables {
        self.tables
    }

    /// Updates the entries after a command: first for its range deletions, and then for its rows.
    pub(crate) fn update(&mut self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        if self.tables.captured.is_none() {
            return Ok(());
        }
        let Some(Replaced { ranges, rows }) = transaction.take_replaced() else { return Ok(()) };
        for range in &ranges {
            self.on_range_deleted(transaction, range)?;
        }
        // A row that is written back after its table was emptied has lost its entries.
        let rewrites_all = !ranges.is_empty();
        for rows in rows.chunk_by(|a, b| key::table_of(&a.raw) == key::table_of(&b.raw)) {
            self.on_rows_written(transaction, rows, rewrites_all)?;
        }
        Ok(())
    }

    /// Writes the raw keys and stored values of distinct rows that do not exist in a plain table,
    /// together with their entries.
    pub(crate) fn insert(
        &mut self,
        transaction: &mut Transaction<'_>,
        table: TableId,
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<(), StoreError> {
        let mut written = Vec::new();
        for encoder in self.encoders_of(table) {
            for (raw, stored) in &rows {
                let row_key = key::key_of_row(raw).unwrap_or_default();
                let entry = encoder.entry_of_stored(row_key, stored, transaction.timestamp())?;
                written.extend(entry.map(StoredEntry::into_raw));
            }
        }
        written.sort_unstable();
        written.extend(rows);
        transaction.capture_previous(None);
        transaction.put_distinct(written);
        transaction.capture_previous(self.tables.captured.clone());
        Ok(())
    }

    fn encoders_of(&mut self, id: TableId) -> &mut [Encoder] {
        let Some(rule) = self.tables.rules.get(&id) else { return &mut [] };
        let encoder = |index| Encoder::new(rule.table(id), rule.partition, index, self.level);
        self.encoders.entry(id).or_insert_with(|| rule.indexes.iter().map(encoder).collect())
    }

    /// Deletes all entries of a table that was emptied. The entries of a smaller range are scattered
    /// and may be many, so they remain until the index is swept.
    fn on_range_deleted(
        &self,
        transaction: &mut Transaction<'_>,
        range: &Bounds,
    ) -> Result<(), StoreError> {
        let Some(id) = key::table_of(&range.lower) else { return Ok(()) };
        let Some(rule) = self.tables.rules.get(&id) else { return Ok(()) };
        let row_key = |raw: &[u8]| {
            if key::table_of(raw) != Some(id) {
                None
            } else if rule.is_versioned {
                key::key_of_versions(raw)
            } else {
                key::key_of_row(raw).map(<[u8]>::to_vec)
            }
        };
        let kind = rule.table(id).kind;
        let is_whole_table = range.lower <= key::position(id, kind, &[])
            && range.upper >= key::bounds_of_prefix(id, kind, &[]).upper;
        let from = row_key(&range.lower).unwrap_or_default();
        let to = row_key(&range.upper);
        for index in &rule.indexes {
            if is_whole_table {
                transaction.delete_raw_range(bounds_of_index(index.id));
            } else {
                builds::on_range_deleted(transaction, index.id, &from, to.as_deref())?;
            }
        }
        Ok(())
    }

    /// Updates the entries for writes to one table, which are sorted by their raw keys.
    fn on_rows_written(
        &mut self,
        transaction: &mut Transaction<'_>,
        rows: &[ReplacedRow],
        rewrites_all: bool,
    ) -> Result<(), StoreError> {
        let Some(id) = rows.first().and_then(|row| key::table_of(&row.raw)) else { return Ok(()) };
        let is_versioned = self.tables.rules.get(&id).is_some_and(|rule| rule.is_versioned);
        let encoders = self.encoders_of(id);
        if is_versioned {
            for versions in rows.chunk_by(|a, b| without_version(a) == without_version(b)) {
                let shared = versions.first().and_then(without_version);
                let Some(row_key) = shared.and_then(key::key_of_versions) else { continue };
                let change = RowChange::of_versions(transaction, id, &row_key, versions)?;
                change.move_entries(transaction, encoders, &row_key, rewrites_all)?;
            }
        } else {
            for row in rows {
                let row_key = key::key_of_row(&row.raw).unwrap_or_default();
                let change = RowChange {
                    before: transaction.previous(row)?,
                    after: transaction.get_raw(&row.raw)?,
                };
                change.move_entries(transaction, encoders, row_key, rewrites_all)?;
            }
        }
        Ok(())
    }
}

impl RowChange {
    /// Finds the newest version of a row with and without the versions that a command has written.
    ///
    /// Compaction cannot change the resulting entries: retention never drops the newest version, and
    /// once that has expired, all older ones have too.
    fn of_versions(
        transaction: &Transaction<'_>,
        table: TableId,
        row_key: &[u8],
        written: &[ReplacedRow],
    ) -> Result<Self, StoreError> {
        let mut change = Self::default();
        let versions = key::bounds_of_versions(table, row_key);
        transaction.scan_raw::<StoreError>(&versions, Direction::Forward, |raw, stored| {
            change.after.get_or_insert_with(|| Bytes::copy_from_slice(stored));
            change.before = match written.binary_search_by(|row| row.raw.as_slice().cmp(raw)) {
                Ok(at) => written.get(at).map_or(Ok(None), |row| transaction.previous(row))?,
                Err(_) => Some(Bytes::copy_from_slice(stored)),
            };
            let is_found = change.before.is_some();
            Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(change)
    }

    /// Replaces the row's entry in each index. An entry that stays the same is not written, unless
    /// `rewrites_all` is set: it exists already, or a build has yet to reach the row.
    fn move_entries(
        &self,
        transaction: &mut Transaction<'_>,
        encoders: &mut [Encoder],
        row_key: &[u8],
        rewrites_all: bool,
    ) -> Result<(), StoreError> {
        let now = transaction.timestamp();
        for encoder in encoders {
            let mut entry_of = |stored: Option<&Bytes>| {
                stored.map_or(Ok(None), |stored| encoder.entry_of_stored(row_key, stored, now))
            };
            let old = entry_of(self.before.as_ref())?;
            let new = entry_of(self.after.as_ref())?;
            if old == new && !rewrites_all {
                continue;
            }
            // If only the expiry differs, the put replaces the pending deletion.
            if let Some(old) = old {
                transaction.delete_raw(old.raw, 0);
            }
            if let Some(new) = new {
                new.put(transaction);
            }
        }
        Ok(())
    }
}

fn without_version(row: &ReplacedRow) -> Option<&[u8]> {
    key::split_version(&row.raw).map(|(shared, _)| shared)
}
