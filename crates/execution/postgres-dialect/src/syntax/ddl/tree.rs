//! The syntax tree of a statement that defines tables or indexes.

use breccia_postgres_values::Type;
use breccia_schema::{Identity, IdentityKind};
use breccia_types::lock::TableMode;

use crate::QuerySyntax;
use crate::syntax::ast::{Name, Node, TypeName};

#[derive(Debug)]
pub(crate) enum Statement {
    CreateTable(CreateTable),
    AlterTable { name: Name, if_exists: bool, clauses: Vec<Clause> },
    CreateSequence { name: Name, if_not_exists: bool, ty: Type, start: i64 },
    OwnSequence { name: Name, if_exists: bool, column: Name },
    RestartSequence { name: Name, if_exists: bool, next: Option<i64> },
    SetValue { name: Name, value: i64, is_called: bool },
    DropTables { names: Vec<Name>, if_exists: bool },
    Truncate { names: Vec<Name>, restarts_identities: bool },
    Lock { names: Vec<Name>, mode: TableMode, waits: bool },
    CreateIndex(CreateIndex),
    Rename { tag: &'static str, name: Name, if_exists: bool, to: String },
    DropIndexes { names: Vec<Name>, if_exists: bool, is_concurrent: bool },
    Hint { tag: &'static str, is_full: bool, targets: Vec<Target> },
}

#[derive(Debug)]
pub(crate) struct CreateTable {
    pub name: Name,
    pub if_not_exists: bool,
    /// The columns and constraints, as changes to a table that has none.
    pub clauses: Vec<Clause>,
    pub options: Vec<TableOption>,
    pub source: Option<Source>,
}

/// The query of `create table as`.
#[derive(Debug)]
pub(crate) struct Source {
    /// New names for the first columns.
    pub names: Vec<String>,
    pub query: QuerySyntax,
    pub has_data: bool,
}

#[derive(Debug)]
pub(crate) struct CreateIndex {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub is_unique: bool,
    pub is_concurrent: bool,
    pub target: Target,
}

/// A table and some of its columns.
#[derive(Debug)]
pub(crate) struct Target {
    pub table: Name,
    pub columns: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct TableOption {
    pub name: String,
    /// `None` resets the option.
    pub value: Option<String>,
}

/// One change to a table.
#[derive(Debug)]
pub(crate) enum Clause {
    AddColumn { column: NewColumn, if_not_exists: bool },
    DropColumn { name: String, if_exists: bool },
    RenameColumn { from: String, to: String },
    Retype { column: String, ty: Box<TypeName>, using: Option<Node> },
    SetDefault { column: String, default: Option<Node> },
    DropNotNull { column: String },
    SetSequence { column: String, sequence: String },
    AddIdentity { column: String, identity: Identity, sequence: Option<Name> },
    SetGenerated { column: String, kind: IdentityKind },
    DropIdentity { column: String, if_exists: bool },
    Restart { column: String, next: Option<i64> },
    AddConstraint(Constraint),
    DropConstraint { name: String, if_exists: bool },
    RenameConstraint { from: String, to: String },
    ValidateConstraint { name: String },
    SetOptions(Vec<TableOption>),
}

#[derive(Debug)]
pub(crate) struct NewColumn {
    pub name: String,
    pub ty: Box<TypeName>,
    pub filler: Option<Filler>,
    pub constraints: Vec<Constraint>,
}

/// The source of a column's value if an insert gives none.
#[derive(Debug)]
pub(crate) enum Filler {
    Default(Node),
    Identity(Identity),
}

#[derive(Debug)]
pub(crate) struct Constraint {
    pub name: Option<String>,
    pub rule: Rule,
}

#[derive(Debug)]
pub(crate) enum Rule {
    Check {
        condition: Node,
        is_not_valid: bool,
    },
    NotNull(String),
    PrimaryKey(Vec<String>),
    Unique(Vec<String>),
    /// Turns the unique index with this name into a constraint.
    UniqueIndex(String),
}
