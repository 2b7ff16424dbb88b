//! Adds, renames and drops constraints.

use std::collections::{BTreeMap, BTreeSet};

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::limits::{CHECKS_MAX, UNIQUES_MAX};
use breccia_schema::{Alteration, Check, Key, Schema};

use super::Draft;
use super::columns::check_not_identity;
use crate::ddl::expressions::stored_text;
use crate::ddl::names::{duplicate_relation, not_null_name, unused_name};
use crate::syntax::ast::Node;
use crate::syntax::ddl::tree::{Constraint, Rule};
use crate::write;

impl Draft<'_, '_> {
    /// As in PostgreSQL, `create table` merges unique constraints on the same columns with each
    /// other and with the primary key. The result takes the first name that one of them has.
    pub(super) fn add_constraints(&mut self, constraints: &[&Constraint]) -> Result<()> {
        let merges = self.before.is_none();
        let mut ordered = constraints.to_vec();
        ordered.sort_by_key(|constraint| matches!(constraint.rule, Rule::Unique(_)));
        let mut names = BTreeMap::new();
        for Constraint { name, rule } in ordered.iter().copied() {
            if let (Some(name), Rule::PrimaryKey(columns) | Rule::Unique(columns)) = (name, rule) {
                names.entry(columns).or_insert(name.as_str());
            }
        }
        let mut added: BTreeSet<&Vec<String>> = BTreeSet::new();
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
            Rule::Unique(columns) => self.add_unique(name, columns),
            Rule::UniqueIndex(index) => self.adopt_index(name.unwrap_or(index), index),
            // A new table has no rows that could violate the check.
            Rule::Check { condition, is_not_valid } => {
                self.add_check(name, condition, *is_not_valid && self.before.is_some())
            }
            Rule::PrimaryKey(columns) => self.add_primary_key(name, columns),
            Rule::NotNull(column)
                if name.is_some_and(|it| it != not_null_name(self.table, column)) =>
            {
                Err(Error::unsupported("naming a not-null constraint"))
            }
            Rule::NotNull(column) => self.set_not_null(column, true),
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
                [position] => self.schema.columns.get(*position),
                _ => None,
            };
            let column = only.map_or("", |column| column.name.as_str());
            unused_name(self.table, column, "check", &|name| self.has_constraint(name))
        };
        let sql = stored_text(&expr, &self.schema.columns)?;
        let check = Check { name, sql, program, is_not_valid };
        self.schema.checks.push(check.clone());
        self.alterations.push(Alteration::AddCheck(check));
        Ok(())
    }

    fn add_primary_key(&mut self, name: Option<&str>, columns: &[String]) -> Result<()> {
        let ids = columns.iter().map(|name| self.column(name).map(|column| column.id));
        let ids = ids.collect::<Result<_>>()?;
        if self.schema.key != Key::Generated {
            let message = format!("table \"{}\" can have only one primary key", self.table);
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let name = if let Some(name) = name {
            self.check_key_name(name)?;
            name.to_owned()
        } else {
            unused_name(self.table, "", "pkey", &|name| self.check_key_name(name).is_err())
        };
        self.schema.key = Key::Columns { name: name.clone(), columns: ids };
        self.alterations.push(Alteration::AddPrimaryKey { name, columns: columns.to_vec() });
        Ok(())
    }

    fn add_unique(&mut self, name: Option<&str>, columns: &[String]) -> Result<()> {
        if self.schema.uniques.len() >= UNIQUES_MAX {
            let message = format!("a table can have at most {UNIQUES_MAX} unique constraints");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let ids = columns.iter().map(|name| self.column(name).map(|column| column.id));
        let ids = ids.collect::<Result<_>>()?;
        let name = if let Some(name) = name {
            self.check_key_name(name)?;
            name.to_owned()
        } else {
            unused_name(self.table, &columns.join("_"), "key", &|it| {
                self.check_key_name(it).is_err()
            })
        };
        let ids: Vec<_> = ids;
        let form = breccia_schema::IndexForm::plain(&ids);
        self.schema.add_unique(name.clone(), form.clone(), true);
        self.alterations.push(Alteration::AddUnique { name, form, is_constraint: true });
        Ok(())
    }

    fn adopt_index(&mut self, name: &str, index: &str) -> Result<()> {
        let Some(unique) = self.schema.uniques.iter().position(|unique| unique.name == index)
        else {
            return Err(if self.planner.has_relation(index) {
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
        } else if self.not_null_column(name).is_none() {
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
        if self.has_unique(name) {
            self.schema.uniques.retain(|unique| unique.name != name);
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
    fn check_key_name(&self, name: &str) -> Result<()> {
        let has_index = |schema: &Schema| {
            schema.key.name() == Some(name) || schema.uniques.iter().any(|it| it.name == name)
        };
        // The catalog still has the indexes that this statement has dropped.
        let is_elsewhere = self.planner.has_relation(name) && !self.before.is_some_and(has_index);
        if name == self.table || is_elsewhere || has_index(&self.schema) {
            return Err(duplicate_relation(name));
        }
        self.check_constraint_name(name)
    }

    fn check_constraint_name(&self, name: &str) -> Result<()> {
        if self.has_constraint(name) {
            return Err(self.duplicate(SqlState::DUPLICATE_OBJECT, "constraint", name));
        }
        Ok(())
    }

    fn has_constraint(&self, name: &str) -> bool {
        self.schema.key.name() == Some(name)
            || self.is_implied_key(name)
            || self.schema.checks.iter().any(|check| check.name == name)
            || self.has_unique(name)
            || self.not_null_column(name).is_some()
    }

    fn has_unique(&self, name: &str) -> bool {
        self.schema.uniques.iter().any(|unique| unique.is_constraint && unique.name == name)
    }

    /// Whether `_key` is the primary key, and the catalog shows it under this name.
    fn is_implied_key(&self, name: &str) -> bool {
        self.schema.key == Key::Opaque && name.strip_suffix("_pkey") == Some(self.table)
    }

    fn not_null_column(&self, constraint: &str) -> Option<String> {
        if !constraint.ends_with("_not_null") {
            return None;
        }
        let required = self.schema.columns.iter().filter(|column| column.is_not_null);
        required
            .map(|column| &column.name)
            .find(|name| not_null_name(self.table, name) == constraint)
            .cloned()
    }
}
