//! The syntax tree of a statement that defines an object.

use breccia_postgres_values::Type;
use breccia_schema::{IdentityKind, Reaction, Timing};
use breccia_types::lock::TableMode;

use super::roles::RoleStatement;
use crate::QuerySyntax;
use crate::catalog::OnCommit;
use crate::syntax::ast::{Name, Node, TypeName};

#[derive(Debug)]
pub(crate) enum Statement {
    CreateTable(CreateTable),
    CreateView(CreateView),
    CreateIndex(CreateIndex),
    CreateSequence { name: NewName, options: Box<SequenceOptions> },
    CreateEnum { name: NewName, labels: Vec<String> },
    CreateDomain { name: NewName, clauses: Vec<Clause> },
    CreateNamespace { kind: Kind, name: String, if_not_exists: bool, owner: Option<Role> },
    CreateExtension { name: String, if_not_exists: bool },
    Alter { kind: Kind, name: Name, if_exists: bool, change: Alter },
    Drop(Removal),
    Refresh { name: Name, has_data: bool },
    Comment { subject: Subject, text: Option<String> },
    Truncate { names: Vec<Name>, restarts_identities: bool, cascades: bool },
    Lock { names: Vec<Name>, mode: TableMode, waits: bool },
    Hint { tag: &'static str, is_full: bool, targets: Vec<Target> },
    Role(RoleStatement),
}

/// The kinds of objects that can be created, altered and dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Table,
    View,
    MaterializedView,
    Sequence,
    Index,
    Type,
    Domain,
    Schema,
    Database,
    Extension,
}

impl Kind {
    pub(crate) const ALL: [Self; 10] = [
        Self::Table,
        Self::View,
        Self::MaterializedView,
        Self::Sequence,
        Self::Index,
        Self::Type,
        Self::Domain,
        Self::Schema,
        Self::Database,
        Self::Extension,
    ];

    /// Returns the noun, and the tags of `create`, `alter` and `drop`.
    pub(crate) const fn words(self) -> [&'static str; 4] {
        macro_rules! words {
            ($noun:literal, $tag:literal) => {
                [$noun, concat!("CREATE ", $tag), concat!("ALTER ", $tag), concat!("DROP ", $tag)]
            };
        }
        match self {
            Self::Table => words!("table", "TABLE"),
            Self::View => words!("view", "VIEW"),
            Self::MaterializedView => words!("materialized view", "MATERIALIZED VIEW"),
            Self::Sequence => words!("sequence", "SEQUENCE"),
            Self::Index => words!("index", "INDEX"),
            Self::Type => words!("type", "TYPE"),
            Self::Domain => words!("domain", "DOMAIN"),
            Self::Schema => words!("schema", "SCHEMA"),
            Self::Database => words!("database", "DATABASE"),
            Self::Extension => words!("extension", "EXTENSION"),
        }
    }

    pub(crate) const fn noun(self) -> &'static str {
        self.words()[0]
    }
}

/// The name of a role, or `None` for the connection's user.
pub(crate) type Role = Option<String>;

#[derive(Debug)]
pub(crate) struct NewName {
    pub name: Name,
    pub if_not_exists: bool,
    pub is_temporary: bool,
}

