//! Looks up, creates and drops tables. Changes go through the log of the meta shard.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{MetaReply, MetaWrite};
use breccia_router::{Consistency, LocalShards};
use breccia_schema::Object;
use breccia_types::kv::KvWrite;
use breccia_types::redis::Database;
use breccia_types::reduce::Gaps;
use breccia_types::table::{PREVIOUS_SUFFIX, STAGED_SUFFIX, check_name};
use breccia_types::{Level, Partition, RequestError, Right, ShardId, Table, TableOptions};
use futures::future::BoxFuture;
use tokio::time::timeout;

use crate::base::context;
use crate::base::meta::{table_error, unexpected};
use crate::base::names::TableNames;
use crate::base::outcome::after_change;
use crate::handles::{CatalogHandle, ServicesHandle};
use crate::node::Node;
use crate::requests::check::check;

/// How long a stale read waits for the leader of the meta shard before it uses a replica.
const META_LEADER_PATIENCE: Duration = Duration::from_millis(500);
/// How long a statement that allows partial results or stale reads waits for current tables.
const OPTIONAL_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// Returns the table with this name. A table that this node does not know may just have been
    /// created through another node, so the node first catches up with the meta shard in that case.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], or any error of reading the meta shard.
    pub fn table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.catalog().check_sees(name)?;
            match self.catalog().resolve_table(name) {
                Err(RequestError::UnknownTable { .. }) => self.catalog().table_now(name).await,
                Err(error) => Err(error),
                // No shard would reject a write to a staged copy that has been published since.
                Ok(_) if name.ends_with(STAGED_SUFFIX) => self.catalog().table_now(name).await,
                Ok(table) => self.catalog().fenced(table).await,
            }
        })
    }

    /// Waits until this node has applied everything that the meta shard has committed. Even a
    /// single node needs this after a start, when it only knows the state that it had flushed.
    pub(crate) async fn refresh(&self) -> Result<(), RequestError> {
        self.inner.cluster.meta.refresh().await.map_err(|error| self.access().reasons().of(error))
    }

    /// Whether this node is the only member of its cluster.
    pub(crate) fn stands_alone(&self) -> bool {
        self.inner.shared.view.state().is_some_and(|state| state.members.len() == 1)
    }

    pub(crate) fn check_open(&self) -> Result<(), RequestError> {
        if self.inner.shared.health.is_closing() { Err(RequestError::ShuttingDown) } else { Ok(()) }
    }

    /// Returns all tables that the caller may see, sorted by name.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub fn tables(&self) -> BoxFuture<'_, Result<Vec<Arc<Table>>, RequestError>> {
        Box::pin(async move {
            self.catalog().refresh_for_read().await?;
            let mut tables = self.catalog().known_tables();
            tables.retain(|table| {
                let schema = self.catalog().schema_of(table.id);
                schema.is_none_or(|it| it.object.as_ref().is_none_or(Object::has_rows))
            });
            Ok(tables)
        })
    }

    /// Creates a table. If a table of the same name is still being dropped, that drop is finished
    /// first.
    ///
    /// # Errors
    /// [`RequestError::TableExists`], [`RequestError::InvalidTable`],
    /// [`RequestError::TooManyTables`], [`RequestError::ShardUnavailable`] for a shard on which
    /// such a drop cannot be finished, or any error of writing to the meta shard.
    pub fn create_table<'a>(
        &'a self,
        name: &'a str,
        options: TableOptions,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.access().check_right_on(Right::Manage, name)?;
            check_name(name)?;
            options.check()?;
            self.check_open()?;
            self.refresh().await?;
            self.catalog().fence_predecessors(name).await?;
            let write = MetaWrite::CreateTable { name: name.to_owned(), options };
            let table = self.catalog().change_table(name, &write).await?;
            // A drop may have started since the check above.
            self.catalog().fence_predecessors(name).await.map_err(after_change)?;
            Ok(table)
        })
    }

    /// Drops a table, its previous copy and the grants that name it. When this returns, no request
    /// finds the table and its rows are deleted. Their disk space is reclaimed in the background.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], [`RequestError::TableProtected`],
    /// [`RequestError::InvalidArgument`] for a table of a service, or any error of writing.
    /// If the table is gone despite such an error, its rows are deleted within a minute, or when
    /// the shards that hold them are available again.
    pub fn drop_table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        self.catalog().drop_table_of(None, name, false)
    }
}

