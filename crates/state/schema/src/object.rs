//! The SQL objects that are not tables. Each is stored as a typed table without rows, and so has
//! the names, transactions, permissions and backups of one.

use serde::{Deserialize, Serialize};

use crate::column::type_name;
use crate::{Check, Column, ColumnDefault, ColumnId, Error, Result, SqlState, Type, Value};

/// What a typed table stands for, if it is not an ordinary one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    /// A database, or a schema in one.
    Namespace,
    /// A view, whose columns are those of its query.
    View(View),
    /// A materialized view, which does have rows.
    MaterializedView(View),
    /// A sequence, which is the identity of the only column.
    Sequence(Option<SequenceOwner>),
    /// An enum, which is this type.
    Enum(#[serde(with = "type_name")] Type),
    /// A domain, whose type, default and constraints are those of the only column.
    Domain,
    /// An extension, whose functions are built in.
    Extension,
}

/// The query of a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    /// The text as it was written.
    pub sql: String,
    /// The places in the text that name other relations or types, in order.
    pub references: Vec<Reference>,
    /// Whether a materialized view has been filled.
    pub is_populated: bool,
}

/// A name in the text of a view, with the meaning that it had when the view was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// The first byte of the name.
    pub start: usize,
    /// The byte after the name.
    pub end: usize,
    /// The table name that the relation or the type has now.
    pub target: String,
    /// The name by which the query knows the rows, unless it has given them an alias.
    pub exposed: Option<String>,
    /// The columns that the relation had.
    pub columns: Vec<SeenColumn>,
}

/// A column as a view's query knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SeenColumn {
    /// The name that the column had.
    pub name: String,
    /// The name that it has now, or `None` if it was dropped.
    pub present: Option<String>,
    /// Whether the query reads it.
    pub is_read: bool,
}

/// The column that a sequence is dropped with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SequenceOwner {
    /// The name of the table.
    pub table: String,
    /// The column.
    pub column: ColumnId,
}

/// The domain of a column, which the column has a copy of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Domain {
    /// The table name of the domain.
    pub name: String,
    /// Whether null is rejected.
    pub is_not_null: bool,
    /// The default of a column that has none of its own.
    pub default: Option<ColumnDefault>,
    /// The constraints, whose programs read the value at position 0.
    pub checks: Vec<Check>,
}

/// A comment on a table or on one of its parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Comment {
    /// The subject.
    pub on: Commented,
    /// The text.
    pub text: String,
}

/// The subject of a comment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Commented {
    /// The table, or the object that it stands for.
    Relation,
    /// A column.
    Column(ColumnId),
    /// The sequence of an identity column.
    Sequence(ColumnId),
    /// The constraint with this name.
    Constraint(String),
    /// The index with this name.
    Index(String),
}

impl Object {
    /// The query of a view or a materialized view.
    pub const fn view(&self) -> Option<&View> {
        if let Self::View(view) | Self::MaterializedView(view) = self { Some(view) } else { None }
    }

    /// Like [`Object::view`], for modification.
    pub const fn view_mut(&mut self) -> Option<&mut View> {
        if let Self::View(view) | Self::MaterializedView(view) = self { Some(view) } else { None }
    }

    /// Whether the object has rows of its own.
    pub const fn has_rows(&self) -> bool {
        matches!(self, Self::MaterializedView(_))
    }

    /// Whether every user may know the object, because other definitions cannot be read without it.
    pub const fn is_public(&self) -> bool {
        matches!(self, Self::Namespace | Self::Enum(_) | Self::Domain | Self::Extension)
    }
}

impl Domain {
    /// Tests a value of `column` against the constraints, and adds the cost to `spent`.
    pub fn test(&self, column: &Column, value: &Value, spent: &mut usize) -> Result<()> {
        let name = breccia_types::sql_name::SqlName::of(&self.name).name;
        if self.is_not_null && value.is_null() {
            let message = format!("domain {name} does not allow null values");
            return Err(Error::new(SqlState::NOT_NULL_VIOLATION, message).with_column(&column.name));
        }
        self.checks.iter().try_for_each(|check| {
            check.test(&[], std::slice::from_ref(value), spent).map_err(|error| {
                if error.state() != SqlState::CHECK_VIOLATION {
                    return error;
                }
                let message =
                    format!("value for domain {name} violates check constraint \"{}\"", check.name);
                Error::new(error.state(), message).with_constraint(&check.name)
            })
        })
    }
}
