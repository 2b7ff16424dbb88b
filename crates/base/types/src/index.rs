//! The definitions of indexes on the declared columns of a table.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::limits::{INDEX_COLUMNS_MAX, INDEX_NAME_BYTES_MAX, INDEXES_MAX, TABLE_INDEXES_MAX};
use crate::locator::Locator;
use crate::table::RowKind;
use crate::{Column, ColumnType, IndexId, RequestError, Table};

/// An index as the catalog describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Index {
    /// The id of the index. A change to the type of a column gives the index a new id.
    pub id: IndexId,
    /// The name, which is unique within the table. It defaults to the columns, joined by commas.
    pub name: String,
    /// The columns by which the entries are sorted.
    pub columns: Vec<IndexColumn>,
}

/// A column of an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexColumn {
    /// The JSON member's name.
    pub name: String,
    /// The declared type, or [`ColumnType::Json`] if the table no longer declares the column.
    pub column_type: ColumnType,
    /// The name that the member still has in some rows, while the column is being renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_name: Option<String>,
    /// Where the rows have the column, if the table is typed.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locator: Option<Locator>,
}

/// The reason why an index cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum IndexError {
    /// There are no columns, or too many.
    #[error("an index must have 1 to {INDEX_COLUMNS_MAX} columns")]
    ColumnCount,
    /// The name, or the list of columns, is empty, too long or not printable.
    #[error(
        "the name of an index and its list of columns must each have 1 to {INDEX_NAME_BYTES_MAX} \
         bytes, and no control characters"
    )]
    Name,
    /// A column is listed twice.
    #[error("column {column:?} is listed twice")]
    Repeated {
        /// The column.
        column: String,
    },
    /// The table does not declare a column.
    #[error("column {column:?} is not declared; declare it with `breccia table alter --column`")]
    Undeclared {
        /// The column.
        column: String,
    },
    /// The row's key is listed as a column.
    #[error("every index ends with `_key` already; omit that column")]
    Key,
    /// A column is `_version` or `_value`, which in a query never refers to a member of the row.
    #[error("the built-in columns `_version` and `_value` cannot be indexed")]
    BuiltIn,
    /// A column has the type `json`.
    #[error(
        "column {column:?} has the type json, which cannot be indexed; declare another type with \
         `breccia table alter --column`"
    )]
    Json {
        /// The column.
        column: String,
    },
    /// The table is a monoid table.
    #[error("a monoid table cannot have indexes, because its rows are not JSON")]
    Monoid,
    /// The table belongs to a service.
    #[error("the table belongs to a service; declare the index in the service's code")]
    Owned,
    /// Another index has the name or the columns.
    #[error("the index {name:?} on ({columns}) already exists; use it, or drop it first")]
    Conflict {
        /// The name of the existing index.
        name: String,
        /// The columns of the existing index, joined by commas.
        columns: String,
    },
    /// The table has the maximum number of indexes.
    #[error("a table can have at most {TABLE_INDEXES_MAX} indexes; drop one first")]
    TooManyInTable,
    /// The cluster has the maximum number of indexes.
    #[error("a cluster can have at most {INDEXES_MAX} indexes; drop one first")]
    TooManyInCluster,
}

impl Index {
    /// The start of the name of an index that only serves the lookups of a unique constraint.
    #[doc(hidden)]
    pub const IMPLIED_PREFIX: &str = "(unique) ";

    /// Whether the index exists only because of a unique constraint.
    #[doc(hidden)]
    #[must_use]
    pub fn is_implied(&self) -> bool {
        self.name.starts_with(Self::IMPLIED_PREFIX)
    }

