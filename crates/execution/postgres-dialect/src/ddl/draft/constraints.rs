//! Adds, renames and drops constraints.

use std::collections::{BTreeMap, BTreeSet};

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::limits::{CHECKS_MAX, UNIQUES_MAX};
use breccia_schema::{Alteration, Check, IndexForm, Key, Object, Schema};

use super::Draft;
use super::columns::check_not_identity;
use crate::ddl::expressions::stored_text;
use crate::ddl::names::{duplicate_relation, not_null_name, unused_name};
use crate::syntax::ast::Node;
use crate::syntax::ddl::tree::{Constraint, Rule, UniqueRule};
use crate::write;

impl Draft<'_, '_> {
    /// As in PostgreSQL, `create table` merges unique constraints on the same columns with each
    /// other and with the primary key. The result takes the first name that one of them has.
    pub(super) fn add_constraints(&mut self, constraints: &[&Constraint]) -> Result<()> {
        let merges = self.before.is_none();
        let mut ordered = constraints.to_vec();
        // A foreign key may refer to a key of its own table.
        ordered.sort_by_key(|constraint| match constraint.rule {
            Rule::ForeignKey(_) => 2,
            Rule::Unique(_) => 1,
            _ => 0,
        });
        let mut names = BTreeMap::new();
        for Constraint { name, rule } in ordered.iter().copied() {
            if let (Some(name), Rule::PrimaryKey(columns) | Rule::Unique(columns)) = (name, rule) {
                names.entry(columns).or_insert(name.as_str());
            }
        }
        let mut added: BTreeSet<&UniqueRule> = BTreeSet::new();
        for Constraint { name, rule } in ordered {
            match rule {
                Rule::Unique(columns) if added.contains(&columns) => {}
                Rule::PrimaryKey(columns) | Rule::Unique(columns) if merges => {
                    added.insert(columns);
                    self.add_constraint(names.get(&columns).copied(), rule)?;
                }
                _ => self.add_constraint(name.as_deref(), rule)?,
            }
        }
        Ok(())
    }

    fn add_constraint(&mut self, name: Option<&str>, rule: &Rule) -> Result<()> {
        match rule {
            Rule::Unique(rule) => self.add_unique(name, rule),
            Rule::ForeignKey(rule) => self.add_foreign_key(name, rule),
            Rule::UniqueIndex(index) => self.adopt_index(name.unwrap_or(index), index),
            // A new table has no rows that could violate the check.
            Rule::Check { condition, is_not_valid } => {
                self.add_check(name, condition, *is_not_valid && self.before.is_some())
            }
            Rule::PrimaryKey(rule) => self.add_primary_key(name, &rule.columns),
            Rule::NotNull(column) => {
                let derived = not_null_name(&self.table, column);
                if name.is_some_and(|name| name != derived) {
                    self.planner.notice(format!("the not-null constraint is named \"{derived}\""));
                }
                self.set_not_null(column, true)
            }
        }
    }