impl CatalogHandle {
    /// Returns the table with this name, after catching up with the meta shard. In contrast,
    /// [`Node::table`] may return a table that was just dropped through another node; requests on
    /// such a table fail with [`RequestError::TableDropped`].
    ///
    /// # Errors
    /// As [`Node::table`].
    pub fn table_now<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.refresh_for_read().await?;
            self.check_sees(name)?;
            if let Some(database) = Database::named(name) {
                return self.node.redis().open_database(database).await;
            }
            self.fenced(self.resolve_table(name)?).await
        })
    }

    /// Returns the table that has the name of this one once that is no longer fenced.
    async fn fenced(&self, table: Arc<Table>) -> Result<Arc<Table>, RequestError> {
        if self.node.inner.shared.view.fence(&self.stored_name(&table.name)).is_none() {
            return Ok(table);
        }
        self.fence_predecessors(&table.name).await?;
        self.resolve_table(&table.name)
    }

    /// Returns a handle whose lookups find the tables of a transaction block.
    #[doc(hidden)]
    #[must_use]
    pub fn with_names(&self, names: Arc<TableNames>) -> Node {
        Node { names: Some(names), ..self.node.clone() }
    }

    fn resolve_table(&self, name: &str) -> Result<Arc<Table>, RequestError> {
        let view = &self.node.inner.shared.view;
        self.node.names.as_ref().map_or_else(|| view.table(name), |names| names.table(view, name))
    }

    /// Returns the catalog's name for the table that this handle knows as `name`.
    pub(crate) fn stored_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let holder = self.node.names.as_ref().and_then(|names| names.holder(name));
        holder.map_or(Cow::Borrowed(name), |holder| holder.catalog_name().into())
    }

    /// Like [`Node::refresh`], but a stale read needs no majority: if the meta shard has no leader,
    /// the tables and functions may be as old as the rows.
    pub(crate) async fn refresh_for_read(&self) -> Result<(), RequestError> {
        if !matches!(self.node.consistency, Consistency::Stale { .. }) {
            return self.node.refresh().await;
        }
        let patience = META_LEADER_PATIENCE.min(context::time_left() / 2);
        if self.node.inner.requests.local.hears_leader(ShardId::META)
            && matches!(timeout(patience, self.node.refresh()).await, Ok(Ok(())))
        {
            return Ok(());
        }
        self.node.inner.cluster.meta.catch_up(self.node.consistency).await
    }

    /// Rejects a caller who is not permitted to know whether the table exists.
    fn check_sees(&self, name: &str) -> Result<(), RequestError> {
        if self.node.access().sees(name) {
            Ok(())
        } else {
            self.node.access().check_right_on(Right::Read, name)
        }
    }

    /// Returns the tables that this node knows and the caller may see, sorted by name. The list may
    /// be slightly out of date.
    #[must_use]
    pub fn known_tables(&self) -> Vec<Arc<Table>> {
        let view = &self.node.inner.shared.view;
        let mut tables =
            self.node.names.as_ref().map_or_else(|| view.tables(), |it| it.tables(view));
        tables.retain(|table| self.node.access().sees(&table.name));
        tables
    }

    /// Returns one of [`CatalogHandle::known_tables`], unless its predecessor is still being
    /// dropped or replaced. Records no denial in the audit log.
    #[doc(hidden)]
    #[must_use]
    pub fn settled_table(&self, name: &str) -> Option<Arc<Table>> {
        let view = &self.node.inner.shared.view;
        let table = self.resolve_table(name).ok();
        table.filter(|_| {
            view.fence(&self.stored_name(name)).is_none() && self.node.access().sees(name)
        })
    }

    /// Whether this node has a lease, which proves that [`CatalogHandle::known_tables`] and the
    /// permissions include every acknowledged change.
    #[doc(hidden)]
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.node.inner.shared.view.lease.is_held()
    }

    /// Waits until this node has every acknowledged change of tables and permissions, which costs
    /// nothing with a lease. Stale reads and partial results need no majority, so they wait briefly.
    ///
    /// # Errors
    /// Any error of reading the meta shard, unless the statement needs no majority.
    #[doc(hidden)]
    pub async fn confirm_tables(&self, gaps: Gaps) -> Result<(), RequestError> {
        if self.has_lease() {
            return Ok(());
        }
        let meta = &self.node.inner.cluster.meta;
        if matches!(self.node.consistency, Consistency::Stale { .. }) {
            let _optional = timeout(OPTIONAL_CONFIRMATION_TIMEOUT, self.refresh_tables()).await;
        } else if gaps == Gaps::Refuse {
            meta.confirm().await.map_err(|error| self.node.access().reasons().of(error))?;
        } else {
            let _optional = timeout(OPTIONAL_CONFIRMATION_TIMEOUT, meta.confirm()).await;
        }
        Ok(())
    }

    /// Waits until later statements on any node see the tables that this node knows now.
    #[doc(hidden)]
    pub fn announce_tables(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.node.inner.cluster.meta.announce())
    }

    /// Brings [`CatalogHandle::known_tables`] up to date, even with changes that are not yet
    /// acknowledged.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    #[doc(hidden)]
    pub fn refresh_tables(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.refresh_for_read())
    }

    /// Returns a number that changes whenever this node applies a change of the cluster state, which
    /// includes tables, indexes and permissions.
    #[doc(hidden)]
    #[must_use]
    pub fn state_revision(&self) -> u64 {
        self.node.inner.shared.view.present().as_ref().map_or(0, |state| state.applied.get())
    }

    /// Checks a write that an import passes to a service against the limits and the table's kind,
    /// as [`Node::write`] does for other tables. No permissions are checked.
    ///
    /// # Errors
    /// As [`Node::write`] for an invalid command.
    #[doc(hidden)]
    pub fn check_imported(&self, table: &Table, write: &KvWrite) -> Result<(), RequestError> {
        check(table, write, self.node.clock())
    }

    /// Like [`Node::drop_table`], but with `keeps_grants`, the grants that name the table apply to
    /// the next table with its name. A service's table is dropped only if `service` owns it.
    ///
    /// # Errors
    /// As [`Node::drop_table`].
    pub fn drop_table_of<'a>(
        &'a self,
        service: Option<&'a str>,
        name: &'a str,
        keeps_grants: bool,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on(Right::Manage, name)?;
            self.node.check_open()?;
            let (node, name, service) =
                (self.node.clone(), name.to_owned(), service.map(str::to_owned));
            // Use a separate task, so that a disconnecting client cannot interrupt the drop.
            let dropping = tokio::spawn(context::detached(async move {
                node.cluster().check_not_recovering()?;
                node.refresh().await?;
                if let Ok(table) = node.inner.shared.view.table(&name) {
                    check_confirmed(
                        &name,
                        node.services().service_of(&table).as_deref(),
                        service.as_deref(),
                    )?;
                }
                let state = node.inner.shared.view.known_state()?;
                if !keeps_grants {
                    crate::base::objects::check_unneeded(&state, &name)?;
                }
                // At lower levels, every drop keeps the grants.
                let write = if keeps_grants && state.level >= Level::SAFE_DEFAULTS {
                    MetaWrite::BeginDropKeepingGrants { name: name.clone() }
                } else {
                    MetaWrite::BeginDrop { name: name.clone() }
                };
                let table = node.catalog().change_table(&name, &write).await?;
                node.catalog().remove_rows(&table).await?;
                node.catalog().drop_previous(&name).await
            }));
            dropping.await.map_err(RequestError::internal)?
        })
    }

    /// Drops the previous copy of a table, if it has one.
    async fn drop_previous(&self, name: &str) -> Result<(), RequestError> {
        let name = format!("{name}{PREVIOUS_SUFFIX}");
        if !self.node.inner.shared.view.known_state()?.previous.contains_key(&name) {
            return Ok(());
        }
        match self.change_table(&name, &MetaWrite::BeginDrop { name: name.clone() }).await {
            Err(RequestError::UnknownTable { .. }) => Ok(()),
            previous => self.remove_rows(previous?.as_ref()).await,
        }
    }

    pub(crate) async fn change_table(
        &self,
        name: &str,
        write: &MetaWrite,
    ) -> Result<Arc<Table>, RequestError> {
        self.node.cluster().check_not_recovering()?;
        match self.node.access().change_audited(write).await? {
            MetaReply::Table { table } => Ok(Arc::new(table)),
            MetaReply::Refused { refusal } => Err(table_error(name, refusal)),
            other => Err(unexpected(&other)),
        }
    }
}

