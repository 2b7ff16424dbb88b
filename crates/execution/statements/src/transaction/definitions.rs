//! The tables as a transaction sees them, and the changes that its rollbacks cannot undo.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_node::typed::{BlockTables, CopyPurpose, TableNames};
use breccia_postgres_dialect::{Catalog, UserTable};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_reader::overlay::Overlay;
use breccia_resources::memory::Reservation;
use breccia_schema::{ColumnId, Schema};
use breccia_sql::Sql;
use breccia_sql::postgres::user_table;
use breccia_types::{RequestError, Table, TableId};

use super::Transaction;
use crate::errors::partly_done;
use crate::{Request, Statements};

/// The most names that the views of all savepoints may have together.
const SAVED_NAMES_MAX: usize = 32_768;
/// The estimated memory of a name, a relation or a column in a view or a catalog.
const ITEM_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Definitions {
    /// `None` while the transaction sees the same tables as everyone.
    pub(super) view: Option<Arc<View>>,
    /// The distinct views of savepoints, each by its first mark.
    saved: BTreeMap<u64, Arc<View>>,
    tables: Option<Arc<BlockTables>>,
    /// Every private copy so far, with the stamp of the last change that its shards have stored.
    pub(super) copies: BTreeMap<TableId, u64>,
    /// The private copies whose shards have received rows.
    pub(super) filled: BTreeSet<TableId>,
    /// The live tables that were changed at once, with the stamp of the last such change.
    pub(super) changed_at_once: BTreeMap<String, u64>,
    /// The schemas of live tables before the transaction altered them.
    pub(super) first_schemas: BTreeMap<TableId, Arc<Schema>>,
    /// The error of an early commit of rows whose outcome is unknown.
    doubt: Option<Error>,
    /// Whether the current statement has committed rows, in any of its attempts.
    has_committed_early: bool,
    catalog: Option<CachedCatalog>,
}

/// The definitions that wait for the commit.
#[derive(Clone, Default)]
pub(crate) struct View {
    pub(crate) names: Arc<TableNames>,
    pub(crate) dropped_columns: BTreeMap<TableId, BTreeSet<ColumnId>>,
}

struct CachedCatalog {
    shared: Arc<Catalog>,
    view: Arc<View>,
    /// The revision of the cluster state, because `shared` does not change with private copies.
    revision: u64,
    own: Arc<Catalog>,
    /// Also covers the saved views, which grow only when the catalog changes.
    _memory: Reservation,
}

impl Statements {
    /// Returns an executor for the tables of a request's transaction, if they differ from ours.
    pub(crate) fn within(&self, request: Request<'_>) -> Option<Box<Self>> {
        let node = self.node.catalog().with_names(request.transaction?.names()?);
        Some(Box::new(Self { sql: self.sql.at(node.clone()), node, overlay: None }))
    }
}

impl Transaction {
    /// Returns an engine whose queries see the transaction's present tables and rows.
    #[must_use]
    pub fn reader(&self, sql: &Sql) -> Sql {
        self.reader_over(sql, self.overlay())
    }

    pub(crate) fn reader_over(&self, sql: &Sql, overlay: Overlay) -> Sql {
        let own = self.names().map(|names| sql.at(self.node.catalog().with_names(names)));
        own.unwrap_or_else(|| sql.clone()).with_overlay(overlay)
    }

    /// Applies the transaction's definitions to its user's catalog. The result is the same `Arc`
    /// while no table changes.
    #[must_use]
    pub fn catalog(&self, shared: Arc<Catalog>) -> Arc<Catalog> {
        let mut definitions = self.definitions.lock();
        let Some(view) = definitions.view.clone() else { return shared };
        let revision = self.node.catalog().state_revision();
        if let Some(cached) = &definitions.catalog
            && cached.revision == revision
            && Arc::ptr_eq(&cached.shared, &shared)
            && Arc::ptr_eq(&cached.view, &view)
        {
            return Arc::clone(&cached.own);
        }
        let earlier = definitions.catalog.take().map(|cached| cached.own).unwrap_or_default();
        let tables = self.describe(&view, &shared, &earlier);
        let own = if tables == earlier.tables() && shared.unlisted() == earlier.unlisted() {
            earlier
        } else {
            Arc::new(Catalog::new(tables).with_unlisted(shared.unlisted().clone()))
        };
        let memory = self.memory.account().reservation();
        memory.set(ITEM_BYTES * (definitions.saved_weight() + view.catalog_weight(&own)));
        definitions.catalog =
            Some(CachedCatalog { shared, view, revision, own: Arc::clone(&own), _memory: memory });
        own
    }

    fn describe(&self, view: &View, shared: &Catalog, earlier: &Catalog) -> Vec<Arc<UserTable>> {
        let node = self.node.catalog().with_names(Arc::clone(&view.names));
        let known = node.catalog().known_tables();
        let mut tables = shared.tables().to_vec();
        tables.retain(|table| !view.names.contains(&table.name));
        for name in view.names.all().filter(|name| view.names.copy(name).is_some()) {
            let position = known.binary_search_by(|table| table.name.as_str().cmp(name));
            let copy = position.ok().and_then(|position| known.get(position));
            let described = copy.map(|copy| Arc::new(user_table(&node, copy)));
            // If an expired copy vanished, `create table if not exists` would conceal the loss.
            tables.extend(described.or_else(|| earlier.table(name).cloned()));
        }
        for table in &mut tables {
            if let Some(dropped) = view.dropped_columns.get(&TableId::new(table.id)) {
                Arc::make_mut(table).hide_dropped(dropped);
            }
        }
        tables.sort_by_key(|table| table.id);
        tables
    }

