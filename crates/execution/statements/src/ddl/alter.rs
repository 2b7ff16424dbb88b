//! Changes the schema or the options of a table in place.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::passes::Started;
use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::ddl::SchemaChange;
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{Key, Schema};
use breccia_types::table::live_name;
use breccia_types::{Right, Table, TableId};

use super::{Failure, rejected_or_unknown};
use crate::{Request, Statements};

impl Statements {
    pub(super) async fn alter_schema(
        &self,
        change: SchemaChange,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let SchemaChange { table: described, schema, truncates, .. } = change;
        let table = self.table_to_alter(&described).await?;
        let from = described.schema.as_ref().map(|schema| schema.revision);
        let changing = self.change_schema(&table, from, schema, request).await;
        changing.map_err(|failure| untruncated(failure, truncates))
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
        self.change_schema(&table, None, schema, request).await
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
            if !is_implied && !listed.contains(&table.id) {
                continue;
            }
            self.await_settled(table.id, request).await?;
            if let Some(schema) = self.node.catalog().schema_of(table.id) {
                self.change_schema(&table, Some(schema.revision), schema.packing()?, request)
                    .await?;
            }
        }
        self.sql.forget_statistics(listed);
        Ok(())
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

    async fn change_schema(
        &self,
        table: &Table,
        from: Option<u64>,
        to: Schema,
        request: Request<'_>,
    ) -> Result<(), Failure> {
        let started = self.node.passes().start_change(table, from, to, request.pass).await?;
        let Started::Running(pass) = started else { return Err(Failure::Outdated) };
        self.await_pass(pass, request).await?;
        Ok(())
    }
}

/// A conversion rejects the strings that a `using` clause asks to truncate.
pub(super) fn untruncated(failure: Failure, truncates: bool) -> Failure {
    match failure {
        Failure::Error(error)
            if truncates && error.state() == SqlState::STRING_DATA_RIGHT_TRUNCATION =>
        {
            let unsupported = Error::unsupported("truncating strings in a USING clause");
            unsupported.with_detail(error.detail().unwrap_or(error.message())).into()
        }
        failure => failure,
    }
}
