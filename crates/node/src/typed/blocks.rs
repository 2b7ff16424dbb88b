//! Stages the tables of a transaction block, and keeps them while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};

use breccia_meta::rules::typed::{BlockChange, COPY_LEASE, TypedChange};
use breccia_schema::Schema;
use breccia_types::redis::Database;
use breccia_types::table::{check_name, check_object_name};
use breccia_types::{Partition, RequestError, Table, TableId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{BUSY, Definition, TypedTables, check_schema, table_of, write_of};
use crate::base::names::{Holder, TableNames};
use crate::base::outcome::definite;

type Leases = Mutex<BTreeMap<TableId, Weak<TableId>>>;

/// The private copies of one transaction block. Nothing is visible to others before
/// its migration is published. A copy is discarded when no [`TableNames`] refers to it, when this
/// value is dropped, or within a minute after its node has died. It keeps the node open.
#[derive(Clone)]
pub struct BlockTables {
    pub(super) tables: TypedTables,
    /// The number of indexes that the block has created.
    pub(super) indexes: Arc<AtomicU32>,
    leases: Arc<Leases>,
    _keeper: Arc<DropGuard>,
}

/// The reason why an empty copy takes the place of a table.
pub enum CopyPurpose {
    /// The table's rows are deleted.
    Truncate {
        /// Whether identities start again.
        restarts_identities: bool,
    },
    /// An empty table is loaded, which needs only the permission `write`.
    Load,
    /// The rows are converted to this schema, and get the slots of this rule.
    Rewrite(Box<Schema>, Partition),
}

impl BlockTables {
    /// Starts a task that renews the leases.
    #[must_use]
    pub fn new(tables: TypedTables) -> Self {
        let leases = Arc::<Leases>::default();
        let ended = CancellationToken::new();
        tokio::spawn(keep(tables.clone(), Arc::clone(&leases), ended.clone()));
        Self { tables, indexes: Arc::default(), leases, _keeper: Arc::new(ended.drop_guard()) }
    }

    /// Gives an unused name to a new private table.
    ///
    /// # Errors
    /// As [`TypedTables::create`].
    pub fn create<'a>(
        &'a self,
        names: &'a mut TableNames,
        name: &'a str,
        definition: Definition,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.tables.check_definition(name, &definition).await?;
            if names.table(&self.tables.meta.cluster, name).is_ok() {
                return Err(RequestError::TableExists { name: name.to_owned() });
            }
            let definition = Box::new(definition);
            let creator = self.tables.catalog.user().map(str::to_owned);
            let create = BlockChange::Create { name: name.to_owned(), definition, creator };
            let copy = Some(self.stage(name, create).await?);
            let stored_name = name.to_owned();
            names.give(name, Holder { stored_name, live: None, copy, must_be_empty: false });
            names.table(&self.tables.meta.cluster, name)
        })
    }

    /// Gives the name of a table to an empty copy of it.
    ///
    /// # Errors
    /// As [`TypedTables::truncate`].
    pub fn replace<'a>(
        &'a self,
        names: &'a mut TableNames,
        table: &'a Table,
        purpose: CopyPurpose,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            let name = &table.name;
            let mut must_be_empty = names.holder(name).is_some_and(|it| it.must_be_empty);
            let mut schema = names.schema(table.id).map(|draft| Box::new(draft.copied(draft)));
            let mut partition = None;
            let mut restarts_identities = false;
            match purpose {
                CopyPurpose::Truncate { restarts_identities: restarts } => {
                    self.check_removal(names, name).await?;
                    restarts_identities = restarts;
                    must_be_empty = false;
                }
                CopyPurpose::Load => {
                    self.tables.catalog.check_writer(name)?;
                    check_name(name)?;
                    must_be_empty = true;
                }
                CopyPurpose::Rewrite(target, rule) => {
                    self.check_removal(names, name).await?;
                    check_schema(&table.options, &target)?;
                    schema = Some(target);
                    partition = Some(rule).filter(|rule| *rule != table.options.partition);
                }
            }
            let original = table.id;
            let indexes = schema.as_deref().map(|to| self.followed_indexes(names, original, to));
            let indexes = indexes.or_else(|| Some(names.drafts.get(&original)?.indexes.clone()));
            let copy = BlockChange::Copy {
                name: names.stored_name(name).to_owned(),
                original,
                schema,
                partition,
                restarts_identities,
            };
            let copy = Some(self.stage(name, copy).await?);
            forget_copy(names, table);
            let holder = names.take(table);
            names.give(name, Holder { copy, must_be_empty, ..holder });
            let copy = names.table(&self.tables.meta.cluster, name)?;
            if let Some(indexes) = indexes {
                self.draft_of(names, &copy)?.indexes = indexes;
            }
            Ok(copy)
        })
    }

    /// Takes its name from a table.
    ///
    /// # Errors
    /// As [`TypedTables::drop`].
    pub fn remove<'a>(
        &'a self,
        names: &'a mut TableNames,
        table: &'a Table,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_removal(names, &table.name).await?;
            self.tables.catalog.check_changeable()?;
            forget_copy(names, table);
            let Holder { stored_name, live, .. } = names.take(table);
            if live.is_some() {
                names.bindings.entry(stored_name).or_default().dropped = live;
            }
            names.release(&table.name);
            names.move_grants(&table.name, None);
            Ok(())
        })
    }

    /// Gives a table a name that is free in the block. The caller needs every permission on both
    /// names, because the grants on either will apply to the table.
    ///
    /// # Errors
    /// [`RequestError::TableExists`], [`RequestError::InvalidTable`], or as [`TypedTables::drop`].
    pub fn rename<'a>(
        &'a self,
        names: &'a mut TableNames,
        table: &'a Table,
        to: &'a str,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let TypedTables { catalog, meta, .. } = &self.tables;
            self.check_removal(names, &table.name).await?;
            catalog.check_rules_change(to).await?;
            catalog.check_changeable()?;
            check_object_name(to)?;
            if names.table(&meta.cluster, to).is_ok() || Database::named(to).is_some() {
                return Err(RequestError::TableExists { name: to.to_owned() });
            }
            if let Some(draft) = names.drafts.get_mut(&table.id) {
                to.clone_into(&mut Arc::make_mut(draft).name);
            }
            let holder = names.take(table);
            names.give(to, holder);
            names.move_grants(&table.name, Some(to));
            names.release(&table.name);
            Ok(())
        })
    }

    /// Returns access to the same copies and drafts with other permissions, for the changes that a
    /// permitted one entails in other tables.
    #[must_use]
    pub fn acting_as(&self, tables: TypedTables) -> Self {
        Self { tables, ..self.clone() }
    }

    /// Whether a copy draws its identities from the counters of a live table.
    #[must_use]
    pub fn shares_identities(&self, names: &TableNames, copy: &Table) -> bool {
        let live = names.holder(&copy.name).and_then(|holder| holder.live);
        let found = self.tables.meta.cluster.state().zip(live);
        found
            .is_some_and(|(it, live)| it.rules.typed.family(live) == it.rules.typed.family(copy.id))
    }

    async fn check_removal(&self, names: &TableNames, name: &str) -> Result<(), RequestError> {
        // A table that has been copied or renamed has passed the other checks.
        if names.is_held(name) {
            return self.tables.catalog.check_rules_change(name).await;
        }
        self.tables.check_existing(&[name.to_owned()]).await.map(drop)
    }

    async fn stage(&self, name: &str, change: BlockChange) -> Result<Arc<TableId>, RequestError> {
        let catalog = &self.tables.catalog;
        catalog.check_changeable()?;
        self.tables.check_ready().await?;
        let write = write_of(TypedChange::Block(change));
        let reply = catalog.change_audited(&write).await.map_err(definite)?;
        let copy = Arc::new(table_of(name, reply)?.ok_or(BUSY)?.id);
        self.leases.lock().insert(*copy, Arc::downgrade(&copy));
        catalog.install_rules().await.map_err(definite)?;
        Ok(copy)
    }
}