impl ServicesHandle {
    /// Returns a table that only the functions of `service` may write, and creates it if necessary.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table does not belong to the service, or has
    /// another kind or partitioning; otherwise as [`Node::create_table`].
    pub fn service_table<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        options: &'a TableOptions,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            let invalid = |reason| RequestError::InvalidArgument { argument: "table", reason };
            check_name(name)?;
            // Only the tables of services may have the partition rule of indexes.
            let partition = match options.partition {
                Partition::SECOND_COMPONENT => Partition::default(),
                other => other,
            };
            TableOptions { partition, ..options.clone() }.check()?;
            self.node.check_open()?;
            self.node.refresh().await?;
            self.node.catalog().fence_predecessors(name).await?;
            let write = MetaWrite::CreateServiceTable {
                name: name.to_owned(),
                options: options.clone(),
                service: service.to_owned(),
            };
            let table = match self.node.inner.shared.view.table(name) {
                Ok(table) => table,
                Err(_) => match self.node.catalog().change_table(name, &write).await {
                    // Another node created the table concurrently.
                    Err(RequestError::TableExists { .. }) => {
                        self.node.catalog().table_now(name).await?
                    }
                    made => made?,
                },
            };
            self.node.catalog().fence_predecessors(name).await?;
            match self.node.inner.shared.view.owner(table.id) {
                Some(owner) if owner == service => {}
                owner => {
                    let owner = owner.unwrap_or_else(|| "no service".to_owned());
                    return Err(invalid(format!(
                        "{name:?} already exists and belongs to {owner}, but {service} declares a \
                         table of the same name; give the service's table another name"
                    )));
                }
            }
            let found = &table.options;
            if (&found.kind, found.partition) != (&options.kind, options.partition) {
                return Err(invalid(format!(
                    "{name:?} is {}, partitioned by {}, but {service} declares it as {}, \
                     partitioned by {}; give the service's table another name",
                    found.kind, found.partition, options.kind, options.partition
                )));
            }
            Ok(table)
        })
    }

    /// Returns the service that owns the table, if any.
    #[must_use]
    pub fn service_of(&self, table: &Table) -> Option<String> {
        self.node.inner.shared.view.owner(table.id)
    }

    /// Rejects a direct write to a table that belongs to a service, which would bypass the
    /// service's functions.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`].
    pub fn check_owner(&self, table: &Table) -> Result<(), RequestError> {
        let Some(service) = self.service_of(table) else { return Ok(()) };
        let reason = format!(
            "{:?} belongs to the service {service}, and only its functions can write to it",
            table.name
        );
        Err(RequestError::InvalidArgument { argument: "table", reason })
    }

    /// Drops a table that belongs to `service`. Calls that use the table fail until the nodes are
    /// restarted, which creates it again if the service still declares it.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table does not belong to this service; otherwise as
    /// [`Node::drop_table`].
    pub fn drop_service_table<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        self.node.catalog().drop_table_of(Some(service), name, false)
    }
}

/// Rejects a drop unless the request names the service that owns the table, if there is one.
fn check_confirmed(
    table: &str,
    owner: Option<&str>,
    named: Option<&str>,
) -> Result<(), RequestError> {
    let (argument, reason) = match (owner, named) {
        (Some(owner), None) => (
            "table",
            format!(
                "{table:?} belongs to the service {owner}, whose calls fail without it; to drop it \
                 anyway, run `breccia table drop {table} --service {owner}`"
            ),
        ),
        (Some(owner), Some(named)) if owner != named => {
            ("service", format!("{table:?} belongs to the service {owner}, not to {named:?}"))
        }
        (None, Some(_)) => {
            ("service", format!("{table:?} belongs to no service; drop it without naming one"))
        }
        _ => return Ok(()),
    };
    Err(RequestError::InvalidArgument { argument, reason })
}
