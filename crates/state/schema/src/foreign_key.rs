//! Foreign keys. Each is stored in two halves that share an id, so that neither names a table.

use serde::{Deserialize, Serialize};

use crate::limits::KEY_COLUMNS_MAX;
use crate::{ColumnId, Error, Object, Result, Schema, SqlState};

/// The half of a foreign key in the referencing table, which is its *child*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForeignKey {
    /// A random number, which the [`Referrer`] has too.
    pub id: u64,
    /// The name of the constraint.
    pub name: String,
    /// The referencing columns.
    pub columns: Vec<ColumnId>,
    /// Whether a row with a null in one of the columns must have nulls in all.
    pub matches_fully: bool,
    /// What becomes of the children of a deleted row.
    pub on_delete: Reaction,
    /// The columns that `on_delete` sets, if it does not set all.
    pub cleared: Vec<ColumnId>,
    /// What becomes of the children of a row whose referenced columns change.
    pub on_update: Reaction,
    /// When the constraint is checked.
    pub timing: Timing,
    /// Whether rows that are older than the constraint may violate it.
    pub is_not_valid: bool,
}

/// The half of a foreign key in the referenced table, which is its *parent*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Referrer {
    /// The id of the [`ForeignKey`].
    pub id: u64,
    /// The referenced columns, in the order of the referencing ones.
    pub columns: Vec<ColumnId>,
}

/// The referential actions of SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reaction {
    /// A child is an error, unless it has another parent when the constraint is checked.
    #[default]
    NoAction,
    /// A child is an error at once.
    Restrict,
    /// The children are deleted, or get the new values.
    Cascade,
    /// The children get nulls.
    SetNull,
    /// The children get their defaults.
    SetDefault,
}

/// When a constraint is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Timing {
    /// After each statement.
    #[default]
    NotDeferrable,
    /// After each statement, unless the transaction defers it.
    Immediate,
    /// At the commit, unless the transaction asks for it earlier.
    Deferred,
}

impl Schema {
    /// Whether the table is the child or the parent of a foreign key.
    pub fn has_links(&self) -> bool {
        !(self.foreign_keys.is_empty() && self.referrers.is_empty())
    }

    /// Whether the column at a position belongs to either half of a foreign key.
    pub fn is_linked(&self, position: usize) -> bool {
        let Some(column) = self.columns.get(position) else { return false };
        let referencing = self.foreign_keys.iter().map(|key| &key.columns);
        let mut lists = referencing.chain(self.referrers.iter().map(|it| &it.columns));
        lists.any(|list| list.contains(&column.id))
    }

    /// Returns the schema for a table that is restored or imported without the other tables.
    #[must_use]
    pub fn unlinked(self) -> Self {
        Self { foreign_keys: Vec::new(), referrers: Vec::new(), ..self }
    }

    /// Fails unless the table accepts writes that are not SQL statements.
    pub fn check_direct_write(&self) -> Result<()> {
        let message = match &self.object {
            Some(Object::MaterializedView(_)) => "a materialized view changes only by REFRESH",
            Some(_) => "this SQL object is not a table, and has no rows",
            None if self.has_links() => {
                "the table belongs to a foreign key, which only SQL checks; use INSERT, UPDATE, \
                 DELETE or COPY"
            }
            None => return Ok(()),
        };
        Err(Error::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }

    pub(crate) fn validate_links(&self) -> Result<()> {
        let referencing = self.foreign_keys.iter().map(|key| &key.columns);
        for list in referencing.chain(self.referrers.iter().map(|it| &it.columns)) {
            if !(1..=KEY_COLUMNS_MAX).contains(&list.len()) {
                let message = format!("a foreign key must have 1 to {KEY_COLUMNS_MAX} columns");
                return Err(Error::new(SqlState::TOO_MANY_COLUMNS, message));
            }
            if list.iter().any(|id| self.position_of(*id).is_none()) {
                return Err(Error::internal("a foreign key has a column that does not exist"));
            }
        }
        Ok(())
    }
}
