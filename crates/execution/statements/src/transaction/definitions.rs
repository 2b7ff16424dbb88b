//! The tables as a transaction and each of its savepoints see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use breccia_node::typed::{BlockTables, TableNames};
use breccia_node::{Identity, Node};
use breccia_postgres_dialect::{Catalog, UserTable};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_reader::overlay::Overlay;
use breccia_resources::memory::Reservation;
use breccia_schema::{Object, Schema};
use breccia_sql::Sql;
use breccia_sql::postgres::user_table;
use breccia_types::{RequestError, TableId};

use super::{Transaction, conflict};
use crate::errors::definite;
use crate::{Request, Statements};

/// The most names that the views of all savepoints may have together.
const SAVED_NAMES_MAX: usize = 32_768;
/// The estimated memory of a name, a relation or a column in a view or a catalog.
const ITEM_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Definitions {
    /// `None` while the transaction sees the same tables as everyone.
    view: Option<Arc<TableNames>>,
    /// The distinct views of savepoints, each by its first mark.
    saved: BTreeMap<u64, Arc<TableNames>>,
    tables: Option<Arc<BlockTables>>,
    /// Every private copy so far, with the stamp of the last change that its shards have stored.
    pub(super) copies: BTreeMap<TableId, u64>,
    /// The private copies whose shards have received rows.
    pub(super) filled: BTreeSet<TableId>,
    /// The tables that were altered only because a change to another one entailed it.
    pub(super) entailed: BTreeSet<TableId>,
    catalog: Option<CachedCatalog>,
}