/// Removes the draft of a private copy that is about to lose its name.
fn forget_copy(names: &mut TableNames, table: &Table) {
    if names.copy(&table.name) == Some(table.id) {
        names.drafts.remove(&table.id);
    }
}

/// One command serves all copies, because every command makes all nodes reload the cluster state.
async fn keep(tables: TypedTables, leases: Arc<Leases>, ended: CancellationToken) {
    let mut has_ended = false;
    while !has_ended {
        has_ended = ended.run_until_cancelled(sleep(COPY_LEASE / 6)).await.is_none();
        let mut renewed = BTreeSet::new();
        let mut discarded = BTreeSet::new();
        leases.lock().retain(|copy, users| {
            let is_needed = !has_ended && users.strong_count() > 0;
            let set = if is_needed { &mut renewed } else { &mut discarded };
            set.insert(*copy);
            is_needed
        });
        let discards = !discarded.is_empty();
        if (renewed.is_empty() && !discards) || tables.catalog.check_open().is_err() {
            continue;
        }
        let write = write_of(TypedChange::Block(BlockChange::Keep { renewed, discarded }));
        if let Err(error) = tables.meta.change(&write).await {
            tracing::warn!(%error, "cannot update the leases of private copies; they may expire");
        } else if discards {
            // A slow shard must not delay the next renewal.
            let catalog = Arc::clone(&tables.catalog);
            tokio::spawn(async move { catalog.finish_changes().await });
        }
    }
}

/// Describes a change for the audit log.
pub(super) fn action(change: &BlockChange) -> String {
    match change {
        BlockChange::Create { name, .. } | BlockChange::Copy { name, .. } => {
            format!("stage a private copy of table {name}")
        }
        _ => "update private copies".to_owned(),
    }
}
