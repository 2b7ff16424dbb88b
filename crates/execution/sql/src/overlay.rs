//! The rows that an open transaction has written, as its queries see them.
//!
//! The shards skip the keys that the transaction has changed, and the receiving node supplies their
//! rows. Above `read committed`, it supplies all rows. Queries add the stored values on which their
//! results depend to the transaction's [`Reads`].

mod reads;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_schema::Schema;
use breccia_types::kv::Row;
use breccia_types::{Table, TableId};
use bytes::Bytes;

pub use self::reads::{Reads, Seen};
use crate::cut::StagePlan;
use crate::ranges::KeySet;
use crate::relation::Source;
use crate::view::View;

/// A transaction's view of the tables. A clone keeps the current rows, but shares the [`Reads`].
#[derive(Debug, Clone, Default)]
pub struct Overlay {
    tables: Arc<BTreeMap<TableId, BTreeMap<Bytes, BufferedRow>>>,
    reads: Arc<Reads>,
    is_repeatable: bool,
}

/// A row that a transaction has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferedRow {
    /// The new value, or `None` if the row is deleted.
    pub value: Option<Bytes>,
    /// The committed value from which `value` was computed.
    pub stored: Option<Bytes>,
    /// The revision of the schema under which `value` was computed, if the table has one.
    pub revision: Option<u64>,
}

impl Overlay {
    /// Chooses whether queries record all their reads, and so may read only by key.
    pub const fn set_repeatable(&mut self, is_repeatable: bool) {
        self.is_repeatable = is_repeatable;
    }

    /// Whether the isolation level is above `read committed`.
    #[must_use]
    pub const fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }

    /// The stored values that the commit must guard.
    #[must_use]
    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// Returns the entry for a key in its stored form, and records no read.
    #[must_use]
    pub fn get(&self, table: TableId, key: &[u8]) -> Option<&BufferedRow> {
        self.tables.get(&table)?.get(key)
    }

    /// Sets or removes an entry, and returns the previous one. If a clone still shares the entries,
    /// this copies them all.
    pub fn set(
        &mut self,
        table: TableId,
        key: Bytes,
        row: Option<BufferedRow>,
    ) -> Option<BufferedRow> {
        let rows = Arc::make_mut(&mut self.tables).entry(table).or_default();
        match row {
            Some(row) => rows.insert(key, row),
            None => rows.remove(&key),
        }
    }

    /// Whether the shards alone cannot serve a read of these keys.
    pub(crate) fn affects(&self, table: TableId, keys: &KeySet) -> bool {
        self.is_repeatable || self.within(table, keys).next().is_some()
    }

    /// The keys of a stage that the shards must skip, in ascending order.
    pub(crate) fn hidden_keys(&self, stage: &StagePlan) -> Vec<Bytes> {
        if self.is_repeatable {
            return stage.keys.single_keys().unwrap_or_default();
        }
        self.within(stage.scan.table.id, &stage.keys).map(|(key, _)| key.clone()).collect()
    }

    /// The rows of [`Overlay::hidden_keys`]. The caller must check the user's permissions first.
    pub(crate) async fn substitutes(&self, node: &Node, stage: &StagePlan) -> Result<Vec<Row>> {
        let scan = &stage.scan;
        let table = &scan.table;
        self.reads.register(table);
        if scan.view != View::Present && self.affects(table.id, &stage.keys) {
            return Err(Error::unsupported(
                "a table function over rows that the transaction has written, or above READ \
                 COMMITTED,",
            ));
        }
        let mut rows = Vec::new();
        if self.is_repeatable {
            let mut keys = stage.keys.single_keys().ok_or_else(|| not_by_key(table))?;
            keys.retain(|key| self.get(table.id, key).is_none());
            let found = self.reads.read(node, table, &keys).await?;
            // A get also accepts the short spelling of a key, but `_key` does not equal that.
            for (row, key) in found.into_iter().zip(keys) {
                rows.extend(row.filter(|row| row.key == key));
            }
        }
        // The edits themselves determine whether their rows exist.
        let reads_values = scan.sources.iter().any(|source| *source != Source::Key);
        let reads_version = scan.sources.contains(&Source::Version);
        for (key, buffered) in self.within(table.id, &stage.keys) {
            if reads_version && buffered.value.is_some() {
                return Err(Error::unsupported("reading the _version of an uncommitted row"));
            }
            if reads_values {
                self.read_back(table, scan.typed.as_deref(), key, buffered)?;
            }
            rows.extend(row_of(key, buffered.value.as_ref()));
        }
        Ok(rows)
    }

    /// Records that a query, planned for `schema`, depends on the value of a buffered row.
    pub(crate) fn read_back(
        &self,
        table: &Arc<Table>,
        schema: Option<&Schema>,
        key: &Bytes,
        row: &BufferedRow,
    ) -> Result<()> {
        if row.value.is_none() {
            return Ok(());
        }
        if row.revision != schema.map(|schema| schema.revision) {
            return Err(table_changed());
        }
        self.reads.record(table, key, row.stored.as_ref())
    }

    /// Records a result row of `for update`. `columns` has `_key` and `_value` for each table.
    pub(crate) fn lock(&self, tables: &[u32], columns: &[Value]) -> Result<()> {
        for (id, [key, value]) in tables.iter().zip(columns.as_chunks::<2>().0) {
            let table = self.reads.note_locked(TableId::new(*id)).ok_or_else(table_changed)?;
            let key = Bytes::copy_from_slice(key.text()?.as_bytes());
            // Other rows were recorded when this node supplied them.
            if !self.is_repeatable && self.get(table.id, &key).is_none() {
                let value = Bytes::copy_from_slice(value.text()?.as_bytes());
                self.reads.record(&table, &key, Some(&value))?;
            }
        }
        Ok(())
    }

    fn within(
        &self,
        table: TableId,
        keys: &KeySet,
    ) -> impl Iterator<Item = (&Bytes, &BufferedRow)> {
        self.tables.get(&table).into_iter().flat_map(move |rows| {
            keys.ranges().into_iter().flat_map(move |range| {
                let from = range.from.map_or(Bound::Unbounded, Bound::Included);
                let to = range.to.map_or(Bound::Unbounded, Bound::Excluded);
                rows.range::<Bytes, _>((from, to))
            })
        })
    }
}

pub(crate) fn row_of(key: &Bytes, value: Option<&Bytes>) -> Option<Row> {
    Some(Row { key: key.clone(), value: value?.clone(), expires_at: None, version: None })
}

fn not_by_key(table: &Table) -> Error {
    let what = format!("reading \"{}\" by a predicate above READ COMMITTED", table.name);
    Error::unsupported(what).with_hint(
        "Compare every column of the primary key with constants, or use READ COMMITTED with \
         SELECT FOR UPDATE.",
    )
}

fn table_changed() -> Error {
    let message = "could not serialize access because a table was altered or replaced";
    Error::new(SqlState::SERIALIZATION_FAILURE, message).with_hint("Retry the transaction.")
}
