//! Unique constraints, and the digests by which their values are compared.

use std::collections::BTreeSet;

use breccia_postgres_values::cast::apply_modifier;
use breccia_postgres_values::order;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::limits::{KEY_COLUMNS_MAX, UNIQUES_MAX};
use crate::row::value_at;
use crate::schema::{duplicate_column, duplicate_in};
use crate::{
    Change, Column, ColumnId, Error, Formula, IndexForm, KeySource, ReadColumn, Result, Schema,
    SqlState, Type, UniqueValue, Value,
};

/// A unique constraint or a unique index. By default, it ignores rows with a null in any key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unique {
    /// The id, which is never reused in the table. It changes when a column is converted.
    pub id: u32,
    /// The name of the constraint or the index.
    pub name: String,
    /// The columns on which a row's value depends. Those of the keys come first, in their order.
    pub columns: Vec<ColumnId>,
    /// Whether it was declared as a constraint, and not by `create unique index`.
    pub is_constraint: bool,
    /// The definition, unless it is only the list of columns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub form: Option<Box<IndexForm>>,
}

impl Unique {
    /// Returns the value that a row would have once stored, or `None` if a column is null.
    pub fn value_of(&self, schema: &Schema, row: &[Value]) -> Result<Option<UniqueValue>> {
        self.value_with(schema, &mut |position, column| {
            let value = value_at(row, position)?.clone();
            apply_modifier(value, column.ty, column.modifier, false)
        })
    }

    /// Like [`Unique::value_of`]. `read` returns the stored value of the column at a position.
    pub fn value_with(
        &self,
        schema: &Schema,
        read: &mut dyn FnMut(usize, &Column) -> Result<Value>,
    ) -> Result<Option<UniqueValue>> {
        let mut read = |id| {
            let found = schema.position_of(id).zip(schema.column_with_id(id));
            found.ok_or_else(missing_column).and_then(|(position, column)| read(position, column))
        };
        let Some(keys) = self.keys(schema, &mut read, &mut 0)? else { return Ok(None) };
        let mut spelled = Vec::new();
        for (value, ty) in keys {
            let ty = if ty.enumeration().is_some() {
                Type { scalar: Type::TEXT.scalar, ..ty }
            } else {
                ty
            };
            order::write_key(&value, ty, &mut spelled);
        }
        // With a weaker hash, a client could craft a value that conflicts with another's row.
        let hash: [u8; 32] = Sha256::digest(&spelled).into();
        let digest = hash.first_chunk().copied().unwrap_or_default();
        Ok(Some(UniqueValue { constraint: self.id, digest }))
    }

    /// Returns the keys of a row with their types, unless the index omits the row.
    pub fn keys(
        &self,
        schema: &Schema,
        read: &mut ReadColumn<'_>,
        spent: &mut usize,
    ) -> Result<Option<Vec<(Value, Type)>>> {
        let type_of = |id| schema.column_with_id(id).map(|it| it.ty).ok_or_else(missing_column);
        let mut keys = Vec::with_capacity(self.columns.len());
        if let Some(form) = &self.form {
            if let Some(predicate) = &form.predicate
                && predicate.evaluate(read, spent)? != Value::Bool(true)
            {
                return Ok(None);
            }
            for key in &form.keys {
                keys.push(match &key.source {
                    KeySource::Column(id) => (read(*id)?, type_of(*id)?),
                    KeySource::Expression(formula) => (formula.evaluate(read, spent)?, formula.ty),
                });
            }
        } else {
            for &id in &self.columns {
                keys.push((read(id)?, type_of(id)?));
            }
        }
        let keeps_nulls = self.form.as_ref().is_some_and(|form| form.nulls_not_distinct);
        Ok((keeps_nulls || keys.iter().all(|(value, _)| !value.is_null())).then_some(keys))
    }

    /// The definition.
    pub fn to_form(&self) -> IndexForm {
        self.form.as_deref().cloned().unwrap_or_else(|| IndexForm::plain(&self.columns))
    }

    /// The expressions among the keys, and the predicate.
    pub fn formulas(&self) -> impl Iterator<Item = &Formula> {
        self.form.iter().flat_map(|form| form.formulas())
    }

    /// Whether no two rows have the same values in [`Unique::columns`], apart from nulls, and
    /// those values suffice to find a row.
    pub fn is_on_columns(&self) -> bool {
        self.formulas().next().is_none()
    }

