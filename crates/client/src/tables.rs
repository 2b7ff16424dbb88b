//! The operations that open, list, create, change and drop tables.

use breccia_api::v1;

use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation, Request};
use crate::retry::Repetition;
use crate::table::Table;

pub use breccia_api::v1::{SchemaCheck, SchemaColumn, SchemaUnique, TableSchema};

/// The id, name and options of a table.
pub type TableDescription = breccia_types::Table;

pub(crate) fn described(table: v1::Table) -> Result<TableDescription, Error> {
    table.try_into().map_err(|_| Error::Unreadable { what: "a table" })
}

/// Opens a table.
#[derive(Debug, Clone)]
pub struct OpenTable {
    pub(crate) message: v1::DescribeTableRequest,
}

impl ReadOperation for OpenTable {}

impl Operation for OpenTable {
    type Answer = Table;

    async fn run(self, caller: Caller) -> Result<Table, Error> {
        let table = caller.ask(Repetition::Harmless, self.message, |node, request| async move {
            node.tables().describe(request).await
        });
        let table = table.await?;
        Ok(Table::new(caller.cluster, described(table)?))
    }
}

/// Describes the schema of a typed table.
#[derive(Debug, Clone)]
pub struct DescribeSchema(v1::DescribeTableRequest);

impl Client {
    /// Returns the columns and constraints of a table, or `None` if it is not typed.
    pub fn table_schema(&self, name: &str) -> Request<DescribeSchema> {
        self.request(DescribeSchema(v1::DescribeTableRequest { name: name.to_owned() }))
    }
}

impl ReadOperation for DescribeSchema {}

impl Operation for DescribeSchema {
    type Answer = Option<TableSchema>;

    async fn run(self, caller: Caller) -> Result<Option<TableSchema>, Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.tables().describe_schema(request).await
        });
        Ok(response.await?.schema)
    }
}

/// Reads the schema of a typed table in the form in which nodes store it.
#[derive(Debug, Clone)]
pub struct StoredSchema(v1::DescribeTableRequest);

impl Client {
    /// Returns the stored JSON of a table's schema, whose form can change in any release.
    #[doc(hidden)]
    pub fn stored_schema(&self, name: &str) -> Request<StoredSchema> {
        self.request(StoredSchema(v1::DescribeTableRequest { name: name.to_owned() }))
    }
}

impl Operation for StoredSchema {
    type Answer = String;

    async fn run(self, caller: Caller) -> Result<String, Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.tables().describe_schema(request).await
        });
        Ok(response.await?.stored_json)
    }
}

/// Lists all tables, sorted by name.
#[derive(Debug, Clone)]
pub struct ListTables;

impl ReadOperation for ListTables {}

impl Operation for ListTables {
    type Answer = Vec<TableDescription>;

    async fn run(self, caller: Caller) -> Result<Vec<TableDescription>, Error> {
        let message = v1::ListTablesRequest {};
        let response = caller.ask(Repetition::Harmless, message, |node, request| async move {
            node.tables().list(request).await
        });
        response.await?.tables.into_iter().map(described).collect()
    }
}

/// Creates a table and opens it.
#[derive(Debug, Clone)]
pub struct CreateTable {
    pub(crate) message: v1::CreateTableRequest,
}

impl Operation for CreateTable {
    type Answer = Table;

    async fn run(self, caller: Caller) -> Result<Table, Error> {
        let table = caller.ask(Repetition::Harmful, self.message, |node, request| async move {
            node.tables().create(request).await
        });
        let table = table.await?;
        Ok(Table::new(caller.cluster, described(table)?))
    }
}

/// Drops a table and all its rows.
#[derive(Debug, Clone)]
pub struct DropTable {
    pub(crate) message: v1::DropTableRequest,
}

impl Request<DropTable> {
    /// Keeps the grants that name the table, so that they apply to the next table with its name.
    pub const fn keep_grants(mut self) -> Self {
        self.operation.message.keep_grants = true;
        self
    }
}

impl Operation for DropTable {
    type Answer = ();

    async fn run(self, caller: Caller) -> Result<(), Error> {
        let dropped = caller.ask(Repetition::Harmful, self.message, |node, request| async move {
            node.tables().drop(request).await
        });
        dropped.await.map(|_| ())
    }
}

/// Declares the columns of a table's JSON values, and the template for its keys.
#[derive(Debug, Clone)]
pub struct SetColumns {
    pub(crate) message: v1::SetColumnsRequest,
}

impl Operation for SetColumns {
    type Answer = TableDescription;

    async fn run(self, caller: Caller) -> Result<TableDescription, Error> {
        let repetition = Repetition::Recognised { request_id: None };
        let table = caller.ask(repetition, self.message, |node, request| async move {
            node.tables().set_columns(request).await
        });
        described(table.await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_later_version_may_say_is_an_error_and_not_a_guess() {
        let options = v1::TableOptions { kind: "graph".into(), ..Default::default() };
        let later = v1::Table { id: 16, name: "t".into(), options: Some(options) };
        assert!(matches!(described(later), Err(Error::Unreadable { .. })));
    }
}
