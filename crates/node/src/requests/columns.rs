//! Records and reads the declared columns of untyped tables.

use std::sync::Arc;

use breccia_meta::inferred::{self, InferColumns};
use breccia_meta::rules::ListedIndex;
use breccia_meta::rules::typed::RestoredSchema;
use breccia_meta::rules::typed::identities::{self, Counter};
use breccia_meta::{MetaError, MetaReply, MetaWrite};
use breccia_schema::{Change, Schema};
use breccia_store::Reader;
use breccia_types::access::Keys;
use breccia_types::{Column, Index, Level, RequestError, Right, ShardId, Table, TableId};
use futures::future::BoxFuture;

use crate::base::meta::{table_error, unexpected};
use crate::handles::CatalogHandle;

impl CatalogHandle {
    /// Returns the indexes of a table that this node knows, including disabled and unfinished ones.
    /// No permission is checked.
    #[doc(hidden)]
    #[must_use]
    pub fn indexes_of(&self, table: TableId) -> Vec<Index> {
        let state = self.node.inner.shared.view.present();
        state.as_ref().map(|state| state.rules.indexes(table).to_vec()).unwrap_or_default()
    }

    /// Like [`CatalogHandle::indexes_of`], but without the indexes whose columns a transaction block has
    /// renamed or dropped, because other columns may have these names.
    #[doc(hidden)]
    #[must_use]
    pub fn searchable_indexes(&self, table: TableId) -> Vec<Index> {
        let mut indexes = self.indexes_of(table);
        let drafted = self.node.names.as_ref().and_then(|names| names.schema(table));
        if let Some(drafted) = drafted
            && let Some(committed) = self.node.inner.shared.view.schema(table)
        {
            let id_in = |schema: &Schema, name: &str| schema.column(name).map(|column| column.id);
            let is_same = |name: &str| id_in(drafted, name) == id_in(&committed, name);
            indexes.retain(|index| index.columns.iter().all(|column| is_same(&column.name)));
        }
        indexes
    }

    /// Returns a number that changes whenever [`CatalogHandle::indexes_of`] changes for any table.
    #[doc(hidden)]
    #[must_use]
    pub fn index_revision(&self) -> u64 {
        self.node
            .inner
            .shared
            .view
            .present()
            .as_ref()
            .map_or(0, |state| state.rules.wanted.revision)
    }

    /// Returns the schema of a table as this node knows it, or `None` if the table is not typed.
    #[must_use]
    pub fn schema_of(&self, table: TableId) -> Option<Arc<Schema>> {
        let drafted = self.node.names.as_ref().and_then(|names| names.schema(table));
        drafted.cloned().or_else(|| self.node.inner.shared.view.schema(table))
    }

    /// Returns the indexes of a table that SQL lists, which a transaction block may have changed.
    #[doc(hidden)]
    #[must_use]
    pub fn listed_indexes(&self, table: TableId) -> Vec<ListedIndex> {
        let state = self.node.inner.shared.view.present();
        let Some(rules) = state.as_ref().map(|state| &state.rules) else { return Vec::new() };
        if let Some(draft) = self.node.names.as_ref().and_then(|names| names.drafts.get(&table)) {
            return draft.indexes.clone();
        }
        rules.indexes(table).iter().map(ListedIndex::from).collect()
    }