    /// The error `23505`, for a row whose value another row has.
    pub fn duplicate(&self) -> Error {
        duplicate_in(&self.name)
    }
}

impl Schema {
    /// Adds a unique constraint to the schema of a table that does not exist yet.
    pub fn add_unique(&mut self, name: String, form: IndexForm, is_constraint: bool) {
        let id = take_id(&mut self.last_unique_id);
        let columns =
            if form.formulas().next().is_some() { form.inputs() } else { form.key_columns() };
        let form = (!form.is_plain()).then(|| Box::new(form));
        self.uniques.push(Unique { id, name, columns, is_constraint, form });
    }

    /// The unique constraints that new rows must satisfy, including those that are being built.
    pub fn enforced_uniques(&self) -> impl Iterator<Item = &Unique> {
        self.uniques.iter().chain(self.pending_uniques())
    }

    /// The unique constraints that the change in progress adds. They refer to its target.
    pub fn pending_uniques(&self) -> impl Iterator<Item = &Unique> {
        let wanted: &[Unique] = match &self.change {
            Some(Change::Check { target }) => &target.uniques,
            _ => &[],
        };
        wanted.iter().filter(|new| self.uniques.iter().all(|old| old.id != new.id))
    }

    /// Whether new rows must satisfy any unique constraint.
    pub fn has_uniques(&self) -> bool {
        self.enforced_uniques().next().is_some()
    }

    /// Whether the column at a position belongs to an enforced unique constraint.
    pub fn is_in_unique(&self, position: usize) -> bool {
        let Some(column) = self.columns.get(position) else { return false };
        self.enforced_uniques().any(|unique| unique.columns.contains(&column.id))
    }

    /// The error `23505`, for a row with a value that another row has.
    pub fn duplicate_value(&self, value: UniqueValue) -> Error {
        let unique = self.enforced_uniques().find(|unique| unique.id == value.constraint);
        unique.map_or_else(|| Error::internal("a unique constraint is missing"), Unique::duplicate)
    }

    pub(crate) fn validate_uniques(&self) -> Result<()> {
        if self.uniques.len() > UNIQUES_MAX {
            let message = format!("a table can have at most {UNIQUES_MAX} unique constraints");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let mut names = BTreeSet::from_iter(self.key.name());
        let mut ids = BTreeSet::new();
        for unique in &self.uniques {
            let name = unique.name.as_str();
            if !names.insert(name) {
                let message = format!("relation \"{name}\" already exists");
                return Err(Error::new(SqlState::DUPLICATE_TABLE, message));
            }
            if self.checks.iter().any(|check| check.name == name) {
                let message = format!("constraint \"{name}\" already exists");
                return Err(Error::new(SqlState::DUPLICATE_OBJECT, message));
            }
            if !ids.insert(unique.id) || Some(unique.id) > self.last_unique_id {
                return Err(Error::internal("a unique constraint has an invalid id"));
            }
            self.validate_unique_columns(unique)?;
        }
        Ok(())
    }

    fn validate_unique_columns(&self, unique: &Unique) -> Result<()> {
        if let Some(form) = &unique.form {
            form.validate(self)?;
            if form.formulas().any(|formula| formula.program.is_none() || !formula.ty.is_ordered())
            {
                return Err(Error::unsupported("a unique index on this expression"));
            }
        } else if !(1..=KEY_COLUMNS_MAX).contains(&unique.columns.len()) {
            let message = format!("a unique constraint must have 1 to {KEY_COLUMNS_MAX} columns");
            return Err(Error::new(SqlState::TOO_MANY_COLUMNS, message));
        }
        let mut seen = BTreeSet::new();
        for id in unique.to_form().key_columns() {
            let column = self.column_with_id(id).ok_or_else(missing_column)?;
            if !seen.insert(id) && unique.is_constraint {
                return Err(duplicate_column(&column.name));
            }
            if !column.ty.is_ordered() {
                let message = format!("a column of type {} cannot be unique", column.ty);
                return Err(Error::new(SqlState::UNDEFINED_OBJECT, message));
            }
        }
        Ok(())
    }
}

pub(crate) fn take_id(last: &mut Option<u32>) -> u32 {
    let id = last.unwrap_or(0).saturating_add(1);
    *last = Some(id);
    id
}

fn missing_column() -> Error {
    Error::internal("a unique constraint has a column that does not exist")
}
