//! Stages the tables of a transaction block, keeps them while it runs, and publishes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use breccia_meta::MetaReply;
use breccia_meta::rules::typed::{BlockChange, COPY_LEASE, Switch, TypedChange};
use breccia_schema::Schema;
use breccia_types::table::check_name;
use breccia_types::{Partition, RequestError, Table, TableId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{BUSY, Definition, TypedTables, check_schema, table_of, write_of};
use crate::base::names::{Binding, TableNames};
use crate::base::outcome::definite;

type Leases = Mutex<BTreeMap<TableId, Weak<TableId>>>;

/// The private copies of one transaction block. Nothing is visible to others before
/// [`BlockTables::publish`]. A copy is discarded when no [`TableNames`] refers to it, when this
/// value is dropped, or within a minute after its node has died. It keeps the node open.
pub struct BlockTables {
    tables: TypedTables,
    leases: Arc<Leases>,
    _keeper: DropGuard,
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
    /// The rows of a private copy get the keys of this schema, and the slots of this rule.
    Rekey(Box<Schema>, Partition),
}

impl BlockTables {
    /// Starts a task that renews the leases.
    #[must_use]
    pub fn new(tables: TypedTables) -> Self {
        let leases = Arc::<Leases>::default();
        let ended = CancellationToken::new();
        tokio::spawn(keep(tables.clone(), Arc::clone(&leases), ended.clone()));
        Self { tables, leases, _keeper: ended.drop_guard() }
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
            let copy = self.stage(name, create).await?;
            names.0.entry(name.to_owned()).or_default().copy = Some(copy);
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
            let mut binding = binding_of(names, table);
            let mut schema = None;
            let mut partition = None;
            let mut restarts_identities = false;
            match purpose {
                CopyPurpose::Truncate { restarts_identities: restarts } => {
                    self.check_removal(names, name).await?;
                    restarts_identities = restarts;
                    binding.must_be_empty = false;
                }
                CopyPurpose::Load => {
                    self.tables.catalog.check_writer(name)?;
                    check_name(name)?;
                    binding.must_be_empty = true;
                }
                CopyPurpose::Rekey(keyed, rule) => {
                    self.check_removal(names, name).await?;
                    check_schema(&table.options, &keyed)?;
                    schema = Some(keyed);
                    partition = Some(rule).filter(|rule| *rule != table.options.partition);
                }
            }
            let original = table.id;
            let copy = BlockChange::Copy {
                name: name.clone(),
                original,
                schema,
                partition,
                restarts_identities,
            };
            binding.copy = Some(self.stage(name, copy).await?);
            names.0.insert(name.clone(), binding);
            names.table(&self.tables.meta.cluster, name)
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
            let live = binding_of(names, table).live;
            if live.is_some() {
                names.0.insert(table.name.clone(), Binding { live, ..Binding::default() });
            } else {
                names.0.remove(&table.name);
            }
            Ok(())
        })
    }

    /// Whether a copy draws its identities from the counters of a live table.
    #[must_use]
    pub fn shares_identities(&self, copy: &Table) -> bool {
        self.tables.meta.cluster.state().is_some_and(|state| {
            let typed = &state.rules.typed;
            let live = state.tables.get(&copy.name);
            live.is_some_and(|live| typed.family(live.id) == typed.family(copy.id))
        })
    }

    /// Returns whether [`BlockTables::publish`] would succeed now. Writes to the tables that must
    /// be empty wait from now on.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`], or any error of writing to the shards.
    pub fn prepare<'a>(
        &'a self,
        names: &'a TableNames,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let tables = &self.tables;
            tables.check_ready().await?;
            for (name, binding) in &names.0 {
                let Some(copy) = names.copy(name).filter(|_| binding.must_be_empty) else {
                    tables.catalog.check_rules_change(name).await?;
                    continue;
                };
                tables.catalog.check_writer(name)?;
                let Ok(live) = tables.meta.cluster.table(name) else { return Ok(false) };
                match tables.freeze_if_empty(&live, copy).await {
                    Ok(true) => {}
                    Ok(false) | Err(RequestError::TableDropped { .. }) => return Ok(false),
                    Err(error) => return Err(definite(error)),
                }
            }
            let check = write_of(TypedChange::Block(BlockChange::Check(switches(names))));
            Ok(tables.meta.change(&check).await.map_err(definite)? == MetaReply::Done)
        })
    }

    /// Makes the names apply to everyone, after [`BlockTables::prepare`] has returned `true`.
    /// Returns `false` and changes nothing if a table has changed or a copy has expired.
    ///
    /// # Errors
    /// [`RequestError::OutcomeUnknown`] or [`RequestError::DeadlineExceeded`].
    pub fn publish<'a>(
        &'a self,
        names: &'a TableNames,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let commit = TypedChange::Block(BlockChange::Commit(switches(names)));
            let switching = self.tables.switch_now(commit, names.0.keys().cloned().collect());
            Ok(switching.await? == MetaReply::Done)
        })
    }

    async fn check_removal(&self, names: &TableNames, name: &str) -> Result<(), RequestError> {
        if names.copy(name).is_some() {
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

fn binding_of(names: &TableNames, table: &Table) -> Binding {
    let unchanged = || Binding { live: Some(table.id), ..Binding::default() };
    names.0.get(&table.name).cloned().unwrap_or_else(unchanged)
}

fn switches(names: &TableNames) -> BTreeMap<String, Switch> {
    let switch = |name: &str| Switch { live: names.replaced(name), copy: names.copy(name) };
    names.all().map(|name| (name.to_owned(), switch(name))).collect()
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
        BlockChange::Keep { .. } | BlockChange::Check(_) => "update private copies".to_owned(),
        BlockChange::Commit(switches) => {
            let actions = switches.iter().map(|(name, switch)| match switch {
                Switch { copy: None, .. } => format!("drop table {name}"),
                Switch { live: None, .. } => format!("create table {name}"),
                Switch { .. } => format!("replace table {name}"),
            });
            Vec::from_iter(actions).join(", ")
        }
    }
}
