//! Adds and validates foreign keys.

use std::hash::{BuildHasher, RandomState};

use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};
use breccia_schema::{Alteration, ColumnId, ForeignKey, Reaction, Referrer, Schema, Timing};
use breccia_types::sql_name::SqlName;

use super::Draft;
use crate::ddl::Table;
use crate::ddl::links::{Side, are_comparable, is_unique};
use crate::ddl::names::{is_temporary_name, unused_name};
use crate::ddl::plan::schema_to_alter;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::ForeignKeyRule;
use crate::syntax::syntax_error;

impl<'a> Draft<'_, 'a> {
    pub(super) fn add_foreign_key(
        &mut self,
        name: Option<&str>,
        rule: &ForeignKeyRule,
    ) -> Result<()> {
        let name = if let Some(name) = name {
            self.check_constraint_name(name)?;
            name.to_owned()
        } else {
            let is_taken = |name: &str| self.check_constraint_name(name).is_err();
            unused_name(&self.table, &rule.columns.join("_"), "fkey", &is_taken)
        };
        let key = ForeignKey {
            id: random(),
            name,
            columns: self.ids(&rule.columns)?,
            matches_fully: rule.matches_fully,
            on_delete: rule.on_delete,
            cleared: self.ids(&rule.cleared)?,
            on_update: rule.on_update,
            timing: rule.timing,
            // A new table has no rows that could violate the constraint.
            is_not_valid: rule.is_not_valid && self.before.is_some(),
        };
        let parent = self.other_parent(&rule.parent.table)?;
        let schema = match parent {
            Some(parent) => schema_to_alter(parent)?,
            None => &self.schema,
        };
        let columns = referenced(schema, &rule.parent.table.last, &rule.parent.columns)?;
        self.check_columns(&key, schema, &columns)?;
        if let Some(parent) = parent.or(self.existing) {
            self.planner.verify_lasting(parent);
        }
        if !key.is_not_valid {
            self.verify(&key, parent, &columns)?;
        }
        let referrer = Referrer { id: key.id, columns };
        if let Some(parent) = parent {
            self.planner.plan.entail(parent, [Alteration::AddReferrer(referrer)]);
        } else {
            self.schema.referrers.push(referrer.clone());
            self.alterations.push(Alteration::AddReferrer(referrer));
        }
        self.schema.foreign_keys.push(key.clone());
        self.alterations.push(Alteration::PutForeignKey(key));
        Ok(())
    }

    /// Returns `None` if the table refers to itself.
    fn other_parent(&self, name: &Name) -> Result<Option<&'a Table>> {
        let is_in_schema = |it: &String| *it == SqlName::of(self.stored).schema;
        if self.before.is_none()
            && name.last == self.table
            && name.qualifiers.last().is_none_or(is_in_schema)
        {
            return Ok(None);
        }
        let parent = self.planner.table(name)?;
        if parent.object().is_some() || self.schema.object.is_some() {
            let message = format!("referenced relation \"{}\" is not a table", name.last);
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        if is_temporary_name(&parent.name) != is_temporary_name(self.stored) {
            let message = "a foreign key cannot link a temporary table with a permanent one";
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        Ok(Some(parent).filter(|parent| parent.name != self.stored))
    }

    fn check_columns(&self, key: &ForeignKey, parent: &Schema, columns: &[ColumnId]) -> Result<()> {
        if key.columns.len() != columns.len() {
            let message = "number of referencing and referenced columns for foreign key disagree";
            return Err(Error::new(SqlState::INVALID_FOREIGN_KEY, message));
        }
        if !key.cleared.iter().all(|id| key.columns.contains(id)) {
            let message = "a column of ON DELETE SET must be part of the foreign key";
            return Err(Error::new(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
        let assigns = !matches!(key.on_update, Reaction::NoAction | Reaction::Restrict)
            || matches!(key.on_delete, Reaction::SetNull | Reaction::SetDefault);
        for (own, other) in key.columns.iter().zip(columns) {
            let Some((own, other)) =
                self.schema.column_with_id(*own).zip(parent.column_with_id(*other))
            else {
                continue;
            };
            if !are_comparable(own.ty, other.ty) {
                let message =
                    format!("foreign key constraint \"{}\" cannot be implemented", key.name);
                return Err(Error::new(SqlState::DATATYPE_MISMATCH, message).with_detail(format!(
                    "Key columns \"{}\" of the referencing table and \"{}\" of the referenced table \
                     are of incompatible types: {} and {}.",
                    own.name, other.name, own.ty, other.ty
                )));
            }
            if assigns && own.generation.is_some() {
                return Err(syntax_error(
                    "the action of a foreign key cannot set a generated column",
                ));
            }
        }
        Ok(())
    }

    /// Has the rows checked, as they are before the statement.
    fn verify(
        &mut self,
        key: &ForeignKey,
        parent: Option<&Table>,
        columns: &[ColumnId],
    ) -> Result<()> {
        let Some(table) = self.existing else { return Ok(()) };
        let schema = self.schema.clone();
        let child = self.side("c", table, &schema, &key.columns)?;
        let parent = match parent {
            Some(parent) => self.side("p", parent, schema_to_alter(parent)?, columns)?,
            None => self.side("p", table, &schema, columns)?,
        };
        let mut values = child.columns.iter().map(|(_, value)| value.starts_with("null"));
        if values.clone().all(|is_null| is_null)
            || (!key.matches_fully && values.any(|is_null| is_null))
        {
            return Ok(());
        }
        self.planner.verify_children(key, &child, &parent)
    }

    fn side<'s>(
        &self,
        alias: &str,
        table: &'s Table,
        schema: &'s Schema,
        ids: &[ColumnId],
    ) -> Result<Side<'s>> {
        let before = schema_to_alter(table)?;
        let mut columns = Vec::new();
        for column in ids.iter().filter_map(|id| schema.column_with_id(*id)) {
            let old = before.column_with_id(column.id);
            let is_computed = table.name == self.stored && self.computed.contains_key(&column.id);
            if is_computed || old.is_some_and(|old| !are_comparable(old.ty, column.ty)) {
                return Err(Error::unsupported(
                    "a foreign key on a column that the statement computes",
                )
                .with_hint("Add the constraint with another statement."));
            }
            let value = match (old, column.effective_default()) {
                (Some(old), _) => format!("{alias}.{}", quote_identifier(&old.name)),
                (None, Some(default)) => format!("({})", default.sql),
                (None, None) => "null".to_owned(),
            };
            columns.push((column, value));
        }
        Ok(Side { table, columns })
    }

    /// Returns whether the table has a foreign key with this name.
    pub(super) fn validate_foreign_key(&mut self, name: &str) -> Result<bool> {
        let Some(key) = self.schema.foreign_keys.iter_mut().find(|key| key.name == name) else {
            return Ok(false);
        };
        if std::mem::take(&mut key.is_not_valid) {
            let key = key.clone();
            let missing = || Error::unsupported("validating a foreign key along with adding it");
            let parent = self.planner.scope.catalog.referenced_by(key.id).ok_or_else(missing)?;
            let referrer = schema_to_alter(parent)?.referrers.iter().find(|it| it.id == key.id);
            self.verify(&key, Some(parent), &referrer.ok_or_else(missing)?.columns)?;
            self.alterations.push(Alteration::PutForeignKey(key));
        }
        Ok(true)
    }

    pub(super) fn retime(&mut self, name: &str, timing: Timing) -> Result<()> {
        if let Some(key) = self.schema.foreign_keys.iter_mut().find(|key| key.name == name) {
            key.timing = timing;
            self.alterations.push(Alteration::PutForeignKey(key.clone()));
            return Ok(());
        }
        if self.check_constraint_name(name).is_ok() {
            return Err(self.missing(SqlState::UNDEFINED_OBJECT, "constraint", name));
        }
        let message = format!("constraint \"{name}\" is not a foreign key constraint");
        Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message))
    }
}

/// Returns the columns of a parent that have these names, or else those of its primary key.
fn referenced(parent: &Schema, table: &str, names: &[String]) -> Result<Vec<ColumnId>> {
    if names.is_empty() {
        let message = format!("there is no primary key for referenced table \"{table}\"");
        let key = Some(parent.key.columns()).filter(|key| !key.is_empty());
        return key.ok_or_else(|| Error::new(SqlState::UNDEFINED_OBJECT, message));
    }
    let find = |name: &String| {
        parent.column(name).map(|column| column.id).ok_or_else(|| {
            let message =
                format!("column \"{name}\" referenced in foreign key constraint does not exist");
            Error::new(SqlState::UNDEFINED_COLUMN, message)
        })
    };
    let columns = names.iter().map(find).collect::<Result<Vec<_>>>()?;
    if !is_unique(parent, &columns) {
        let message = format!(
            "there is no unique constraint matching given keys for referenced table \"{table}\""
        );
        return Err(Error::new(SqlState::INVALID_FOREIGN_KEY, message));
    }
    Ok(columns)
}

pub(in crate::ddl) fn random() -> u64 {
    RandomState::new().hash_one(())
}
