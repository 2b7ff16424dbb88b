//! The columns, constraints and key of a typed table.

use std::collections::BTreeSet;

use breccia_postgres_values::{order, quote_identifier, text};
use breccia_types::limits::TABLE_INDEXES_MAX;
use serde::{Deserialize, Serialize};

use crate::key::is_key_type;
use crate::limits::{CHECKS_MAX, COLUMNS_MAX, KEY_COLUMNS_MAX};
use crate::{
    CONTEXT, Change, Column, ColumnId, Comment, Commented, Error, ForeignKey, Inputs, Lineage,
    Object, Program, ReadColumn, Referrer, Result, SqlIndex, SqlState, Unique, Value,
};

/// The names that queries and exports give to the parts of a stored row.
const RESERVED_NAMES: [&str; 4] = ["_key", "_value", "_version", "_expires_at"];

/// The definition of a typed table. A *position* is an index into `columns`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schema {
    /// A number that increases with every phase of every change.
    pub revision: u64,
    /// The columns, in the order of their ids.
    pub columns: Vec<Column>,
    /// The check constraints, in the order of their names, in which PostgreSQL also tests them.
    pub checks: Vec<Check>,
    /// How a row gets its key.
    pub key: Key,
    /// The highest id that a column has ever had.
    pub last_column_id: ColumnId,
    /// The change in progress.
    pub change: Option<Change>,
    /// The unique constraints, oldest first, which is the order in which PostgreSQL tests them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uniques: Vec<Unique>,
    /// The highest id that a unique constraint has ever had, even in a change that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_unique_id: Option<u32>,
    /// Whether new rows are [packed](crate::PackedRow). Older ones may still be JSON.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_packed: bool,
    /// The names under which JSON rows have the columns that were dropped since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_names: Vec<String>,
    /// The foreign keys of which the table is the child, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_keys: Vec<ForeignKey>,
    /// The foreign keys of which the table is the parent, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub referrers: Vec<Referrer>,
    /// The indexes that are neither unique nor plain indexes of the shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<SqlIndex>,
    /// What the table stands for, unless it is an ordinary one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Object>,
    /// The comments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub comments: Vec<Comment>,
    /// The user who was last made the owner, and thereby got every permission on the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

/// A check constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// The name of the constraint.
    pub name: String,
    /// The condition in SQL.
    pub sql: String,
    /// The condition, which must not be false for any row that is written.
    pub program: Program,
    /// Whether rows that are older than the constraint may violate it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_not_valid: bool,
}

/// How a row gets its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Key {
    /// A declared primary key, whose values are joined by `/`.
    Columns {
        /// The name of the constraint.
        name: String,
        /// The columns, in the key's order.
        columns: Vec<ColumnId>,
    },
    /// The template with which a converted table was imported. It serves only equality.
    Template {
        /// The name of the constraint.
        name: String,
        /// The text before the first column.
        prefix: String,
        /// The columns, in the key's order.
        parts: Vec<TemplatePart>,
    },
    /// The table has no primary key. Statements generate UUIDs, and other writes may use any key.
    Generated,
    /// The table was converted without a usable template, so `_key` is its primary key.
    Opaque,
}

/// A column of a key template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TemplatePart {
    /// The column.
    pub column: ColumnId,
    /// The text after the column's value.
    pub suffix: String,
}

impl Schema {
    /// Creates the first revision of a schema. The key's columns become `not null`.
    pub fn new(columns: Vec<Column>, checks: Vec<Check>, key: Key) -> Result<Self> {
        Self { checks, key, ..Self::unchecked(columns) }.completed()
    }

    /// Creates the first revision of the schema of an object that is not a table.
    pub fn of_object(object: Object, columns: Vec<Column>) -> Result<Self> {
        Self { object: Some(object), ..Self::unchecked(columns) }.completed()
    }

    fn unchecked(columns: Vec<Column>) -> Self {
        let last_column_id = columns.last().map_or(ColumnId(0), |column| column.id);
        Self {
            revision: 1,
            columns,
            checks: Vec::new(),
            key: Key::Generated,
            last_column_id,
            change: None,
            uniques: Vec::new(),
            last_unique_id: None,
            is_packed: false,
            dropped_names: Vec::new(),
            foreign_keys: Vec::new(),
            referrers: Vec::new(),
            indexes: Vec::new(),
            object: None,
            comments: Vec::new(),
            owner: None,
        }
    }

