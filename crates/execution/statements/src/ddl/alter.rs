//! Changes the schema or the options of a table in place.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::passes::Started;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::ddl::SchemaChange;
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, SqlState, quote_identifier};
use breccia_schema::{Key, Schema};
use breccia_types::lock::TableMode;
use breccia_types::table::live_name;
use breccia_types::{Right, Table, TableId};

use super::{Failure, rejected_or_unknown};
use crate::{Request, Statements, Transaction};

impl Statements {
    /// Starts a change while `holder` has the table's lock, and lets writers continue during its passes.
    pub(super) async fn alter_online(
        &self,
        change: SchemaChange,
        holder: &Transaction,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let table = self.table_to_alter(&change.table).await?;
        let from = change.table.schema.as_ref().map(|schema| schema.revision);
        let adds_index =
            change.table.schema.iter().any(|it| it.indexes.len() < change.schema.indexes.len());
        let started =
            self.node.passes().start_change(&table, from, change.schema, request.pass).await;
        holder.locks.release_all(false).done().await;
        self.await_started(started?, request).await?;
        if adds_index {
            self.await_builds(&table.name, request).await;
        }
        Ok(())
    }

    /// After a recovery, rows may have values for a lost column, whose id the next one would get.
    /// This erases them before a change adds a column, which must then be analyzed again.
    pub(super) async fn erase_lost_columns(
        &self,
        change: &SchemaChange,
        holder: &Transaction,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let id = TableId::new(change.table.id);
        let last_id = change.schema.advanced().last_column_id;
        if !self.node.typed_tables().may_have_lost_columns(id)
            || change.table.schema.as_ref().is_none_or(|old| old.last_column_id == last_id)
        {
            return Ok(());
        }
        if holder.names().is_some_and(|names| names.altered().any(|(table, _)| table == id)) {
            let name = quote_identifier(&change.table.name);
            let message =
                format!("table {name} must be rewritten, because the cluster was recovered");
            let error = Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message);
            return Err(error.with_hint(format!("Run VACUUM FULL {name} first.")).into());
        }
        let table = self.table_to_alter(&change.table).await?;
        let request = Request { pass: None, ..request };
        if let Some(started) = self.start_packing(&table, None, request).await? {
            self.await_started(started, request).await?;
        }
        Err(Failure::Outdated)
    }

    pub(super) async fn convert_table(
        &self,
        described: &UserTable,
        key_name: String,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let table = self.table_to_alter(described).await?;
        let mut schema = Schema::converting(&table.options)?;
        if let Key::Template { name, .. } = &mut schema.key {
            *name = key_name;
        }
        let started = self.node.passes().start_change(&table, None, schema, request.pass).await?;
        self.await_started(started, request).await
    }

    /// Rewrites the rows of typed tables, which removes the values of dropped columns. Without a list,
    /// this covers the tables that the user may manage.
    pub(super) async fn pack_tables(
        &self,
        listed: &[TableId],
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let user = self.node.access().signed_in();
        for table in self.node.tables().await? {
            let is_managed = || {
                user.as_ref().is_none_or(|it| it.prefixes(Right::Manage, &table.name).contains(&""))
            };
            let is_implied = listed.is_empty() && live_name(&table.name).is_none() && is_managed();
            if is_implied || listed.contains(&table.id) {
                let holder = self.begin(Isolation::ReadCommitted, request.account);
                let starting = self.start_packing(&table, Some(&holder), request).await;
                holder.locks.release_all(false).done().await;
                if let Some(started) = starting? {
                    self.await_started(started, request).await?;
                }
            }
        }
        self.sql.forget_statistics(listed);
        Ok(())
    }

    /// With a `holder` for the table's lock, this first waits for its writers. Returns `None` if the
    /// table is untyped.
    async fn start_packing(
        &self,
        table: &Table,
        holder: Option<&Transaction>,
        request: Request<'_>,
    ) -> Result<Option<Started>, Failure> {
        self.await_settled(table.id, request).await?;
        if let Some(holder) = holder.filter(|_| self.node.catalog().schema_of(table.id).is_some()) {
            self.node.access().check_right_on(Right::Manage, &table.name)?;
            self.lock_for_use(holder, table, TableMode::AccessExclusive, request).await?;
        }
        let Some(schema) = self.node.catalog().schema_of(table.id) else { return Ok(None) };
        let passes = self.node.passes();
        let from = Some(schema.revision);
        Ok(Some(passes.start_change(table, from, schema.packing()?, request.pass).await?))
    }

    pub(super) async fn set_feed(
        &self,
        table: &str,
        retention: Option<Duration>,
    ) -> Result<(), Failure> {
        self.node.access().check_right_on(Right::Manage, table)?;
        self.node.feeds().set_retention(table, retention).await.map_err(rejected_or_unknown)
    }

    pub(super) async fn table_to_alter(
        &self,
        described: &UserTable,
    ) -> Result<Arc<Table>, Failure> {
        self.node.access().check_right_on(Right::Manage, &described.name)?;
        let table = self.node.catalog().table_now(&described.name).await?;
        if table.id.get() != described.id
            || self.node.catalog().schema_of(table.id) != described.schema
        {
            return Err(Failure::Outdated);
        }
        Ok(table)
    }

    async fn await_started(&self, started: Started, request: Request<'_>) -> Result<(), Failure> {
        let Started::Running(pass) = started else { return Err(Failure::Outdated) };
        self.await_pass(pass, request).await?;
        Ok(())
    }
}
