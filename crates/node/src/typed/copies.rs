//! Private copies, which make a load of any size atomic.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::MetaReply;
use breccia_meta::rules::typed::{COPY_LEASE, CopySource, TypedChange};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::table::check_name;
use breccia_types::{RequestError, Table, TableId};
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{BUSY, Definition, TypedTables, table_of, write_of};
use crate::base::context;
use crate::base::outcome::definite;

/// How often a frozen table is checked for prepared transactions.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// An empty table that no name refers to until it is published. It is discarded when this value is
/// dropped, or within a minute after its node has died. It keeps the node open.
pub struct PrivateCopy {
    tables: TypedTables,
    table: Arc<Table>,
    /// The live table, if it may be replaced only while it is empty.
    must_be_empty: Option<Table>,
    lease: DropGuard,
    keeper: JoinHandle<()>,
}

impl TypedTables {
    /// Stages a table that does not exist yet.
    ///
    /// # Errors
    /// As [`TypedTables::create`].
    pub fn stage_new<'a>(
        &'a self,
        name: &'a str,
        definition: Definition,
    ) -> BoxFuture<'a, Result<PrivateCopy, RequestError>> {
        Box::pin(async move {
            self.check_new(name, &definition).await?;
            self.stage(name, CopySource::New(Box::new(definition))).await
        })
    }

    /// Stages a copy with the schema, the indexes and the identities of a table, which it can
    /// replace only while that table is empty. The caller needs only the permission `write`.
    ///
    /// # Errors
    /// [`RequestError::Busy`] if the table was just altered or replaced, or as
    /// [`TypedTables::truncate`].
    pub fn stage_load<'a>(
        &'a self,
        live: &'a Table,
    ) -> BoxFuture<'a, Result<PrivateCopy, RequestError>> {
        Box::pin(async move {
            self.catalog.check_writer(&live.name)?;
            check_name(&live.name)?;
            let revision = self.meta.cluster.schema(live.id).map(|schema| schema.revision);
            let source =
                CopySource::Live { table: live.id, revision, schema: None, partition: None };
            let mut copy = self.stage(&live.name, source).await?;
            copy.must_be_empty = Some(live.clone());
            Ok(copy)
        })
    }

    /// Waits until a frozen table has no pending writes.
    pub(super) async fn await_final(&self, table: TableId) -> Result<(), RequestError> {
        let patience = context::time_left().min(REQUEST_DEADLINE_DEFAULT);
        let deadline = Instant::now() + context::lock_timeout().unwrap_or(patience).min(patience);
        while let Some(shard) = self.catalog.unsettled_shard(table).await.map_err(definite)? {
            if Instant::now() + 2 * PROBE_INTERVAL >= deadline {
                return Err(RequestError::LockTimeout { shard });
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    async fn stage(&self, name: &str, source: CopySource) -> Result<PrivateCopy, RequestError> {
        self.check_ready().await?;
        let write = write_of(TypedChange::Stage { name: name.to_owned(), source });
        let reply = self.catalog.change_audited(&write).await.map_err(definite)?;
        let staged = table_of(name, reply)?.ok_or(BUSY)?;
        let released = CancellationToken::new();
        let copy = PrivateCopy {
            tables: self.clone(),
            table: Arc::new(Table { name: name.to_owned(), ..Table::clone(&staged) }),
            must_be_empty: None,
            keeper: tokio::spawn(self.clone().keep(staged.id, released.clone())),
            lease: released.drop_guard(),
        };
        self.catalog.install_rules().await.map_err(definite)?;
        Ok(copy)
    }

    /// Renews the lease of a copy until it is released, and then drops the copy unless it is live.
    async fn keep(self, copy: TableId, released: CancellationToken) {
        while released.run_until_cancelled(sleep(COPY_LEASE / 6)).await.is_some() {
            if let Err(error) = self.meta.change(&write_of(TypedChange::Renew(copy))).await {
                tracing::warn!(%error, "cannot renew the lease of a private copy; will retry");
            }
        }
        if self.catalog.check_open().is_err() {
            return;
        }
        match self.meta.change(&write_of(TypedChange::Discard(copy))).await {
            Ok(_) => self.catalog.finish_changes().await,
            Err(error) => tracing::warn!(%error, "cannot drop a private copy; it will expire"),
        }
    }
}

impl PrivateCopy {
    /// Returns the handle through which the copy is written. It has the name of the live table, so
    /// that permissions and errors refer to that.
    #[must_use]
    pub const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Makes the copy live, and drops the table that it replaces. Returns `None` and changes
    /// nothing if that table had to be empty but is not, if it was altered or replaced in the
    /// meantime, or if the copy has expired.
    ///
    /// # Errors
    /// [`RequestError::TableExists`] if the name of a new table was taken in the meantime, or any
    /// error of writing to the shards.
    pub fn publish(self) -> BoxFuture<'static, Result<Option<Arc<Table>>, RequestError>> {
        Box::pin(async move {
            let published = self.try_publish().await?;
            self.discard().await;
            Ok(published)
        })
    }

    /// Drops the copy, and lets writes to the live table continue. If that fails, the copy expires.
    pub fn discard(self) -> BoxFuture<'static, ()> {
        let Self { lease, keeper, .. } = self;
        drop(lease);
        Box::pin(async move {
            let _ended = keeper.await;
        })
    }

    async fn try_publish(&self) -> Result<Option<Arc<Table>>, RequestError> {
        if let Some(live) = &self.must_be_empty {
            match self.tables.freeze_if_empty(live, self.table.id).await {
                Ok(true) => {}
                Ok(false) | Err(RequestError::TableDropped { .. }) => return Ok(None),
                Err(error) => return Err(definite(error)),
            }
        }
        let name = &self.table.name;
        let publish = TypedChange::Publish { name: name.clone(), copy: self.table.id };
        table_of(name, self.tables.switch(publish, vec![name.clone()]).await?)
    }
}

impl TypedTables {
    /// The first scan only avoids holding up writers in vain. The second must follow the probe,
    /// because a pending write becomes a row at any time.
    pub(super) async fn freeze_if_empty(
        &self,
        live: &Table,
        copy: TableId,
    ) -> Result<bool, RequestError> {
        let catalog = &self.catalog;
        Ok(catalog.stores_nothing(live).await?
            && self.freeze(copy).await?
            && catalog.unsettled_shard(live.id).await?.is_none()
            && catalog.stores_nothing(live).await?)
    }

    /// Freezes the live table in every shard. Returns `false` if the copy has expired.
    async fn freeze(&self, copy: TableId) -> Result<bool, RequestError> {
        let write = write_of(TypedChange::Freeze(copy));
        let reply = self.meta.change(&write).await.map_err(definite)?;
        self.catalog.install_rules().await.map_err(definite)?;
        Ok(reply == MetaReply::Done)
    }
}