    /// Returns the schema for a new table, which gets the rows as clients see them.
    #[must_use]
    pub fn renewed(&self) -> Self {
        let renewed = |column: &Column| Column { lineage: Lineage::Original, ..column.clone() };
        Self {
            columns: self.columns.iter().map(renewed).collect(),
            change: None,
            is_packed: false,
            dropped_names: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns the schema that the existing rows must fit.
    #[must_use]
    pub fn validated_only(&self) -> Self {
        let mut schema = self.clone();
        schema.checks.retain(|check| !check.is_not_valid);
        if let Some(Change::Check { target }) = &mut schema.change {
            **target = target.validated_only();
        }
        schema
    }

    /// Makes the key's columns `not null`, sorts the checks, and validates the result.
    pub fn completed(mut self) -> Result<Self> {
        let key = self.key.columns();
        for column in &mut self.columns {
            column.is_not_null |= key.contains(&column.id);
        }
        self.checks.sort_by(|a, b| a.name.cmp(&b.name));
        self.validate()?;
        Ok(self)
    }

    /// Checks that the schema is consistent, supported and within the limits.
    pub fn validate(&self) -> Result<()> {
        self.validate_columns()?;
        self.validate_key()?;
        self.validate_checks()?;
        self.validate_uniques()?;
        self.validate_links()?;
        if self.indexes.len() > TABLE_INDEXES_MAX {
            let message = format!("a table can have at most {TABLE_INDEXES_MAX} indexes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        self.indexes.iter().try_for_each(|index| index.form.validate(self))?;
        match &self.change {
            Some(Change::Check { target } | Change::Rekey { target }) => target.validate(),
            _ => Ok(()),
        }
    }

    fn validate_columns(&self) -> Result<()> {
        if self.last_column_id.0 > COLUMNS_MAX {
            let message = format!("a table can have at most {COLUMNS_MAX} columns");
            return Err(Error::new(SqlState::TOO_MANY_COLUMNS, message));
        }
        let mut names = BTreeSet::new();
        let mut previous = ColumnId(0);
        for column in &self.columns {
            let name = column.name.as_str();
            if column.id <= previous || column.id > self.last_column_id {
                return Err(Error::internal("the ids of the columns do not ascend"));
            }
            previous = column.id;
            if !names.insert(name) {
                return Err(duplicate_column(name));
            }
            // The values of a view are never stored.
            if matches!(self.object, Some(Object::View(_))) {
                continue;
            }
            if RESERVED_NAMES.contains(&name) {
                return Err(Error::unsupported(format_args!("a column named \"{name}\"")));
            }
            column.validate()?;
            column.generation.iter().try_for_each(|it| it.formula.validate(self))?;
        }
        Ok(())
    }

    fn validate_key(&self) -> Result<()> {
        let ids = self.key.columns();
        if ids.len() > KEY_COLUMNS_MAX || (ids.is_empty() && self.key.name().is_some()) {
            let message = format!("a primary key must have 1 to {KEY_COLUMNS_MAX} columns");
            return Err(Error::new(SqlState::TOO_MANY_COLUMNS, message));
        }
        let mut seen = BTreeSet::new();
        for id in ids {
            let column = self.column_with_id(id).filter(|column| column.is_not_null);
            let column = column.ok_or_else(|| Error::internal("a key column can be null"))?;
            if !seen.insert(id) {
                return Err(duplicate_column(&column.name));
            }
            if !is_key_type(column.ty) {
                let hint = "Use integers, strings, dates, timestamps or UUIDs.";
                let what = format!("a primary key of type {}", column.ty);
                return Err(Error::unsupported(what).with_hint(hint));
            }
        }
        Ok(())
    }

    fn validate_checks(&self) -> Result<()> {
        if self.checks.len() > CHECKS_MAX {
            let message = format!("a table can have at most {CHECKS_MAX} check constraints");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let mut names = BTreeSet::from_iter(self.key.name());
        for Check { name, program, .. } in &self.checks {
            if !names.insert(name.as_str()) {
                let message = format!("constraint \"{name}\" already exists");
                return Err(Error::new(SqlState::DUPLICATE_OBJECT, message));
            }
            program.validate()?;
            if program.columns().iter().any(|&position| position >= self.columns.len()) {
                return Err(Error::internal("a check reads a column that does not exist"));
            }
        }
        Ok(())
    }

    /// The position of the column with this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    /// The position of the column with this id.
    pub fn position_of(&self, id: ColumnId) -> Option<usize> {
        self.columns.binary_search_by_key(&id, |column| column.id).ok()
    }

    /// The column with this name.
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.get(self.position(name)?)
    }

    /// The column with this id.
    pub fn column_with_id(&self, id: ColumnId) -> Option<&Column> {
        self.columns.get(self.position_of(id)?)
    }

    /// The text of a comment, if there is one.
    pub fn comment(&self, on: &Commented) -> Option<&str> {
        self.comments.iter().find(|comment| comment.on == *on).map(|it| it.text.as_str())
    }

    /// Whether [`Schema::check_computed`] has anything to test.
    pub fn has_computed(&self) -> bool {
        self.columns.iter().any(|column| column.domain.is_some() || column.generation.is_some())
            || self.uniques.iter().any(|unique| unique.formulas().next().is_some())
    }

    /// Tests that a row satisfies its domains, has the values of its generated columns, and lets the
    /// expressions of its unique indexes be computed. Adds the cost to `spent`.
    pub fn check_computed(&self, read: &mut ReadColumn<'_>, spent: &mut usize) -> Result<()> {
        for column in &self.columns {
            if let Some(domain) = &column.domain {
                domain.test(column, &read(column.id)?, spent)?;
            }
            if let Some(value) = column.generate(read, spent)?
                && order::key(&value, column.ty) != order::key(&read(column.id)?, column.ty)
            {
                let message = format!(
                    "column \"{}\" is generated, so it must have the value of its expression",
                    column.name
                );
                return Err(
                    Error::new(SqlState::GENERATED_ALWAYS, message).with_column(&column.name)
                );
            }
        }
        let mut computed = self.uniques.iter().filter(|it| it.formulas().next().is_some());
        computed.try_for_each(|unique| unique.keys(self, read, spent).map(drop))
    }

    /// Returns a reader of a row that has a value for each column.
    pub fn reader<'a>(&'a self, row: &'a [Value]) -> impl FnMut(ColumnId) -> Result<Value> + 'a {
        |id| {
            let value = self.position_of(id).and_then(|position| row.get(position));
            value.cloned().ok_or_else(|| Error::internal("a row lacks a column"))
        }
    }

    /// Tests `not null`, the domains and the checks on a row that has a value for each column.
    pub fn check_row(&self, key: &[u8], row: &[Value]) -> Result<()> {
        for (column, value) in self.columns.iter().zip(row) {
            if column.is_not_null && value.is_null() {
                return Err(column.null_violation());
            }
        }
        let mut spent = 0;
        self.check_computed(&mut self.reader(row), &mut spent)?;
        self.checks.iter().try_for_each(|check| check.test(key, row, &mut spent))
    }

    /// The error `23505`, for a row whose key exists. ORMs parse its detail.
    pub fn duplicate_key(&self, row: &[Value]) -> Error {
        let error = duplicate_in(self.key.name().unwrap_or("_key"));
        match self.describe_key(row) {
            Some(key) => error.with_detail(format!("Key {key} already exists.")),
            None => error,
        }
    }

    fn describe_key(&self, row: &[Value]) -> Option<String> {
        let mut names = Vec::new();
        let mut values = Vec::new();
        for id in self.key.columns() {
            let column = self.column_with_id(id)?;
            let value = row.get(self.position_of(id)?)?;
            names.push(quote_identifier(&column.name));
            values.push(text::to_string(value, column.ty, &CONTEXT).ok()?);
        }
        (!names.is_empty()).then(|| format!("({})=({})", names.join(", "), values.join(", ")))
    }
}

impl Check {
    /// Fails with `23514` if the condition is false for a row. Adds the cost to `spent`.
    pub fn test(&self, key: &[u8], row: &[Value], spent: &mut usize) -> Result<()> {
        let inputs = Inputs { key, row, arguments: &[] };
        let error = match self.program.evaluate_counting(&inputs, spent) {
            Ok(Value::Bool(false)) => {
                let message = format!("the row violates check constraint \"{}\"", self.name);
                Error::new(SqlState::CHECK_VIOLATION, message)
            }
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        Err(error.with_constraint(&self.name))
    }
}

impl Key {
    /// The columns from which the key is built, in the key's order.
    pub fn columns(&self) -> Vec<ColumnId> {
        match self {
            Self::Columns { columns, .. } => columns.clone(),
            Self::Template { parts, .. } => parts.iter().map(|part| part.column).collect(),
            Self::Generated | Self::Opaque => Vec::new(),
        }
    }

    /// The name of the primary key constraint, if the key is built from columns.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Columns { name, .. } | Self::Template { name, .. } => Some(name),
            Self::Generated | Self::Opaque => None,
        }
    }
}

pub(crate) fn duplicate_column(name: &str) -> Error {
    Error::new(SqlState::DUPLICATE_COLUMN, format!("column \"{name}\" occurs more than once"))
}

pub(crate) fn duplicate_in(constraint: &str) -> Error {
    let message = format!("duplicate key value violates unique constraint \"{constraint}\"");
    Error::new(SqlState::UNIQUE_VIOLATION, message).with_constraint(constraint)
}
