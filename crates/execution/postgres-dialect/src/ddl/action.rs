//! The changes that a definition consists of.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_values::Error;
use breccia_schema::{ColumnId, Schema};
use breccia_types::lock::TableMode;
use breccia_types::{Grant, Partition, Right, TableId, TableOptions, UserChange};

use crate::tree::Expr;
use crate::{Analyzed, UserTable};

/// A part of a statement. Its tables are described as they were before the statement.
#[derive(Debug)]
pub struct Step {
    /// The change to make.
    pub action: Action,
    /// Whether the change follows from another one, and so needs no permission of its own.
    pub is_entailed: bool,
}

/// A change to the objects of a cluster. Tables are identified by their stored names.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Discards the statistics of these tables, or of all tables if none is given.
    Analyze(Vec<TableId>),
    /// Stores the rows of these tables again, or those of all tables if none is given.
    Pack(Vec<TableId>),
    /// Keeps an object from changing until the transaction ends, because a new one depends on it.
    Use(Arc<UserTable>),
    /// Waits until only this transaction can change the rows of a table.
    Freeze(Arc<UserTable>),
    /// Checks the rows of frozen tables.
    Verify(Box<Verification>),
    /// Checks that no row of a frozen table expires.
    VerifyLasting(Arc<UserTable>),
    /// Creates a table or another object.
    CreateTable(Box<NewTable>),
    /// Changes the schema of a typed table.
    Alter(Box<SchemaChange>),
    /// Renames a table. A typed one gets this schema, which all its rows fit.
    RenameTable { table: Arc<UserTable>, to: String, schema: Option<Box<Schema>> },
    /// Gives a materialized view this schema, and replaces its rows with those of the query.
    Refresh { table: Arc<UserTable>, schema: Box<Schema>, query: Option<Arc<Analyzed>> },
    /// Gives a schema to an untyped table, with this name for its primary key.
    Convert { table: Arc<UserTable>, key_name: String },
    /// Sets the retention of a table's change feed, or turns the feed off.
    SetFeed { table: String, retention: Option<Duration> },
    /// Makes an identity column continue with `next`, or else with its start.
    RestartIdentity { table: Arc<UserTable>, column: String, next: Option<i64> },
    /// Makes the new sequence `to` continue where the counter of a frozen table is. Without one, this
    /// returns the values that the leader has reserved, which other options could not use.
    CarryCounter { table: Arc<UserTable>, column: String, to: Option<String> },
    /// Checks that no value has been drawn from a frozen sequence.
    VerifyUnused { table: Arc<UserTable>, column: String },
    /// Drops the tables with these distinct names.
    DropTables(Vec<String>),
    /// Empties the tables with these distinct names, and restarts their identities on request.
    Truncate { tables: Vec<String>, restarts_identities: bool },
    /// Locks these tables, in this order, until the transaction ends.
    Lock { tables: Vec<String>, mode: TableMode, waits: bool },
    /// Creates an index of the shards on these columns.
    CreateIndex { index: IndexName, columns: Vec<String> },
    /// Gives another name to an index of the shards.
    RenameIndex { index: IndexName, to: String },
    /// Drops these distinct indexes of the shards.
    DropIndexes(Vec<IndexName>),
    /// Changes users, in this order.
    Roles(Vec<RoleAction>),
}

/// The definition of a table that does not exist yet.
#[derive(Debug)]
pub struct NewTable {
    /// The stored name.
    pub name: String,
    /// The columns and constraints.
    pub schema: Schema,
    /// The options, without columns.
    pub options: TableOptions,
    /// The retention of the change feed, if the table has one.
    pub feed: Option<Duration>,
    /// The query that returns the first rows.
    pub query: Option<Arc<Analyzed>>,
}

/// A change to the columns, the constraints or the shard key of a typed table.
#[derive(Debug)]
pub struct SchemaChange {
    /// The table, with the schema from which the change starts.
    pub table: Arc<UserTable>,
    /// The schema of the first phase.
    pub schema: Schema,
    /// The partition rule afterward. It differs only if the change copies the table.
    pub partition: Partition,
    /// The columns whose values the copy of the table computes, and does not merely cast.
    pub computed: BTreeMap<ColumnId, Computed>,
}

/// The source of a column's values in the copy of a table.
#[derive(Clone, Debug)]
pub enum Computed {
    /// The column's default, identity or generation, evaluated for each row.
    Default,
    /// An expression over the old row.
    Using(Expr),
}

/// A query that must find no row.
#[derive(Debug)]
pub struct Verification {
    /// The query, whose only column is the detail of the error.
    pub query: Arc<Analyzed>,
    /// The error for a row.
    pub error: Error,
}

/// Identifies an index.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexName {
    /// The name of the table.
    pub table: String,
    /// Breccia's name of the index.
    pub name: String,
}

/// A change to the users. Each variant starts with the name of the user.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum RoleAction {
    /// Adds a user.
    Create(String),
    /// Removes a user.
    Drop { name: String, if_exists: bool },
    /// Changes a user. A revoked permission must not remain through a wider grant to that user.
    Change(String, UserChange),
    /// Sets a password, which may be a SCRAM verifier.
    SetPassword(String, String),
    /// Removes all settings.
    ResetSettings(String),
    /// Moves every permission on a table to this user from its former owner.
    Own { name: String, table: String, former: Option<String> },
    /// Grants a permission on a namespace. The user must have it on the tables that exist.
    Extend { name: String, grant: Grant, tables: Vec<String> },
    /// Fails unless the user has, or else lacks, a permission on the table of a sequence.
    Require { name: String, right: Right, table: String, is_held: bool },
    /// Fails if this user, or else any, has been granted something within a namespace.
    Exclude { name: Option<String>, namespace: String },
}
