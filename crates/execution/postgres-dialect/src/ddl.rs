//! Turns a statement that defines tables or indexes into an [`Action`].

mod identities;
mod indexes;
mod renames;
mod tables;

mod draft;
mod options;

mod expressions;
mod names;
pub(crate) mod printer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::{ColumnId, Schema};
use breccia_types::lock::TableMode;
use breccia_types::{Partition, TableId, TableOptions};

pub(crate) use expressions::prettify;
pub(crate) use names::{not_null_name, object_name};

use crate::catalog::Relation;
use crate::syntax::ddl::tree::{CreateTable, Statement};
use crate::syntax::{self, Token};
use crate::tree::Expr;
use crate::{Analyzed, Scope, UserTable};

/// The first words of the statements that [`DdlSyntax`] parses, or rejects by name.
pub const FIRST_WORDS: &[&str] = &[
    "alter", "analyse", "analyze", "comment", "create", "drop", "grant", "import", "lock",
    "reassign", "refresh", "revoke", "security", "truncate", "vacuum",
];

/// A statement that defines tables or indexes, and whose names are not resolved yet.
#[derive(Clone, Debug)]
pub struct DdlSyntax(Arc<Statement>);

impl DdlSyntax {
    /// Parses all of `tokens` as one statement.
    pub fn from_tokens(tokens: &[Token]) -> Result<Self> {
        Ok(Self(Arc::new(syntax::ddl::statement(tokens)?)))
    }

    /// The name of the command, such as `CREATE TABLE`.
    pub fn tag(&self) -> &'static str {
        match *self.0 {
            Statement::CreateTable(CreateTable { source: Some(_), .. }) => "CREATE TABLE AS",
            Statement::CreateTable(_) => "CREATE TABLE",
            Statement::AlterTable { .. } => "ALTER TABLE",
            Statement::CreateSequence { .. } => "CREATE SEQUENCE",
            Statement::SetValue { .. }
            | Statement::OwnSequence { .. }
            | Statement::RestartSequence { .. } => "ALTER SEQUENCE",
            Statement::DropTables { .. } => "DROP TABLE",
            Statement::Truncate { .. } => "TRUNCATE TABLE",
            Statement::Lock { .. } => "LOCK TABLE",
            Statement::CreateIndex(_) => "CREATE INDEX",
            Statement::DropIndexes { .. } => "DROP INDEX",
            Statement::Rename { tag, .. } | Statement::Hint { tag, .. } => tag,
        }
    }

    /// The number that the statement returns, if it is `select setval(…)`.
    pub fn returned_value(&self) -> Option<i64> {
        if let Statement::SetValue { value, .. } = *self.0 { Some(value) } else { None }
    }

    /// Whether the statement has `concurrently`. No build blocks writers, even without it.
    pub fn is_concurrent(&self) -> bool {
        match &*self.0 {
            Statement::CreateIndex(create) => create.is_concurrent,
            Statement::DropIndexes { is_concurrent, .. } => *is_concurrent,
            _ => false,
        }
    }

    /// Whether the statement drops or truncates the user table with this name.
    pub fn discards(&self, table: &str) -> bool {
        let (Statement::DropTables { names, .. } | Statement::Truncate { names, .. }) = &*self.0
        else {
            return false;
        };
        names.iter().any(|name| {
            name.last == table && name.qualifiers.last().is_none_or(|schema| schema == "public")
        })
    }

    /// Whether the statement is `lock table`, which changes no table.
    pub fn is_lock(&self) -> bool {
        matches!(*self.0, Statement::Lock { .. })
    }

    /// Whether the statement is `vacuum` or `analyze`, which change no definition.
    pub fn is_hint(&self) -> bool {
        matches!(*self.0, Statement::Hint { .. })
    }
}

/// An analyzed statement. It is valid for one execution, because it may hold the current time.
#[derive(Debug)]
pub struct Ddl {
    /// The change to make.
    pub action: Action,
    /// The parts that `if exists` and `if not exists` have skipped.
    pub notices: Vec<Error>,
}

/// A change to the tables or indexes of a cluster.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Changes nothing.
    Nothing,
    /// Discards the statistics of these tables, or of all tables if none is given.
    Analyze(Vec<TableId>),
    /// Stores the rows of these tables again, or those of all tables if none is given.
    Pack(Vec<TableId>),
    /// Creates a table.
    CreateTable(Box<NewTable>),
    /// Changes the schema of a typed table.
    Alter(Box<SchemaChange>),
    /// Renames a table. A typed one gets this schema, which keeps the names of its sequences.
    RenameTable { table: Arc<UserTable>, to: String, schema: Option<Box<Schema>> },
    /// Gives a schema to an untyped table, with this name for its primary key.
    Convert { table: Arc<UserTable>, key_name: String },
    /// Sets the retention of a table's change feed, or turns the feed off.
    SetFeed { table: String, retention: Option<Duration> },
    /// Makes an identity column continue with `next`, or else with its start.
    RestartIdentity { table: Arc<UserTable>, column: String, next: Option<i64> },
    /// Drops the tables with these distinct names.
    DropTables(Vec<String>),
    /// Empties the tables with these distinct names, and restarts their identities on request.
    Truncate { tables: Vec<String>, restarts_identities: bool },
    /// Locks these tables, in this order, until the transaction ends.
    Lock { tables: Vec<String>, mode: TableMode, waits: bool },
    /// Creates an index on these columns.
    CreateIndex { index: IndexName, columns: Vec<String> },
    /// Gives another name to an index that is not unique.
    RenameIndex { index: IndexName, to: String },
    /// Drops these distinct indexes.
    DropIndexes(Vec<IndexName>),
}

