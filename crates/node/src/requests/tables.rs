//! Looks up, creates and drops tables. Changes go through the log of the meta shard.

use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_router::{Consistency, LocalShards};
use breccia_service::meta::inferred::{self, InferColumns};
use breccia_service::meta::{MetaError, MetaRefusal, MetaReply, MetaWrite};
use breccia_types::kv::KvWrite;
use breccia_types::limits::TABLES_MAX;
use breccia_types::redis::Database;
use breccia_types::table::check_name;
use breccia_types::{Column, Level, Partition, RequestError, Right, ShardId, Table, TableOptions};
use futures::future::BoxFuture;
use tokio::time::{timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::cluster::meta::unexpected;
use crate::node::{Node, NodeInner};
use crate::requests::check::check;
use crate::requests::context;

/// How long a drop may be in progress before another node finishes it.
const DROP_PATIENCE: Duration = Duration::from_secs(30);
/// How long a stale read waits for the leader of the meta shard before it uses a replica.
const META_LEADER_PATIENCE: Duration = Duration::from_millis(500);

impl Node {
    /// Returns the table with this name. A table that this node does not know may just have been
    /// created through another node, so the node first catches up with the meta shard in that case.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], or any error of reading the meta shard.
    pub fn table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_sees(name)?;
            match self.inner.shared.view.table(name) {
                Err(RequestError::UnknownTable { .. }) => self.table_now(name).await,
                Err(error) => Err(error),
                Ok(table) => {
                    self.fence_predecessors(name).await?;
                    Ok(table)
                }
            }
        })
    }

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
                return self.open_database(database).await;
            }
            let table = self.inner.shared.view.table(name)?;
            self.fence_predecessors(name).await?;
            Ok(table)
        })
    }

    /// Waits until this node has applied everything that the meta shard has committed. Even a
    /// single node needs this after a start, when it only knows the state that it had flushed.
    pub(crate) async fn refresh(&self) -> Result<(), RequestError> {
        self.inner.cluster.meta.refresh().await
    }

    /// Like [`Node::refresh`], but a stale read needs no majority: if the meta shard has no leader,
    /// the tables and functions may be as old as the rows.
    pub(crate) async fn refresh_for_read(&self) -> Result<(), RequestError> {
        if !matches!(self.consistency, Consistency::Stale { .. }) {
            return self.refresh().await;
        }
        let patience = META_LEADER_PATIENCE.min(context::time_left() / 2);
        if self.inner.requests.local.hears_leader(ShardId::META)
            && matches!(timeout(patience, self.refresh()).await, Ok(Ok(())))
        {
            return Ok(());
        }
        self.inner.cluster.meta.catch_up(self.consistency).await
    }

    /// Whether this node is the only member of its cluster.
    pub(crate) fn stands_alone(&self) -> bool {
        self.inner.shared.view.state().is_some_and(|state| state.members.len() == 1)
    }

    /// Rejects a caller who is not permitted to know whether the table exists.
    fn check_sees(&self, name: &str) -> Result<(), RequestError> {
        if self.sees(name) { Ok(()) } else { self.check_right_on(Right::Read, name) }
    }

    fn check_open(&self) -> Result<(), RequestError> {
        if self.inner.shared.health.is_closing() { Err(RequestError::ShuttingDown) } else { Ok(()) }
    }

    /// Returns all tables that the caller may see, sorted by name.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub fn tables(&self) -> BoxFuture<'_, Result<Vec<Arc<Table>>, RequestError>> {
        Box::pin(async move {
            self.refresh_for_read().await?;
            Ok(self.known_tables())
        })
    }

    /// Returns the tables that this node knows and the caller may see, sorted by name. The list may
    /// be slightly out of date.
    #[must_use]
    pub fn known_tables(&self) -> Vec<Arc<Table>> {
        let mut tables = self.inner.shared.view.tables();
        tables.retain(|table| self.sees(&table.name));
        tables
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
            self.check_right_on(Right::Manage, name)?;
            check_name(name)?;
            options.check()?;
            self.check_open()?;
            self.refresh().await?;
            self.fence_predecessors(name).await?;
            let write = MetaWrite::CreateTable { name: name.to_owned(), options };
            let table = self.change_table(name, &write).await?;
            // A drop may have started since the check above.
            self.fence_predecessors(name).await?;
            Ok(table)
        })
    }

    /// Returns a table that only the functions of `service` may write, and creates it if necessary.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table does not belong to the service, or has
    /// another kind or partitioning; [`RequestError::ShardUnavailable`] until the cluster's upgrade
    /// is finished; otherwise as [`Node::create_table`].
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
            self.check_open()?;
            self.refresh().await?;
            if self.cluster_level() < Level::SERVICES {
                let reason =
                    "service tables are not available until you run `breccia upgrade finish`"
                        .to_owned();
                return Err(RequestError::ShardUnavailable { shard: ShardId::META, reason });
            }
            self.fence_predecessors(name).await?;
            let write = MetaWrite::CreateServiceTable {
                name: name.to_owned(),
                options: options.clone(),
                service: service.to_owned(),
            };
            let table = match self.inner.shared.view.table(name) {
                Ok(table) => table,
                Err(_) => match self.change_table(name, &write).await {
                    // Another node created the table concurrently.
                    Err(RequestError::TableExists { .. }) => self.table_now(name).await?,
                    made => made?,
                },
            };
            self.fence_predecessors(name).await?;
            match self.inner.shared.view.owner(table.id) {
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
        self.inner.shared.view.owner(table.id)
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

    /// Checks a write that an import passes to a service against the limits and the table's kind,
    /// as [`Node::write`] does for other tables. No permissions are checked.
    ///
    /// # Errors
    /// As [`Node::write`] for an invalid command.
    #[doc(hidden)]
    pub fn check_imported(&self, table: &Table, write: &KvWrite) -> Result<(), RequestError> {
        check(table, write, self.clock())
    }

    /// Records the columns of a table's JSON values, and the template that its keys were built
    /// from.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], or any error of writing to the meta shard.
    pub fn describe_columns<'a>(
        &'a self,
        name: &'a str,
        columns: Vec<Column>,
        key_template: Option<String>,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_right_on(Right::Manage, name)?;
            self.check_open()?;
            let write = MetaWrite::DescribeColumns { name: name.to_owned(), columns, key_template };
            self.change_table(name, &write).await
        })
    }

    /// Like [`Node::describe_columns`], and also records the names of the columns whose types an
    /// import chose. The names are not recorded while an upgrade is unfinished.
    ///
    /// # Errors
    /// As [`Node::describe_columns`].
    pub fn describe_inferred_columns<'a>(
        &'a self,
        name: &'a str,
        columns: Vec<Column>,
        key_template: Option<String>,
        inferred: Vec<String>,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.check_right_on(Right::Manage, name)?;
            self.check_open()?;
            self.check_not_recovering()?;
            self.refresh().await?;
            if self.cluster_level() < Level::SQL_PARAMETERS {
                return self.describe_columns(name, columns, key_template).await;
            }
            let write = InferColumns { name: name.to_owned(), columns, key_template, inferred };
            let meta = self.inner.cluster.meta.clone();
            let writing: BoxFuture<'static, _> = Box::pin(async move {
                match meta.submit(write.encode()).await? {
                    MetaReply::Table { table } => Ok(Arc::new(table)),
                    MetaReply::Refused { refusal: MetaRefusal::UnknownTable } => {
                        Err(RequestError::UnknownTable { name: write.name })
                    }
                    other => Err(unexpected(&other)),
                }
            });
            self.audited(format!("set the columns of table {name}"), writing).await
        })
    }

    /// Returns the names of the columns whose types an import chose, or `None` if they were never
    /// recorded for this table.
    ///
    /// # Errors
    /// As [`Node::table`].
    pub fn inferred_columns<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<String>>, RequestError>> {
        Box::pin(async move {
            let table = self.table_now(name).await?;
            let meta = self.inner.shared.shards.load().get(&ShardId::META).cloned();
            let meta = meta.ok_or_else(|| RequestError::ShardUnavailable {
                shard: ShardId::META,
                reason: "this node has no replica of it".to_owned(),
            })?;
            let reading = tokio::task::spawn_blocking(move || {
                let engine = meta.data.engine();
                inferred::read(engine.as_ref(), &table).map_err(|error| match error {
                    MetaError::Store(error) => meta.on_read_error(&error),
                    other => unexpected(&other),
                })
            });
            reading.await.map_err(|_| RequestError::ShuttingDown)?
        })
    }

    /// Drops a table. When this returns, no request finds the table and its rows are deleted. Their
    /// disk space is reclaimed in the background.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], [`RequestError::TableProtected`],
    /// [`RequestError::InvalidArgument`] for a table of a service, or any error of writing.
    /// If the table is gone despite such an error, its rows are deleted within a minute, or when
    /// the shards that hold them are available again.
    pub fn drop_table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        self.drop_table_of(None, name)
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
        self.drop_table_of(Some(service), name)
    }

    fn drop_table_of<'a>(
        &'a self,
        service: Option<&'a str>,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right_on(Right::Manage, name)?;
            self.check_open()?;
            let (node, name, service) = (self.clone(), name.to_owned(), service.map(str::to_owned));
            // Use a separate task, so that a disconnecting client cannot interrupt the drop.
            let dropping = tokio::spawn(context::detached(async move {
                node.check_not_recovering()?;
                node.refresh().await?;
                if let Ok(table) = node.inner.shared.view.table(&name) {
                    check_confirmed(&name, node.service_of(&table).as_deref(), service.as_deref())?;
                }
                let write = MetaWrite::BeginDrop { name: name.clone() };
                let table = node.change_table(&name, &write).await?;
                node.remove_rows(&table).await
            }));
            dropping.await.map_err(RequestError::internal)?
        })
    }

    /// Deletes the rows of tables that are being dropped. Failures are only logged and are retried
    /// later, because clients no longer see these tables anyway.
    pub(crate) async fn finish_drops(&self) {
        for table in self.dropping() {
            match self.remove_rows(&table).await {
                Ok(()) => tracing::info!(table = %table.name, "removed a dropped table's rows"),
                Err(error) => {
                    tracing::warn!(
                        table = %table.name, %error,
                        "cannot remove a dropped table's rows; will retry"
                    )
                }
            }
        }
    }

    /// Ensures that no shard accepts or returns rows of a dropped table that had this name.
    ///
    /// A node that is behind still resolves the name to the dropped table. A table is therefore not
    /// used until every shard rejects requests on its predecessors. Otherwise, such a node could
    /// acknowledge writes that are then lost, or return wrong rows.
    async fn fence_predecessors(&self, name: &str) -> Result<(), RequestError> {
        let deadline = context::deadline();
        while let Some(old) = self.inner.shared.view.dropping(name) {
            // One request finishes the drop, and the others wait for it.
            let Ok(_fencing) = timeout_at(deadline, self.inner.requests.fencing.lock()).await
            else {
                return Err(RequestError::DeadlineExceeded);
            };
            if self.inner.shared.view.dropping(name).is_none_or(|left| left.id != old.id) {
                continue;
            }
            self.remove_rows(&old).await.map_err(|error| match error {
                RequestError::ShardUnavailable { shard, reason } => {
                    let reason = format!(
                        "the shard must first record that the previous table named {name:?} was \
                         dropped; retry when it is available again: {reason}"
                    );
                    RequestError::ShardUnavailable { shard, reason }
                }
                error => error,
            })?;
        }
        Ok(())
    }

    /// The tables that are being dropped.
    fn dropping(&self) -> Vec<Table> {
        self.inner.shared.view.state().map(|state| state.dropping.clone()).unwrap_or_default()
    }

    /// Finishes abandoned drops until the node stops. Drops that were unfinished at startup are
    /// finished at once. While this node leads the meta shard, it also finishes drops that have
    /// been in progress for too long.
    pub(crate) async fn keep_finishing_drops(node: Weak<NodeInner>, stop: CancellationToken) {
        let mut seen = Vec::new();
        let mut is_start = true;
        loop {
            let Some(inner) = node.upgrade() else { return };
            let node = Node::of(inner);
            let dropping: Vec<_> = node.dropping().iter().map(|table| table.id).collect();
            let is_late = dropping.iter().any(|table| seen.contains(table));
            let is_left = is_start && !dropping.is_empty();
            if (is_left || is_late && node.leads(ShardId::META))
                && stop.run_until_cancelled(node.finish_drops()).await.is_none()
            {
                return;
            }
            (seen, is_start) = (dropping, false);
            drop(node);
            if stop.run_until_cancelled(tokio::time::sleep(DROP_PATIENCE)).await.is_none() {
                return;
            }
        }
    }

    pub(crate) async fn remove_rows(&self, table: &Table) -> Result<(), RequestError> {
        let drop = KvWrite::DropTable { table: table.to_ref() };
        self.write_everywhere(table, &drop, None).await?;
        let range = breccia_store::key::bounds_of_prefix(table.id, table.to_ref().kind, &[]);
        let shards = self.shards();
        // Deliberately detached: the space may be reclaimed after the reply.
        tokio::task::spawn_blocking(move || {
            for shard in shards {
                shard.data.engine().compact(&range);
            }
        });
        self.inner.cluster.meta.change(&MetaWrite::FinishDrop { table: table.id }).await.map(|_| ())
    }

    async fn change_table(
        &self,
        name: &str,
        write: &MetaWrite,
    ) -> Result<Arc<Table>, RequestError> {
        self.check_not_recovering()?;
        if self.cluster_level() < write.column_level() {
            self.refresh().await?;
        }
        if self.cluster_level() < write.column_level() {
            let reason = "date and decimal columns are not available until you run `breccia \
                          upgrade finish`";
            return Err(RequestError::InvalidArgument {
                argument: "columns",
                reason: reason.into(),
            });
        }
        let name = || name.to_owned();
        match self.change_audited(write).await? {
            MetaReply::Table { table } => Ok(Arc::new(table)),
            MetaReply::Refused { refusal } => Err(match refusal {
                MetaRefusal::UnknownTable => RequestError::UnknownTable { name: name() },
                MetaRefusal::TableExists => RequestError::TableExists { name: name() },
                MetaRefusal::TableProtected => RequestError::TableProtected { name: name() },
                MetaRefusal::TooManyTables => RequestError::TooManyTables { max: TABLES_MAX },
                other => unexpected(&other),
            }),
            other => Err(unexpected(&other)),
        }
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::config::NodeConfig;

    /// A review found that a table could be made while the old one of its name still took
    /// writes, from nodes which did not know yet, and lost them later.
    #[tokio::test]
    async fn a_table_that_is_made_after_an_unfinished_drop_leaves_none_that_takes_writes() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let mut old = node.create_table("t", TableOptions::default()).await.expect("creates");
        for _ in 0..3 {
            node.write(&old, old.put(key(), key()), None).await.expect("writes");
            let begin = MetaWrite::BeginDrop { name: "t".to_owned() };
            node.inner.cluster.meta.change(&begin).await.expect("begins");
            // Whoever began the drop died here.
            let new = node.create_table("t", TableOptions::default()).await.expect("creates");
            assert_ne!(new.id, old.id);
            let late = node.write(&old, old.put(key(), key()), None).await;
            let dropped = RequestError::TableDropped { id: old.id };
            assert_eq!(late, Err(dropped.clone()));
            assert_eq!(node.get(&old, b"k").await, Err(dropped));
            assert_eq!(node.get(&new, b"k").await, Ok(None));
            old = new;
        }
    }

    /// As above, when the drop begins after whoever makes the table has looked for one.
    #[tokio::test]
    async fn a_table_is_used_only_once_the_one_that_had_its_name_is_refused_everywhere() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let key = || Bytes::from_static(b"k");
        let old = node.create_table("t", TableOptions::default()).await.expect("creates");
        node.write(&old, old.put(key(), key()), None).await.expect("writes");
        for write in [
            MetaWrite::BeginDrop { name: "t".to_owned() },
            MetaWrite::CreateTable { name: "t".to_owned(), options: TableOptions::default() },
        ] {
            node.inner.cluster.meta.change(&write).await.expect("changes");
        }
        assert_eq!(node.count(&old).await, Ok(1), "nobody has told the shards yet");
        let lookups = futures::future::join_all((0..50).map(|_| node.table("t"))).await;
        assert!(lookups.iter().all(Result::is_ok), "{lookups:?}");
        let dropped = RequestError::TableDropped { id: old.id };
        assert_eq!(node.count(&old).await, Err(dropped));
        assert_eq!(node.dropping(), []);
    }
}