    /// Returns a mark for [`Transaction::roll_back_to`], and keeps the present tables for it.
    #[must_use]
    pub fn savepoint(&self) -> u64 {
        let mark = self.hold_mark();
        let Definitions { view, saved, .. } = &mut *self.definitions.lock();
        if let Some(view) = view
            && saved.last_key_value().is_none_or(|(_, last)| !Arc::ptr_eq(last, view))
        {
            saved.insert(mark, Arc::clone(view));
        }
        mark
    }

    pub(crate) fn names(&self) -> Option<Arc<TableNames>> {
        self.definitions.lock().view.as_ref().map(|view| Arc::clone(&view.names))
    }

    pub(crate) fn is_private(&self, table: TableId) -> bool {
        self.definitions.lock().copies.contains_key(&table)
    }

    pub(crate) fn tables(&self) -> Arc<BlockTables> {
        let start = || Arc::new(BlockTables::new(self.node.typed_tables()));
        Arc::clone(self.definitions.lock().tables.get_or_insert_with(start))
    }

    /// Returns a copy of the view, which a statement changes and then passes to `set_view`.
    pub(crate) fn view(&self) -> View {
        self.definitions.lock().view.as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_view(&self, view: View) -> Result<()> {
        self.tick();
        let mut definitions = self.definitions.lock();
        if definitions.saved_weight() > SAVED_NAMES_MAX {
            let message = "the transaction has too many savepoints between definitions of tables";
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        for copy in view.names.copies() {
            definitions.copies.entry(copy).or_default();
        }
        definitions.view = Some(Arc::new(view));
        Ok(())
    }

    /// Notes that the shards store a change to a private copy that the buffer cannot undo.
    pub(crate) fn note_stored(&self, copy: TableId, stamp: u64) {
        self.definitions.lock().copies.insert(copy, stamp);
    }

    pub(crate) fn note_filled(&self, copy: TableId) {
        self.definitions.lock().filled.insert(copy);
    }

    /// Makes every later rollback report this error, so that the transaction cannot continue.
    pub(crate) fn note_doubt(&self, error: Error) {
        self.definitions.lock().doubt = Some(error);
    }

    /// Notes that the current statement has committed buffered rows.
    pub(crate) fn note_early_commit(&self) {
        self.definitions.lock().has_committed_early = true;
    }

    pub(crate) fn forget_early_commit(&self) {
        self.definitions.lock().has_committed_early = false;
    }

    /// Returns the error that ends a definition: 40003 if one of its attempts has committed rows.
    #[must_use]
    pub fn definition_error(&self, cause: Error) -> Error {
        if std::mem::take(&mut self.definitions.lock().has_committed_early) {
            return partly_done(&cause, "the earlier writes to this table");
        }
        cause
    }

    /// Notes that other clients already see a change to a table.
    pub(crate) fn note_changed_at_once(&self, table: &str) {
        let stamp = self.tick();
        self.definitions.lock().changed_at_once.insert(table.to_owned(), stamp);
    }
}

impl Definitions {
    fn saved_weight(&self) -> usize {
        self.saved.values().map(|view| view.weight()).sum()
    }

    /// Returns a warning for each table that keeps a later change. An error changes nothing.
    pub(super) fn roll_back_to(&mut self, mark: u64) -> Result<Vec<Error>> {
        if let Some(error) = &self.doubt {
            return Err(error.clone());
        }
        let view = self.saved.range(..=mark).next_back().map(|(_, view)| Arc::clone(view));
        let has_changed = |copy| self.copies.get(&copy).is_some_and(|stamp| *stamp > mark);
        if let Some(View { names, .. }) = view.as_deref()
            && let Some(name) = names.all().find(|name| names.copy(name).is_some_and(has_changed))
        {
            let what = format!("undoing a load or schema change of the new table \"{name}\"");
            let hint = "Roll back the transaction, or to a savepoint that is older than the table.";
            return Err(Error::unsupported(what).with_hint(hint));
        }
        self.saved.retain(|saved, _| *saved <= mark);
        self.view = view;
        self.has_committed_early = false;
        let kept = self.changed_at_once.iter().filter(|(_, stamp)| **stamp > mark);
        let warnings = kept.map(|(name, _)| {
            let message = format!("table \"{name}\" keeps the changes that took effect at once");
            Error::new(SqlState::WARNING, message)
        });
        Ok(warnings.collect())
    }
}

impl View {
    /// Gives the name of a table to an empty copy, and returns that.
    pub(crate) async fn replace(
        &mut self,
        tables: &BlockTables,
        table: &Table,
        purpose: CopyPurpose,
    ) -> std::result::Result<Arc<Table>, RequestError> {
        let copy = tables.replace(Arc::make_mut(&mut self.names), table, purpose).await?;
        if let Some(columns) = self.dropped_columns.remove(&table.id) {
            self.dropped_columns.insert(copy.id, columns);
        }
        Ok(copy)
    }

    /// Each table has a key and often a sequence. The columns of unchanged tables are shared.
    fn catalog_weight(&self, catalog: &Catalog) -> usize {
        let weights = catalog.tables().iter().map(|table| {
            let is_own = self.names.contains(&table.name)
                || self.dropped_columns.contains_key(&TableId::new(table.id));
            3 + table.indexes.len() + if is_own { table.columns.len() } else { 0 }
        });
        weights.sum()
    }

    fn weight(&self) -> usize {
        1 + self.names.all().len() + self.dropped_columns.values().map(BTreeSet::len).sum::<usize>()
    }
}