    pub(super) fn add_check(
        &mut self,
        name: Option<&str>,
        condition: &Node,
        is_not_valid: bool,
    ) -> Result<()> {
        if self.schema.checks.len() >= CHECKS_MAX {
            let message = format!("a table can have at most {CHECKS_MAX} check constraints");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let expr = self.row_scope().check(condition)?;
        let program = write::compile(&expr)?;
        let name = if let Some(name) = name {
            self.check_constraint_name(name)?;
            name.to_owned()
        } else {
            let only = match program.columns().as_slice() {
                [_] if self.schema.object == Some(Object::Domain) => None,
                [position] => self.schema.columns.get(*position),
                _ => None,
            };
            let column = only.map_or("", |column| column.name.as_str());
            unused_name(&self.table, column, "check", &|name| self.has_constraint(name))
        };
        let sql = stored_text(&expr, &self.schema.columns)?;
        let check = Check { name, sql, program, is_not_valid };
        self.schema.checks.push(check.clone());
        self.alterations.push(Alteration::AddCheck(check));
        Ok(())
    }

    pub(super) fn add_primary_key(&mut self, name: Option<&str>, columns: &[String]) -> Result<()> {
        let ids = self.ids(columns)?;
        if self.schema.key != Key::Generated {
            let message = format!("table \"{}\" can have only one primary key", self.table);
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let name = if let Some(name) = name {
            self.check_key_name(name)?;
            name.to_owned()
        } else {
            unused_name(&self.table, "", "pkey", &|name| self.check_key_name(name).is_err())
        };
        self.schema.key = Key::Columns { name: name.clone(), columns: ids };
        self.alterations.push(Alteration::AddPrimaryKey { name, columns: columns.to_vec() });
        Ok(())
    }

    fn add_unique(&mut self, name: Option<&str>, rule: &UniqueRule) -> Result<()> {
        if self.schema.uniques.len() >= UNIQUES_MAX {
            let message = format!("a table can have at most {UNIQUES_MAX} unique constraints");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let form = IndexForm {
            included: self.ids(&rule.included)?,
            nulls_not_distinct: rule.nulls_not_distinct,
            ..IndexForm::plain(&self.ids(&rule.columns)?)
        };
        let name = if let Some(name) = name {
            self.check_key_name(name)?;
            name.to_owned()
        } else {
            let columns = [rule.columns.as_slice(), &rule.included].concat().join("_");
            unused_name(&self.table, &columns, "key", &|it| self.check_key_name(it).is_err())
        };
        self.put_unique(name, form, true);
        Ok(())
    }

    pub(super) fn put_unique(&mut self, name: String, form: IndexForm, is_constraint: bool) {
        self.schema.add_unique(name.clone(), form.clone(), is_constraint);
        self.alterations.push(Alteration::AddUnique { name, form, is_constraint });
    }

    fn adopt_index(&mut self, name: &str, index: &str) -> Result<()> {
        let Some(unique) = self
            .schema
            .uniques
            .iter()
            .position(|it| it.name == index && it.formulas().next().is_none())
        else {
            return Err(if self.is_taken(index) {
                let message = format!("\"{index}\" is not a unique index of \"{}\"", self.table);
                Error::new(SqlState::WRONG_OBJECT_TYPE, message)
            } else {
                Error::new(SqlState::UNDEFINED_OBJECT, format!("index \"{index}\" does not exist"))
            });
        };
        if self.has_unique(index) {
            let message = format!("index \"{index}\" already belongs to a constraint");
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        if name != index {
            self.check_key_name(name)?;
        }
        if let Some(unique) = self.schema.uniques.get_mut(unique) {
            name.clone_into(&mut unique.name);
            unique.is_constraint = true;
        }
        self.alterations.push(Alteration::AdoptUnique { index: index.into(), name: name.into() });
        Ok(())
    }

    pub(super) fn validate_constraint(&mut self, name: &str) -> Result<()> {
        if let Some(check) = self.schema.checks.iter_mut().find(|check| check.name == name) {
            if std::mem::take(&mut check.is_not_valid) {
                self.alterations.push(Alteration::ValidateCheck { name: name.to_owned() });
            }
        } else if !self.has_constraint(name) {
            return Err(self.missing(SqlState::UNDEFINED_OBJECT, "constraint", name));
        } else if !self.validate_foreign_key(name)? && self.not_null_column(name).is_none() {
            let message = format!("constraint \"{name}\" is not a check constraint");
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        Ok(())
    }

    pub(super) fn rename_constraint(&mut self, from: &str, to: &str) -> Result<()> {
        if self.not_null_column(from).is_some() || self.is_implied_key(from) {
            return Err(Error::unsupported(format_args!("renaming the constraint \"{from}\"")));
        } else if self.schema.key.name() == Some(from) || self.has_unique(from) {
            self.check_key_name(to)?;
        } else if self.has_constraint(from) {
            self.check_constraint_name(to)?;
        } else {
            return Err(self.missing(SqlState::UNDEFINED_OBJECT, "constraint", from));
        }
        self.alterations.push(Alteration::RenameConstraint { from: from.into(), to: to.into() });
        Ok(())
    }

    pub(super) fn drop_constraint(&mut self, name: &str) -> Result<()> {
        if self.is_implied_key(name) {
            return Err(Error::unsupported("dropping the primary key _key"));
        }
        if self.schema.key.name() == Some(name) {
            self.schema.key = Key::Generated;
            self.alterations.push(Alteration::DropConstraint { name: name.to_owned() });
            return Ok(());
        }
        if self.has_unique(name) || self.schema.foreign_keys.iter().any(|key| key.name == name) {
            self.schema.uniques.retain(|unique| unique.name != name);
            self.schema.foreign_keys.retain(|key| key.name != name);
            self.alterations.push(Alteration::DropConstraint { name: name.to_owned() });
            return Ok(());
        }
        if let Some(position) = self.schema.checks.iter().position(|check| check.name == name) {
            self.schema.checks.remove(position);
            self.alterations.push(Alteration::DropConstraint { name: name.to_owned() });
            return Ok(());
        }
        match self.not_null_column(name) {
            Some(column) => self.drop_not_null(&column, SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE),
            None => Err(self.missing(SqlState::UNDEFINED_OBJECT, "constraint", name)),
        }
    }

    /// PostgreSQL's error for an identity column depends on the clause.
    pub(super) fn drop_not_null(&mut self, column: &str, for_identity: SqlState) -> Result<()> {
        check_not_identity(self.column(column)?, for_identity)?;
        self.set_not_null(column, false)
    }

    fn set_not_null(&mut self, column: &str, is_not_null: bool) -> Result<()> {
        self.column_mut(column)?.is_not_null = is_not_null;
        self.alterations.push(Alteration::SetNotNull { name: column.to_owned(), is_not_null });
        Ok(())
    }

    /// A primary key or a unique constraint shares its name with its index.
    pub(super) fn check_key_name(&self, name: &str) -> Result<()> {
        let has_index = |schema: &Schema| {
            schema.key.name() == Some(name)
                || schema.uniques.iter().any(|it| it.name == name)
                || schema.indexes.iter().any(|it| it.name == name)
        };
        // The catalog still has the indexes that this statement has dropped.
        let is_elsewhere = self.is_taken(name) && !self.before.is_some_and(has_index);
        if name == self.table || is_elsewhere || has_index(&self.schema) {
            return Err(duplicate_relation(name));
        }
        self.check_constraint_name(name)
    }

    pub(super) fn check_constraint_name(&self, name: &str) -> Result<()> {
        if self.has_constraint(name) {
            return Err(self.duplicate(SqlState::DUPLICATE_OBJECT, "constraint", name));
        }
        Ok(())
    }

    fn has_constraint(&self, name: &str) -> bool {
        has_constraint(&self.schema, &self.table, name) || self.is_implied_key(name)
    }

    fn has_unique(&self, name: &str) -> bool {
        self.schema.uniques.iter().any(|unique| unique.is_constraint && unique.name == name)
    }

    /// Whether `_key` is the primary key, and the catalog shows it under this name.
    fn is_implied_key(&self, name: &str) -> bool {
        self.schema.key == Key::Opaque && name.strip_suffix("_pkey") == Some(&self.table)
    }

    fn not_null_column(&self, constraint: &str) -> Option<String> {
        not_null_column(&self.schema, &self.table, constraint).cloned()
    }
}

/// Whether the schema of a table with this name has a constraint.
pub(in crate::ddl) fn has_constraint(schema: &Schema, table: &str, name: &str) -> bool {
    schema.key.name() == Some(name)
        || schema.checks.iter().any(|check| check.name == name)
        || schema.uniques.iter().any(|unique| unique.is_constraint && unique.name == name)
        || schema.foreign_keys.iter().any(|key| key.name == name)
        || not_null_column(schema, table, name).is_some()
}

fn not_null_column<'s>(schema: &'s Schema, table: &str, constraint: &str) -> Option<&'s String> {
    if !constraint.ends_with("_not_null") {
        return None;
    }
    let required = schema.columns.iter().filter(|column| column.is_not_null);
    required.map(|column| &column.name).find(|name| not_null_name(table, name) == constraint)
}