#[derive(Debug)]
pub(crate) struct CreateTable {
    pub name: NewName,
    /// The columns and constraints, as changes to a table that has none.
    pub clauses: Vec<Clause>,
    pub options: Vec<TableOption>,
    pub on_commit: OnCommit,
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
pub(crate) struct CreateView {
    pub name: NewName,
    pub replaces: bool,
    pub is_materialized: bool,
    pub has_data: bool,
    /// New names for the first columns.
    pub names: Vec<String>,
    pub sql: String,
}

#[derive(Debug)]
pub(crate) struct CreateIndex {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub is_unique: bool,
    pub is_concurrent: bool,
    pub table: Name,
    pub keys: Vec<KeySyntax>,
    pub included: Vec<String>,
    pub nulls_not_distinct: bool,
    pub predicate: Option<Node>,
}

#[derive(Debug)]
pub(crate) struct KeySyntax {
    /// A column or an expression.
    pub value: Node,
    pub collation: Option<String>,
    pub class: Option<String>,
    pub is_descending: bool,
    pub nulls_first: bool,
}

/// The options that a statement gives for a sequence.
#[derive(Debug, Default)]
pub(crate) struct SequenceOptions {
    pub ty: Option<Type>,
    pub increment: Option<i64>,
    pub min: Option<Given<i64>>,
    pub max: Option<Given<i64>>,
    pub start: Option<i64>,
    pub cache: Option<i64>,
    pub cycles: Option<bool>,
    pub restart: Option<Given<i64>>,
    /// The column of `owned by`.
    pub owner: Option<Given<Name>>,
    /// The name of an identity's sequence.
    pub name: Option<Name>,
}

/// The value of an option, which is `None` if the option asks for its default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Given<T>(pub Option<T>);

#[derive(Debug)]
pub(crate) enum Alter {
    Clauses(Vec<Clause>),
    Rename(String),
    SetSchema(String),
    Owner(Role),
    Sequence(Box<SequenceOptions>),
    AddLabel { label: String, if_not_exists: bool, is_before: bool, neighbor: Option<String> },
    RenameLabel { from: String, to: String },
}

#[derive(Debug)]
pub(crate) struct Removal {
    pub kind: Kind,
    pub names: Vec<Name>,
    pub if_exists: bool,
    /// `cascade`, or `force` for a database.
    pub cascades: bool,
    pub is_concurrent: bool,
}

/// What a comment is about.
#[derive(Debug)]
pub(crate) enum Subject {
    Object(Kind, Name),
    Column(Name),
    Constraint { name: String, kind: Kind, of: Name },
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
    AddColumn {
        column: NewColumn,
        if_not_exists: bool,
    },
    /// Copies the columns of a table, and the parts that `including` names.
    Like {
        table: Name,
        parts: Vec<&'static str>,
    },
    DropColumn {
        name: String,
        if_exists: bool,
        cascades: bool,
    },
    RenameColumn {
        from: String,
        to: String,
    },
    Retype {
        column: String,
        ty: Box<TypeName>,
        using: Option<Node>,
    },
    SetDefault {
        column: String,
        default: Option<Node>,
    },
    DropNotNull {
        column: String,
    },
    DropExpression {
        column: String,
        if_exists: bool,
    },
    AddIdentity {
        column: String,
        kind: IdentityKind,
        options: Box<SequenceOptions>,
    },
    SetIdentity {
        column: String,
        kind: Option<IdentityKind>,
        options: Box<SequenceOptions>,
    },
    DropIdentity {
        column: String,
        if_exists: bool,
    },
    AddConstraint(Constraint),
    DropConstraint {
        name: String,
        if_exists: bool,
        cascades: bool,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
    RetimeConstraint {
        name: String,
        timing: Timing,
    },
    ValidateConstraint {
        name: String,
    },
    SetOptions(Vec<TableOption>),
    /// Advice for PostgreSQL's planner or storage, which may be about a column.
    Hint(Option<String>),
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
    Identity(IdentityKind, Box<SequenceOptions>),
    Generated { value: Node, is_virtual: bool },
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
    PrimaryKey(UniqueRule),
    Unique(UniqueRule),
    /// Turns the unique index with this name into a constraint.
    UniqueIndex(String),
    ForeignKey(Box<ForeignKeyRule>),
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UniqueRule {
    pub columns: Vec<String>,
    pub included: Vec<String>,
    pub nulls_not_distinct: bool,
}

#[derive(Debug)]
pub(crate) struct ForeignKeyRule {
    pub columns: Vec<String>,
    /// The parent. Without columns, this refers to its primary key.
    pub parent: Target,
    pub matches_fully: bool,
    pub on_delete: Reaction,
    pub cleared: Vec<String>,
    pub on_update: Reaction,
    pub timing: Timing,
    pub is_not_valid: bool,
}