    /// Records the columns of a table's JSON values, and the template that its keys were built
    /// from. `None` keeps the table's template, and an empty template removes it.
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
            self.node.access().check_right_on(Right::Manage, name)?;
            self.node.check_open()?;
            let key_template = if key_template.is_some() {
                key_template.filter(|template| !template.is_empty())
            } else {
                self.node.cluster().check_not_recovering()?;
                self.node.refresh().await?;
                self.node.inner.shared.view.table(name)?.options.key_template.clone()
            };
            let write = MetaWrite::DescribeColumns { name: name.to_owned(), columns, key_template };
            let table = self.change_table(name, &write).await?;
            self.install_indexes(&table).await;
            Ok(table)
        })
    }

    /// Like [`CatalogHandle::describe_columns`], and also records the names of the columns whose
    /// types an import chose.  The key template is always replaced. With `expected`, the change is
    /// rejected if the table's columns are no longer those.
    ///
    /// # Errors
    /// As [`CatalogHandle::describe_columns`].
    pub fn describe_inferred_columns<'a>(
        &'a self,
        name: &'a str,
        columns: Vec<Column>,
        key_template: Option<String>,
        inferred: Vec<String>,
        expected: Option<Vec<Column>>,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on(Right::Manage, name)?;
            self.node.check_open()?;
            self.node.cluster().check_not_recovering()?;
            self.node.refresh().await?;
            let level = self.node.inner.shared.view.known_state()?.level;
            let expected = expected.filter(|_| level >= Level::SMALL_STATEMENTS);
            let write =
                InferColumns { name: name.to_owned(), columns, key_template, inferred, expected };
            let meta = self.node.inner.cluster.meta.clone();
            let writing: BoxFuture<'static, _> = Box::pin(async move {
                match meta.submit(write.encode()).await? {
                    MetaReply::Table { table } => Ok(Arc::new(table)),
                    MetaReply::Refused { refusal } => Err(table_error(&write.name, refusal)),
                    other => Err(unexpected(&other)),
                }
            });
            let table = self
                .node
                .access()
                .audited(format!("set the columns of table {name}"), writing)
                .await?;
            self.install_indexes(&table).await;
            Ok(table)
        })
    }

    /// Starts the builds that a change to the columns of a table requires.
    async fn install_indexes(&self, table: &Table) {
        if !self.indexes_of(table.id).is_empty() {
            self.try_install_rules().await;
        }
    }

    /// Returns the names of the columns whose types an import chose, or `None` if they were never
    /// recorded for this table.
    ///
    /// # Errors
    /// As [`Node::table`](crate::Node::table).
    pub fn inferred_columns<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<String>>, RequestError>> {
        Box::pin(async move {
            let table = self.table_now(name).await?;
            self.read_meta(move |meta| inferred::read(meta, &table)).await
        })
    }

    /// Returns the schema of a typed table for an export, without a change in progress. It has the
    /// counters of the identities only if the caller may read the whole table.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table has no schema or its rows are being
    /// rewritten, or as [`Node::table`](crate::Node::table).
    #[doc(hidden)]
    pub fn exported_schema<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<RestoredSchema, RequestError>> {
        Box::pin(async move {
            let table = self.table_now(name).await?;
            let state = self.node.inner.shared.view.known_state()?;
            let schema = state.schema(table.id);
            let schema = schema.filter(|it| matches!(it.change, None | Some(Change::Check { .. })));
            let schema = schema.map(|schema| schema.renewed());
            let schema = schema.ok_or_else(|| {
                RequestError::rejected(format!(
                    "table {name:?} has no schema, or `alter table` is still changing its rows"
                ))
            })?;
            let mut counters = Vec::new();
            if self.node.access().check_keys(Right::Read, &table, Keys::ALL).is_ok() {
                let family = state.rules.typed.family(table.id);
                let stored = self.read_meta(move |meta| identities::read(meta, family)).await?;
                counters.extend(schema.columns.iter().filter_map(|it| Counter::of(it, &stored)));
            }
            Ok(RestoredSchema { schema, counters })
        })
    }

    /// Reads this node's replica of the meta shard.
    async fn read_meta<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Reader) -> Result<T, MetaError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let meta = self.node.inner.shared.shards.load().get(&ShardId::META).cloned();
        let meta = meta.ok_or_else(|| RequestError::ShardUnavailable {
            shard: ShardId::META,
            reason: "this node has no replica of it".to_owned(),
        })?;
        let reading = tokio::task::spawn_blocking(move || {
            read(meta.data.engine().as_ref()).map_err(|error| match error {
                MetaError::Store(error) => meta.on_read_error(&error),
                other => unexpected(&other),
            })
        });
        reading.await.map_err(|_| RequestError::ShuttingDown)?
    }
}
