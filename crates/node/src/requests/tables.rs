//! The tables of the cluster: changes go through the log of the meta shard.

use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_router::{Consistency, LocalShards};
use breccia_service::meta::{MetaRefusal, MetaReply, MetaWrite};
use breccia_types::kv::KvWrite;
use breccia_types::limits::TABLES_MAX;
use breccia_types::table::check_name;
use breccia_types::{Column, Level, RequestError, Right, ShardId, Table, TableOptions};
use futures::future::BoxFuture;
use tokio::time::{timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::cluster::meta::unexpected;
use crate::node::{Inner, Node};
use crate::requests::context;

/// How long a drop may be on its way before another node finishes it.
const DROP_PATIENCE: Duration = Duration::from_secs(30);
/// How long a stale read waits for the leader of the meta shard before it uses a replica.
const META_LEADER_PATIENCE: Duration = Duration::from_millis(500);

impl Node {
    /// The table of this name. One that this node does not know may just have been made
    /// through another node: what the cluster has agreed on is then asked for.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], or what asking reports.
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

    /// The table of this name, as the cluster agrees on it now. [`Node::table`] may name one
    /// that was dropped a moment ago through another node; requests on that are answered with
    /// [`RequestError::TableDropped`].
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
            let table = self.inner.shared.view.table(name)?;
            self.fence_predecessors(name).await?;
            Ok(table)
        })
    }

    /// Waits until this node knows all that the cluster has agreed on. What it knows after a
    /// start is what it had written to its files before, even if there is no other node.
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

    /// Whether there is no other node.
    pub(crate) fn stands_alone(&self) -> bool {
        self.inner.shared.view.state().is_some_and(|state| state.members.len() == 1)
    }

    /// Refuses whoever may not even know whether there is such a table.
    fn check_sees(&self, name: &str) -> Result<(), RequestError> {
        if self.sees(name) { Ok(()) } else { self.check_right_on(Right::Read, name) }
    }

    fn check_open(&self) -> Result<(), RequestError> {
        if self.inner.shared.health.is_closing() { Err(RequestError::ShuttingDown) } else { Ok(()) }
    }

    /// All tables, by name.
    ///
    /// # Errors
    /// What asking the cluster reports.
    pub fn tables(&self) -> BoxFuture<'_, Result<Vec<Arc<Table>>, RequestError>> {
        Box::pin(async move {
            self.refresh_for_read().await?;
            Ok(self.known_tables())
        })
    }

    /// All tables that this node has heard of, and the caller may know of, by name.
    #[must_use]
    pub fn known_tables(&self) -> Vec<Arc<Table>> {
        let mut tables = self.inner.shared.view.tables();
        tables.retain(|table| self.sees(&table.name));
        tables
    }

    /// Creates a table. One of the same name whose drop was begun is no hindrance: what is
    /// left of that drop is done first.
    ///
    /// # Errors
    /// [`RequestError::TableExists`], [`RequestError::InvalidTable`],
    /// [`RequestError::TooManyTables`], [`RequestError::ShardUnavailable`] for a shard that
    /// cannot be told of such a drop, or what writing reports.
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
            // A drop may have come between.
            self.fence_predecessors(name).await?;
            Ok(table)
        })
    }

    /// The table of a service, whose functions alone write it; made if it is not there.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table is another's or of another kind,
    /// [`RequestError::ShardUnavailable`] before the cluster's upgrade is finished; else as
    /// [`Node::create_table`].
    pub fn service_table<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        options: &'a TableOptions,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            let invalid = |reason| RequestError::InvalidArgument { argument: "table", reason };
            check_name(name)?;
            options.check()?;
            self.check_open()?;
            self.refresh().await?;
            if self.cluster_level() < Level::SERVICES {
                let reason = "services have no tables before `breccia upgrade finish`".to_owned();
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
                    // Another node made it at the same time.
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
                        "{name:?} belongs to {owner}, and {service} has one of the same name: \
                         give it another name"
                    )));
                }
            }
            let found = &table.options;
            if (&found.kind, found.partition) != (&options.kind, options.partition) {
                return Err(invalid(format!(
                    "{name:?} is {} by {}, and {service} has one that is {} by {}: give it another \
                     name",
                    found.kind, found.partition, options.kind, options.partition
                )));
            }
            Ok(table)
        })
    }

    /// The service whose table it is, if it is one's.
    #[must_use]
    pub fn service_of(&self, table: &Table) -> Option<String> {
        self.inner.shared.view.owner(table.id)
    }

    /// Refuses what would change a service's table behind the back of its functions.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`].
    pub fn check_owner(&self, table: &Table) -> Result<(), RequestError> {
        let Some(service) = self.service_of(table) else { return Ok(()) };
        let reason = format!(
            "{:?} belongs to the service {service}, whose functions alone write it",
            table.name
        );
        Err(RequestError::InvalidArgument { argument: "table", reason })
    }

    /// Notes the columns of a table's JSON values, and how its keys were made.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], or what writing reports.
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

    /// Drops a table: no request finds it any more when this returns, and its rows are
    /// removed. Their space comes back in the background.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], [`RequestError::TableProtected`], or what writing
    /// reports: if the table is gone then, its rows are removed within a minute, or when the
    /// shards that hold them are back.
    pub fn drop_table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right_on(Right::Manage, name)?;
            self.check_open()?;
            let (node, name) = (self.clone(), name.to_owned());
            // In a task of its own: a client that goes away must not leave the drop half done.
            let dropping = tokio::spawn(context::detached(async move {
                let write = MetaWrite::BeginDrop { name: name.clone() };
                let table = node.change_table(&name, &write).await?;
                node.remove_rows(&table).await
            }));
            dropping.await.map_err(RequestError::internal)?
        })
    }

    /// Removes the rows of tables that are being dropped. What fails is tried again: the
    /// tables are gone for clients in any case.
    pub(crate) async fn finish_drops(&self) {
        for table in self.dropping() {
            match self.remove_rows(&table).await {
                Ok(()) => tracing::info!(table = %table.name, "removed a dropped table's rows"),
                Err(error) => tracing::warn!(table = %table.name, %error, "rows are still there"),
            }
        }
    }

    /// Sees to it that no shard takes a row for a table of this name that is dropped, or shows
    /// one.
    ///
    /// A node that is behind still takes the name for the dropped table. So nothing is done
    /// with a table before every shard refuses requests on those that had its name before:
    /// what such a node then acknowledged would be lost, and what it showed be wrong.
    async fn fence_predecessors(&self, name: &str) -> Result<(), RequestError> {
        let deadline = context::deadline();
        while let Some(old) = self.inner.shared.view.dropping(name) {
            // One request does it, the others wait for it.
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
                        "it must be told that the table which was called {name:?} before is \
                         dropped; try again when it is back: {reason}"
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

    /// Finishes drops that whoever began them has left unfinished: at once, those that were
    /// unfinished at the start, and while this node leads the meta shard those that have been
    /// on their way for too long. Ends when the node does.
    pub(crate) async fn keep_finishing_drops(node: Weak<Inner>, stop: CancellationToken) {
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

    async fn remove_rows(&self, table: &Table) -> Result<(), RequestError> {
        let drop = KvWrite::DropTable { table: table.to_ref() };
        self.write_everywhere(table, &drop, None).await?;
        let range = breccia_store::key::bounds_of_prefix(table.id, table.to_ref().kind, &[]);
        let shards = self.shards();
        // Detached on purpose: the space may come back after the reply.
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
