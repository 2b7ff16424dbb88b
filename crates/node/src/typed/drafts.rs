//! Records the schemas and indexes that a transaction block gives to tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_meta::rules::ListedIndex;
use breccia_meta::rules::typed::migrations::{MigrationStep, Migrator};
use breccia_meta::{ClusterState, MetaRefusal, MetaReply};
use breccia_schema::{Schema, violation};
use breccia_types::index::IndexError;
use breccia_types::limits::TABLE_INDEXES_MAX;
use breccia_types::{Index, IndexId, RequestError, Table, TableId};
use futures::future::BoxFuture;

use super::{BlockTables, TypedTables, check_schema_size};
use crate::base::meta::table_error;
use crate::base::names::{Draft, Lease, TableNames, write_of_step};
use crate::base::outcome::definite;

/// The provisional id of a block's first index. It is far above all real ids, but still has an OID.
const FIRST_PROVISIONAL_INDEX: u32 = 60_000_000;

impl TypedTables {
    /// Whether a transaction has frozen a table for its draft.
    #[must_use]
    pub fn is_drafted(&self, table: TableId) -> bool {
        self.meta.cluster.state().is_some_and(|it| it.rules.wanted.drafts.contains_key(&table))
    }

    /// Waits at most `patience` until a table has neither a draft nor rows to rewrite, and returns
    /// whether that is so.
    pub async fn await_settled(&self, table: TableId, patience: Duration) -> bool {
        let is_settled = |state: &ClusterState| {
            !state.rules.wanted.drafts.contains_key(&table)
                && state.schema(table).is_none_or(|schema| schema.rewrites().is_empty())
        };
        self.meta.cluster.wait_until(patience, is_settled).await
    }

    /// Whether a table's rows may have columns that a recovery has lost.
    #[must_use]
    pub fn may_have_lost_columns(&self, table: TableId) -> bool {
        self.meta.cluster.state().is_some_and(|it| it.rules.typed.may_have_lost_columns(table))
    }

    /// Whether a table has a change feed.
    #[must_use]
    pub fn has_feed(&self, table: TableId) -> bool {
        self.meta.cluster.feed(table).is_some()
    }
}

impl BlockTables {
    /// Gives a table a [draft](Schema::drafted), which only the block sees.
    ///
    /// # Errors
    /// [`RequestError::Violation`] if the schema is invalid or too large.
    pub fn draft(
        &self,
        names: &mut TableNames,
        table: &Table,
        schema: Arc<Schema>,
    ) -> Result<(), RequestError> {
        schema.validate().map_err(|error| violation(&error, &[]))?;
        check_schema_size(&schema)?;
        let indexes = self.followed_indexes(names, table.id, &schema);
        let draft = self.draft_of(names, table)?;
        let lease = draft.schema.take().map(|(_, lease)| lease).unwrap_or_else(|| {
            Arc::new(Lease {
                id: rand::random(),
                installed: AtomicU64::new(Lease::UNSENT),
                meta: self.tables.meta.clone(),
                catalog: Arc::clone(&self.tables.catalog),
            })
        });
        draft.schema = Some((schema, lease));
        draft.indexes = indexes;
        Ok(())
    }

    /// Adds an index, which is built after the commit.
    ///
    /// # Errors
    /// As [`TableIndexes::create`](crate::TableIndexes::create).
    pub fn create_index(
        &self,
        names: &mut TableNames,
        table: &Table,
        name: &str,
        columns: &[String],
    ) -> Result<(), RequestError> {
        if self.tables.meta.cluster.owner(table.id).is_some() {
            return Err(IndexError::Owned.into());
        }
        Index::check(table, columns, Some(name))?;
        let indexes = &mut self.draft_of(names, table)?.indexes;
        if indexes.len() >= TABLE_INDEXES_MAX {
            return Err(IndexError::TooManyInTable.into());
        }
        let number = self.indexes.fetch_add(1, Ordering::Relaxed);
        let id = IndexId::new(FIRST_PROVISIONAL_INDEX.saturating_add(number));
        indexes.push(ListedIndex { id, name: name.to_owned(), columns: columns.to_vec() });
        Ok(())
    }