/// The definition of a table that does not exist yet.
#[derive(Debug)]
pub struct NewTable {
    /// The name.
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
    /// The column's default or identity, evaluated for each row.
    Default,
    /// An expression over the old row.
    Using(Expr),
}

/// Identifies an index.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexName {
    /// The name of the table.
    pub table: String,
    /// Breccia's name of the index.
    pub name: String,
}

/// The result of executing a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Defined {
    /// The statement has taken effect.
    Done {
        /// The command tag.
        tag: String,
        /// The rows that `create table as` has stored.
        count: u64,
    },
    /// Nothing changed. The caller must fetch the catalog, and execute the statement again.
    Outdated,
}

/// Returns the types of a statement's parameters. Only `create table as` can use any.
pub fn parameters(
    syntax: &DdlSyntax,
    declared: &[Option<Type>],
    scope: &Scope<'_>,
) -> Result<Vec<Type>> {
    match &*syntax.0 {
        Statement::CreateTable(CreateTable { source: Some(source), .. }) => {
            Ok(crate::analyze(&source.query, declared, scope)?.parameters)
        }
        _ => Ok(declared.iter().map(|ty| ty.unwrap_or(Type::TEXT)).collect()),
    }
}

/// Analyzes a statement. No permission is checked.
pub fn analyze(syntax: &DdlSyntax, parameters: &[Option<Type>], scope: &Scope<'_>) -> Result<Ddl> {
    let mut planner = Planner { scope: *scope, notices: Vec::new() };
    let action = match &*syntax.0 {
        Statement::CreateTable(create) => planner.create_table(create, parameters)?,
        Statement::AlterTable { name, if_exists, clauses } => {
            match planner.table(name, *if_exists)? {
                Some(table) => planner.alter_table(table, clauses)?,
                None => Action::Nothing,
            }
        }
        Statement::CreateSequence { name, if_not_exists, ty, start } => {
            planner.create_sequence(name, *if_not_exists, *ty, *start)?
        }
        Statement::OwnSequence { name, if_exists, column } => {
            planner.own_sequence(name, *if_exists, column)?
        }
        Statement::RestartSequence { name, if_exists, next } => {
            planner.restart_sequence(name, *if_exists, *next)?
        }
        Statement::SetValue { name, value, is_called } => {
            planner.set_value(name, *value, *is_called)?
        }
        Statement::DropTables { names, if_exists } => {
            let tables = planner.table_names(names, *if_exists)?;
            if tables.is_empty() { Action::Nothing } else { Action::DropTables(tables) }
        }
        Statement::Truncate { names, restarts_identities } => Action::Truncate {
            tables: planner.table_names(names, false)?,
            restarts_identities: *restarts_identities,
        },
        Statement::Lock { names, mode, waits } => {
            let mut tables = Vec::new();
            for name in names {
                tables.extend(planner.table(name, false)?.map(|table| table.name.clone()));
            }
            Action::Lock { tables, mode: *mode, waits: *waits }
        }
        Statement::CreateIndex(create) => planner.create_index(create)?,
        Statement::Rename { tag, name, if_exists, to } => {
            planner.rename(tag, name, *if_exists, to)?
        }
        Statement::DropIndexes { names, if_exists, .. } => {
            planner.drop_indexes(names, *if_exists)?
        }
        Statement::Hint { is_full, targets, .. } => {
            let mut tables = Vec::new();
            for target in targets {
                if let Relation::Table(table) = planner.target(target)? {
                    tables.push(TableId::new(table.id));
                }
            }
            if tables.is_empty() && !targets.is_empty() {
                Action::Nothing
            } else if *is_full {
                Action::Pack(tables)
            } else {
                Action::Analyze(tables)
            }
        }
    };
    Ok(Ddl { action, notices: planner.notices })
}

/// The state of one analysis.
struct Planner<'a> {
    scope: Scope<'a>,
    notices: Vec<Error>,
}

impl Planner<'_> {
    /// Turns the error about a missing or an existing object into a notice, if the statement allows.
    fn skip(&mut self, error: Error, is_allowed: bool) -> Result<()> {
        let state = match error.state() {
            _ if !is_allowed => return Err(error),
            state @ (SqlState::DUPLICATE_TABLE | SqlState::DUPLICATE_COLUMN) => state,
            SqlState::UNDEFINED_TABLE
            | SqlState::UNDEFINED_COLUMN
            | SqlState::UNDEFINED_OBJECT
            | SqlState::INVALID_SCHEMA_NAME => SqlState::SUCCESSFUL_COMPLETION,
            _ => return Err(error),
        };
        self.notices.push(Error::new(state, format!("{error}, skipping")));
        Ok(())
    }
}
