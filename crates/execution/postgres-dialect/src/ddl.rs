//! Turns a statement that defines objects into the [`Step`]s that carry it out.

mod action;
mod comments;
mod dependents;
mod draft;
mod expressions;
mod indexes;
mod links;
mod names;
mod namespaces;
mod options;
mod plan;
pub(crate) mod printer;
mod removals;
mod renames;
mod roles;
mod sequences;
mod tables;
#[cfg(test)]
mod tests;
mod types;
mod views;

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_types::TableId;

pub use action::{
    Action, Computed, IndexName, NewTable, RoleAction, SchemaChange, Step, Verification,
};
pub(crate) use expressions::prettify;
pub use links::expiring_parent;
pub(crate) use names::{not_null_name, object_name};
pub(crate) use types::domain_of;

use self::plan::Plan;
use crate::catalog::Relation;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Alter, CreateTable, CreateView, Kind, Removal, Statement, Target};
use crate::syntax::{self, Token};
use crate::{Scope, UserTable};

/// The first words of the statements that [`DdlSyntax`] parses, or rejects by name.
pub const FIRST_WORDS: &[&str] = &[
    "alter", "analyse", "analyze", "comment", "create", "drop", "grant", "import", "lock",
    "reassign", "refresh", "revoke", "security", "truncate", "vacuum",
];

/// The name of the only column of a domain or a sequence.
pub(crate) const VALUE_COLUMN: &str = "value";

/// A statement that defines objects, and whose names are not resolved yet.
#[derive(Clone, Debug)]
pub struct DdlSyntax(Arc<Statement>);

impl DdlSyntax {
    /// Parses one statement without a final semicolon.
    pub fn parse(text: &str) -> Result<Self> {
        Self::from_tokens(&syntax::tokenize(text)?, text)
    }

    /// Parses all of `tokens`, which come from `text`, as one statement.
    pub(crate) fn from_tokens(tokens: &[Token], text: &str) -> Result<Self> {
        Ok(Self(Arc::new(syntax::ddl::statement(tokens, text)?)))
    }