    /// Checks that a table can have an index with these columns and this name.
    ///
    /// # Errors
    /// [`IndexError`].
    pub fn check(table: &Table, columns: &[String], name: Option<&str>) -> Result<(), IndexError> {
        if table.to_ref().kind == RowKind::Monoid {
            return Err(IndexError::Monoid);
        }
        if !(1..=INDEX_COLUMNS_MAX).contains(&columns.len()) {
            return Err(IndexError::ColumnCount);
        }
        let is_valid = |text: &str| {
            (1..=INDEX_NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
        };
        if !is_valid(&columns.join(",")) || !name.is_none_or(is_valid) {
            return Err(IndexError::Name);
        }
        for column in columns {
            check_column(column, &table.options.columns)?;
            if columns.iter().filter(|other| *other == column).count() > 1 {
                return Err(IndexError::Repeated { column: column.clone() });
            }
        }
        Ok(())
    }

    /// Returns the names of the columns, in order.
    #[must_use]
    pub fn column_names(&self) -> Vec<String> {
        self.columns.iter().map(|column| column.name.clone()).collect()
    }

    /// Whether the shards maintain the index. They do not while one of its columns is undeclared or
    /// has the type `json`.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.columns.iter().all(|column| column.column_type != ColumnType::Json)
    }

    /// Whether a query that was planned with these columns may use the index.
    #[must_use]
    pub fn matches(&self, declared: &[Column]) -> bool {
        let has_type = |it: &IndexColumn| type_of(&it.name, declared) == Some(it.column_type);
        self.is_enabled() && self.columns.iter().all(has_type)
    }

    /// Returns the reason why the index is disabled in a table with these columns, if it is.
    #[must_use]
    pub fn problem(&self, declared: &[Column]) -> Option<String> {
        let error = self.columns.iter().find_map(|it| check_column(&it.name, declared).err())?;
        Some(error.to_string())
    }
}

impl IndexColumn {
    /// Returns the column with this name, with the type that a table declares for it.
    #[must_use]
    pub fn of(name: &str, declared: &[Column]) -> Self {
        let column_type = type_of(name, declared).unwrap_or(ColumnType::Json);
        Self { name: name.to_owned(), column_type, former_name: None, locator: None }
    }
}

impl From<IndexError> for RequestError {
    fn from(error: IndexError) -> Self {
        Self::InvalidArgument { argument: "index", reason: error.to_string() }
    }
}

fn check_column(name: &str, declared: &[Column]) -> Result<(), IndexError> {
    match type_of(name, declared) {
        _ if name == "_key" => Err(IndexError::Key),
        _ if matches!(name, "_version" | "_value") => Err(IndexError::BuiltIn),
        None => Err(IndexError::Undeclared { column: name.to_owned() }),
        Some(ColumnType::Json) => Err(IndexError::Json { column: name.to_owned() }),
        Some(_) => Ok(()),
    }
}

fn type_of(name: &str, declared: &[Column]) -> Option<ColumnType> {
    declared.iter().find(|column| column.name == name).map(|column| column.column_type)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TableId, TableOptions};

    #[test]
    fn an_invalid_definition_is_rejected_with_its_cause() {
        let column =
            |name: &str, column_type| Column { name: name.into(), column_type, nullable: true };
        let columns = vec![column("a", ColumnType::Text), column("j", ColumnType::Json)];
        let options = TableOptions { columns, ..TableOptions::default() };
        let table = Table::new(TableId::new(16), "t".into(), options);
        for (columns, name, expected) in [
            ("a", None, None),
            ("a", Some("by_a"), None),
            ("a", Some(""), Some(IndexError::Name)),
            ("a", Some("two\nlines"), Some(IndexError::Name)),
            ("", None, Some(IndexError::ColumnCount)),
            ("a b c d e f g h i j k l m n o p q", None, Some(IndexError::ColumnCount)),
            ("a a", None, Some(IndexError::Repeated { column: "a".into() })),
            ("a b", None, Some(IndexError::Undeclared { column: "b".into() })),
            ("a j", None, Some(IndexError::Json { column: "j".into() })),
            ("a _key", None, Some(IndexError::Key)),
            ("a _version", None, Some(IndexError::BuiltIn)),
            ("_value", None, Some(IndexError::BuiltIn)),
        ] {
            let columns: Vec<_> = columns.split_whitespace().map(str::to_owned).collect();
            assert_eq!(Index::check(&table, &columns, name).err(), expected, "{columns:?}");
        }
    }
}