    /// Gives an index another name, or drops it.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for an invalid name.
    pub fn rename_index(
        &self,
        names: &mut TableNames,
        table: &Table,
        from: &str,
        to: Option<&str>,
    ) -> Result<(), RequestError> {
        let indexes = &mut self.draft_of(names, table)?.indexes;
        let Some(to) = to else {
            indexes.retain(|index| index.name != from);
            return Ok(());
        };
        for index in indexes.iter_mut().filter(|index| index.name == from) {
            Index::check(table, &index.columns, Some(to))?;
            to.clone_into(&mut index.name);
        }
        Ok(())
    }

    /// Has the shards enforce the draft of a table, if it has one. Only the block can then write
    /// to the table, until it no longer has a draft of it.
    ///
    /// # Errors
    /// [`RequestError::SchemaChanged`] if the table has changed or was thawed in the meantime, or
    /// any error of writing to the shards.
    pub fn install<'a>(
        &'a self,
        names: &'a TableNames,
        table: TableId,
        owner: Migrator,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let Some(Draft { name, schema: Some((schema, lease)), .. }) =
                names.drafts.get(&table).map(Arc::as_ref)
            else {
                return Ok(());
            };
            if lease.installed.load(Ordering::Relaxed) == schema.revision {
                return Ok(());
            }
            let TypedTables { catalog, meta, .. } = &self.tables;
            catalog.check_changeable()?;
            let continues =
                lease.installed.swap(Lease::UNKNOWN, Ordering::Relaxed) != Lease::UNSENT;
            let draft = MigrationStep::Draft {
                name: names.stored_name(name).to_owned(),
                table,
                owner,
                lease: lease.id,
                continues,
                schema: Box::new(Schema::clone(schema)),
            };
            match meta.change(&write_of_step(draft)).await.map_err(definite)? {
                MetaReply::Refused { refusal: MetaRefusal::Superseded } => {
                    return Err(RequestError::SchemaChanged { id: table });
                }
                MetaReply::Refused { refusal } => return Err(table_error(name, refusal)),
                _ => catalog.install_rules().await.map_err(definite)?,
            }
            lease.installed.store(schema.revision, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Waits until the writes that preceded the installed draft of a table are in its rows.
    ///
    /// # Errors
    /// [`RequestError::LockTimeout`], or any error of writing to the shards.
    pub fn await_final(&self, table: TableId) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.tables.await_final(table))
    }

    /// Returns the indexes that a table keeps under another schema, with their columns' new names.
    pub(super) fn followed_indexes(
        &self,
        names: &TableNames,
        table: TableId,
        to: &Schema,
    ) -> Vec<ListedIndex> {
        let Some(state) = self.tables.meta.cluster.state() else { return Vec::new() };
        let drafted = names.drafts.get(&table).map(|draft| draft.indexes.clone());
        let indexes = drafted.unwrap_or_else(|| state.rules.listed_indexes(table));
        let from = names.schema(table).or_else(|| state.schema(table));
        let follow = |name: &String| Some(to.column_with_id(from?.column(name)?.id)?.name.clone());
        let followed = indexes.into_iter().filter_map(|index| {
            Some(ListedIndex {
                columns: index.columns.iter().map(follow).collect::<Option<_>>()?,
                ..index
            })
        });
        followed.collect()
    }

    pub(super) fn draft_of<'n>(
        &self,
        names: &'n mut TableNames,
        table: &Table,
    ) -> Result<&'n mut Draft, RequestError> {
        let state = self.tables.meta.cluster.known_state()?;
        let unchanged = || {
            Arc::new(Draft {
                name: table.name.clone(),
                revision: state.schema(table.id).map(|schema| schema.revision),
                former_indexes: state.rules.indexes(table.id).iter().map(|it| it.id).collect(),
                schema: None,
                indexes: state.rules.listed_indexes(table.id),
            })
        };
        Ok(Arc::make_mut(names.drafts.entry(table.id).or_insert_with(unchanged)))
    }
}