struct CachedCatalog {
    shared: Arc<Catalog>,
    view: Arc<TableNames>,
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
        let node = self.node.catalog().with_names(Arc::clone(&view));
        let all = describe(
            &node.asked_by(Identity::Internal),
            &view,
            shared.complete(),
            earlier.complete(),
        );
        let user = node.access().signed_in();
        let mut tables = all.clone();
        tables.retain(|table| {
            user.as_ref().is_none_or(|user| user.sees(&table.name))
                || table.object().is_some_and(Object::is_public)
                || shared.table(&table.name).is_some_and(|known| known.id == table.id)
        });
        let build = |tables| Catalog::new(tables).with_unlisted(shared.unlisted().clone());
        let own = if all == earlier.complete().tables()
            && tables.len() == earlier.tables().len()
            && shared.unlisted() == earlier.unlisted()
        {
            earlier
        } else if tables.len() == all.len() {
            Arc::new(build(all))
        } else {
            Arc::new(build(tables).with_complete(Arc::new(build(all))))
        };
        let memory = self.memory.account().reservation();
        memory.set(ITEM_BYTES * (definitions.saved_weight() + catalog_weight(&view, &own)));
        definitions.catalog =
            Some(CachedCatalog { shared, view, revision, own: Arc::clone(&own), _memory: memory });
        own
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
        self.definitions.lock().view.clone()
    }

    /// Returns the schema of a table, which is its draft if the transaction has altered it.
    pub(crate) fn schema_of(&self, table: TableId) -> Option<Arc<Schema>> {
        let drafted = self.names().and_then(|names| names.schema(table).cloned());
        drafted.or_else(|| self.committed_schema(table))
    }

    pub(crate) fn committed_schema(&self, table: TableId) -> Option<Arc<Schema>> {
        self.node.catalog().schema_of(table)
    }

    /// Has the shards enforce the present draft of a table, which must precede any write to it.
    pub(crate) async fn install_draft(&self, table: TableId) -> Result<()> {
        match self.names().filter(|names| names.schema(table).is_some()) {
            Some(names) => self.install(&names, table).await,
            None => Ok(()),
        }
    }

    /// Like [`Transaction::install_draft`], for a view that the transaction does not have yet.
    pub(crate) async fn install(&self, view: &TableNames, table: TableId) -> Result<()> {
        self.tables().install(view, table, self.locks.migrator(0)).await.map_err(
            |error| match error {
                RequestError::SchemaChanged { .. } => conflict("a concurrent change to a table"),
                error => definite(error),
            },
        )
    }

    /// Whether a table is a private copy that has never had a row.
    pub(crate) fn is_unused(&self, table: TableId) -> bool {
        self.is_private(table)
            && !self.has_written(table)
            && !self.definitions.lock().filled.contains(&table)
    }

    pub(crate) fn is_private(&self, table: TableId) -> bool {
        self.definitions.lock().copies.contains_key(&table)
    }

    pub(crate) fn tables(&self) -> Arc<BlockTables> {
        let start = || Arc::new(BlockTables::new(self.node.typed_tables()));
        Arc::clone(self.definitions.lock().tables.get_or_insert_with(start))
    }

    /// Returns a copy of the view, which a statement changes and then passes to `set_view`.
    pub(crate) fn view(&self) -> TableNames {
        self.definitions.lock().view.as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_view(&self, view: TableNames) -> Result<()> {
        self.tick();
        let mut definitions = self.definitions.lock();
        if definitions.saved_weight() > SAVED_NAMES_MAX {
            let message = "the transaction has too many savepoints between definitions of tables";
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        for copy in view.copies() {
            definitions.copies.entry(copy).or_default();
        }
        definitions.view = Some(Arc::new(view));
        Ok(())
    }

    /// Notes that the shards store a change to a private copy that the buffer cannot undo.
    pub(crate) fn note_stored(&self, copy: TableId, stamp: u64) {
        self.definitions.lock().copies.insert(copy, stamp);
    }

    pub(crate) fn note_entailed(&self, table: TableId) {
        self.definitions.lock().entailed.insert(table);
    }

    pub(crate) fn note_filled(&self, copy: TableId) {
        self.definitions.lock().filled.insert(copy);
    }
}

impl Definitions {
    fn saved_weight(&self) -> usize {
        self.saved.values().map(|view| 1 + view.weight()).sum()
    }

    /// An error changes nothing.
    pub(super) fn roll_back_to(&mut self, mark: u64) -> Result<()> {
        let has_changed = |copy| self.copies.get(&copy).is_some_and(|stamp| *stamp > mark);
        if let Some(view) = self.view_at(mark)
            && let Some(name) = view.all().find(|name| view.copy(name).is_some_and(has_changed))
        {
            let what = format!("undoing a large load of the new table \"{name}\"");
            let hint = "Roll back the transaction, or to a savepoint that is older than the table.";
            return Err(Error::unsupported(what).with_hint(hint));
        }
        self.return_to(mark);
        Ok(())
    }

    /// Drops the views that are newer than a savepoint, and with them their copies and drafts.
    pub(super) fn return_to(&mut self, mark: u64) {
        self.view = self.view_at(mark).cloned();
        self.saved.retain(|saved, _| *saved <= mark);
        self.catalog = None;
    }

    fn view_at(&self, mark: u64) -> Option<&Arc<TableNames>> {
        self.saved.range(..=mark).next_back().map(|(_, view)| view)
    }
}

/// Returns the tables of `shared` as a view has changed them. `node` has the names of the view.
fn describe(
    node: &Node,
    view: &TableNames,
    shared: &Catalog,
    earlier: &Catalog,
) -> Vec<Arc<UserTable>> {
    let known = node.catalog().known_tables();
    let mut own = BTreeSet::from_iter(view.altered().map(|(_, name)| name));
    let mut tables = shared.tables().to_vec();
    tables.retain(|table| !view.contains(&table.name) && !own.contains(table.name.as_str()));
    own.extend(view.all().filter(|name| view.is_held(name)));
    for name in own {
        let position = known.binary_search_by(|table| table.name.as_str().cmp(name));
        let found = position.ok().and_then(|position| known.get(position));
        let described = found.map(|table| Arc::new(user_table(node, table)));
        // If an expired copy vanished, `create table if not exists` would conceal the loss.
        tables.extend(described.or_else(|| earlier.table(name).cloned()));
    }
    tables.sort_by_key(|table| table.id);
    tables
}

/// Each table has a key and often a sequence. The columns of unchanged tables are shared.
fn catalog_weight(view: &TableNames, catalog: &Catalog) -> usize {
    let weights = catalog.tables().iter().map(|table| {
        let is_own = view.contains(&table.name) || view.schema(TableId::new(table.id)).is_some();
        3 + table.indexes.len() + if is_own { table.columns.len() } else { 0 }
    });
    weights.sum()
}