    /// The name of the command, such as `CREATE TABLE`.
    pub fn tag(&self) -> &'static str {
        match &*self.0 {
            Statement::CreateTable(CreateTable { source: Some(_), .. }) => "CREATE TABLE AS",
            Statement::CreateTable(_) => "CREATE TABLE",
            Statement::CreateView(CreateView { is_materialized: true, .. }) => {
                "CREATE MATERIALIZED VIEW"
            }
            Statement::CreateView(_) => "CREATE VIEW",
            Statement::CreateIndex(_) => "CREATE INDEX",
            Statement::CreateSequence { .. } => "CREATE SEQUENCE",
            Statement::CreateEnum { .. } => "CREATE TYPE",
            Statement::CreateDomain { .. } => "CREATE DOMAIN",
            Statement::CreateExtension { .. } => "CREATE EXTENSION",
            Statement::CreateNamespace { kind, .. } => kind.words()[1],
            Statement::Alter { kind, .. } => kind.words()[2],
            Statement::Drop(removal) => removal.kind.words()[3],
            Statement::Refresh { .. } => "REFRESH MATERIALIZED VIEW",
            Statement::Comment { .. } => "COMMENT",
            Statement::Truncate { .. } => "TRUNCATE TABLE",
            Statement::Lock { .. } => "LOCK TABLE",
            Statement::Hint { tag, .. } => tag,
            Statement::Role(statement) => statement.tag(),
        }
    }

    /// Whether the statement has `concurrently`. No build blocks writers, even without it.
    pub fn is_concurrent(&self) -> bool {
        match &*self.0 {
            Statement::CreateIndex(create) => create.is_concurrent,
            Statement::Drop(removal) => removal.is_concurrent,
            _ => false,
        }
    }

    /// Whether the statement creates or drops a database, which no transaction block may do.
    pub fn needs_own_transaction(&self) -> bool {
        matches!(
            *self.0,
            Statement::CreateNamespace { kind: Kind::Database, .. }
                | Statement::Drop(Removal { kind: Kind::Database, .. })
        )
    }

    /// Whether the statement may drop or truncate the table with this stored name.
    pub fn discards(&self, table: &str) -> bool {
        let (Statement::Drop(Removal { names, .. }) | Statement::Truncate { names, .. }) = &*self.0
        else {
            return false;
        };
        let table = breccia_types::sql_name::SqlName::of(table);
        names.iter().any(|name| {
            name.last == table.name && name.qualifiers.last().is_none_or(|it| *it == table.schema)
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
    /// The changes to make, in this order and atomically.
    pub steps: Vec<Step>,
    /// What the statement skips or cascades to.
    pub notices: Vec<Error>,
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
    let mut planner = Planner { scope: *scope, notices: Vec::new(), plan: Plan::default() };
    planner.statement(&syntax.0, parameters)?;
    planner.record_creator();
    Ok(Ddl { steps: planner.plan.into_steps()?, notices: planner.notices })
}

/// The state of one analysis.
struct Planner<'a> {
    scope: Scope<'a>,
    notices: Vec<Error>,
    plan: Plan,
}

type Table = Arc<UserTable>;

impl Planner<'_> {
    fn statement(&mut self, statement: &Statement, parameters: &[Option<Type>]) -> Result<()> {
        match statement {
            Statement::CreateTable(create) => self.create_table(create, parameters),
            Statement::CreateView(create) => self.create_view(create),
            Statement::CreateIndex(create) => self.create_index(create),
            Statement::CreateSequence { name, options } => self.create_sequence(name, options),
            Statement::CreateEnum { name, labels } => self.create_enum(name, labels),
            Statement::CreateDomain { name, clauses } => self.create_domain(name, clauses),
            Statement::CreateNamespace { kind, name, if_not_exists, owner } => {
                self.create_namespace(*kind, name, *if_not_exists, owner.as_ref())
            }
            Statement::CreateExtension { name, if_not_exists } => {
                self.create_extension(name, *if_not_exists)
            }
            Statement::Alter { kind, name, if_exists, change } => {
                self.alter(*kind, name, *if_exists, change)
            }
            Statement::Drop(removal) => self.drop_objects(removal),
            Statement::Refresh { name, has_data } => self.refresh(name, *has_data),
            Statement::Comment { subject, text } => self.comment(subject, text.clone()),
            Statement::Truncate { names, restarts_identities, cascades } => {
                self.truncate(names, *restarts_identities, *cascades)
            }
            Statement::Lock { names, mode, waits } => {
                let tables = names.iter().map(|name| Ok(self.table(name)?.name.clone()));
                let tables = tables.collect::<Result<_>>()?;
                self.plan.then(Action::Lock { tables, mode: *mode, waits: *waits });
                Ok(())
            }
            Statement::Hint { is_full, targets, .. } => self.hint(targets, *is_full),
            Statement::Role(statement) => self.change_roles(statement),
        }
    }

    fn alter(&mut self, kind: Kind, name: &Name, if_exists: bool, change: &Alter) -> Result<()> {
        // As in PostgreSQL, `alter table` and `alter index` accept a relation of any kind.
        let found = match kind {
            Kind::Table | Kind::Index => self.any_relation(name, kind),
            _ => self.find(kind, name),
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.skip(error, if_exists),
        };
        match change {
            Alter::Clauses(clauses) => self.alter_table(found.table()?, clauses),
            Alter::Rename(to) => self.rename(&found, to),
            Alter::SetSchema(schema) => self.set_schema(&found, schema),
            Alter::Owner(role) => self.set_owner(&found, role),
            Alter::Sequence(options) => self.alter_sequence(found.sequence()?, options),
            Alter::AddLabel { label, if_not_exists, is_before, neighbor } => {
                let place = neighbor.as_deref().map(|neighbor| (neighbor, *is_before));
                self.add_label(found.table()?, label, place, *if_not_exists)
            }
            Alter::RenameLabel { from, to } => self.rename_label(found.table()?, from, to),
        }
    }

    fn hint(&mut self, targets: &[Target], is_full: bool) -> Result<()> {
        let mut tables = Vec::new();
        for target in targets {
            let relation = self.relation(&target.table, "relation", SqlState::UNDEFINED_TABLE)?;
            target.columns.iter().try_for_each(|column| relation.require_column(column))?;
            if let Relation::Table(table) = relation {
                tables.push(TableId::new(table.id));
            }
        }
        if !tables.is_empty() || targets.is_empty() {
            self.plan.then(if is_full { Action::Pack(tables) } else { Action::Analyze(tables) });
        }
        Ok(())
    }

    /// Turns the error about a missing or an existing object into a notice, if the statement allows.
    fn skip(&mut self, error: Error, is_allowed: bool) -> Result<()> {
        let state = match error.state() {
            _ if !is_allowed => return Err(error),
            state @ (SqlState::DUPLICATE_TABLE
            | SqlState::DUPLICATE_COLUMN
            | SqlState::DUPLICATE_OBJECT
            | SqlState::DUPLICATE_SCHEMA) => state,
            SqlState::UNDEFINED_TABLE
            | SqlState::UNDEFINED_COLUMN
            | SqlState::UNDEFINED_OBJECT
            | SqlState::INVALID_CATALOG_NAME
            | SqlState::INVALID_SCHEMA_NAME => SqlState::SUCCESSFUL_COMPLETION,
            _ => return Err(error),
        };
        self.notices.push(Error::new(state, format!("{error}, skipping")));
        Ok(())
    }

    fn notice(&mut self, message: impl Into<String>) {
        self.notices.push(Error::new(SqlState::SUCCESSFUL_COMPLETION, message));
    }
}
