//! The rows that an open transaction has written, as its queries see them.
//!
//! A query ignores the stored rows that the transaction has changed, and the receiving node supplies
//! the new ones. The shards themselves add the rows that it has spilled. Above `read committed`, the
//! stored rows are those of the transaction's snapshot.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use breccia_lookup::KeySet;
use breccia_node::typed::TableNames;
use breccia_node::{OwnSpills, TransactionSnapshot};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Schema, committed_revision};
use breccia_types::kv::Row;
use breccia_types::{Table, TableId};
use bytes::Bytes;

/// A transaction's view of the tables. A clone keeps the current rows.
#[derive(Debug, Clone, Default)]
pub struct Overlay {
    tables: Arc<BTreeMap<TableId, BTreeMap<Bytes, BufferedRow>>>,
    spills: OwnSpills,
    snapshot: Option<Arc<TransactionSnapshot>>,
    /// The transaction's private copies, which no snapshot has.
    names: Option<Arc<TableNames>>,
}

/// A row that a transaction has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferedRow {
    /// The new value, or `None` if the row is deleted.
    pub value: Option<Bytes>,
    /// The revision of the schema under which `value` was computed, if the table has one.
    pub revision: Option<u64>,
}

impl BufferedRow {
    /// Checks that a query which was planned for `schema` can decode the value.
    ///
    /// # Errors
    /// 40001 if the table has been altered since the row was written.
    pub fn check_schema(&self, schema: Option<&Schema>) -> Result<()> {
        if self.value.is_none() || self.revision == schema.map(|schema| schema.revision) {
            return Ok(());
        }
        let message = "could not serialize access because a table was altered or replaced";
        Err(Error::new(SqlState::SERIALIZATION_FAILURE, message)
            .with_hint("Retry the transaction."))
    }
}

impl Overlay {
    /// Sets the snapshot that later queries read.
    pub fn set_snapshot(&mut self, snapshot: Option<Arc<TransactionSnapshot>>) {
        self.snapshot = snapshot;
    }

    /// Sets the spills that later queries read.
    pub fn set_spills(&mut self, spills: OwnSpills) {
        self.spills = spills;
    }

    /// The writes that the transaction has moved to the shards.
    #[must_use]
    pub const fn spills(&self) -> &OwnSpills {
        &self.spills
    }

    /// Whether the shards have some of the transaction's writes to a table.
    #[must_use]
    pub fn has_spilled(&self, table: TableId) -> bool {
        self.spills.iter().any(|spill| spill.table.id == table)
    }

    /// Removes the entries of a table.
    pub fn clear(&mut self, table: TableId) {
        if self.tables.contains_key(&table) {
            Arc::make_mut(&mut self.tables).remove(&table);
        }
    }

    /// Returns a view in which these names have private copies.
    #[must_use]
    pub fn with_names(self, names: Option<Arc<TableNames>>) -> Self {
        Self { names, ..self }
    }

    /// The names that have private copies, if there are any.
    #[must_use]
    pub const fn names(&self) -> Option<&Arc<TableNames>> {
        self.names.as_ref()
    }

    /// The snapshot of a transaction above `read committed`.
    #[must_use]
    pub const fn snapshot(&self) -> Option<&Arc<TransactionSnapshot>> {
        self.snapshot.as_ref()
    }

    /// Returns the snapshot from which a table must be read, unless its present rows count.
    #[must_use]
    pub fn snapshot_of(&self, table: &Table) -> Option<&Arc<TransactionSnapshot>> {
        let is_own = self.names.as_ref().is_some_and(|it| it.copy(&table.name) == Some(table.id));
        self.snapshot.as_ref().filter(|_| !is_own)
    }

    /// Like [`Overlay::snapshot_of`], for a read that is planned for a revision of the schema.
    ///
    /// # Errors
    /// 40001 if the snapshot does not have that table with that schema.
    pub fn checked_snapshot_of(
        &self,
        table: &Table,
        revision: Option<u64>,
    ) -> Result<Option<&Arc<TransactionSnapshot>>> {
        let snapshot = self.snapshot_of(table);
        let name = self.names.as_ref().map_or(&*table.name, |it| it.stored_name(&table.name));
        if snapshot.is_none_or(|it| it.has(table.id, name, revision.map(committed_revision))) {
            return Ok(snapshot);
        }
        let message = format!(
            "could not serialize access because \"{}\" was created, altered or replaced after the \
             transaction took its snapshot",
            table.name
        );
        Err(Error::new(SqlState::SERIALIZATION_FAILURE, message)
            .with_hint("Retry the transaction."))
    }

    /// Returns the entry for a key in its stored form.
    #[must_use]
    pub fn get(&self, table: TableId, key: &[u8]) -> Option<&BufferedRow> {
        self.entry(table, key).map(|(_, row)| row)
    }

    pub(crate) fn entry(&self, table: TableId, key: &[u8]) -> Option<(&Bytes, &BufferedRow)> {
        self.tables.get(&table)?.get_key_value(key)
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

    /// Whether the transaction has written any of these keys.
    pub fn affects(&self, table: TableId, keys: &KeySet) -> bool {
        self.within(table, keys).next().is_some()
    }

    /// Lists the entries for some keys, in ascending order.
    pub fn within<'o>(
        &'o self,
        table: TableId,
        keys: &KeySet,
    ) -> impl Iterator<Item = (&'o Bytes, &'o BufferedRow)> + use<'o> {
        let rows = self.tables.get(&table).map(|rows| (rows, keys.ranges()));
        rows.into_iter().flat_map(|(rows, ranges)| {
            ranges.into_iter().flat_map(move |range| {
                let from = range.from.map_or(Bound::Unbounded, Bound::Included);
                let to = range.to.map_or(Bound::Unbounded, Bound::Excluded);
                rows.range::<Bytes, _>((from, to))
            })
        })
    }
}

/// Returns the row with this value, if there is one.
pub fn row_of(key: &Bytes, value: Option<&Bytes>) -> Option<Row> {
    Some(Row { key: key.clone(), value: value?.clone(), expires_at: None, version: None })
}
