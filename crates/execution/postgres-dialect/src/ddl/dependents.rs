//! Finds the objects that refer to another one, and updates their references.
//!
//! A view lists what it reads, and a column has a copy of its enum or domain. A stored expression
//! names types and sequences with their schemas.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::{Alteration, Column, ColumnDefault, IndexForm, Object, Schema};
use breccia_types::sql_name::SqlName;
use breccia_types::table::live_name;

use super::names::{describe, qualified, quote_literal, sequence_of};
use super::{Planner, Table};
use crate::UserTable;
use crate::catalog::INTERNAL_SCHEMA;
use crate::syntax::{Token, tokenize};

/// A sequence of tokens that stored expressions may contain.
pub(super) struct Mention {
    sql: String,
    tokens: Vec<Token>,
}

impl Mention {
    pub(super) fn new(sql: String) -> Result<Self> {
        Ok(Self { tokens: tokenize(&sql)?, sql })
    }

    /// Returns the forms in which an expression names a type and a relation with this stored name.
    pub(super) fn of(stored: &str) -> Result<[Self; 2]> {
        let name = qualified(stored);
        Ok([
            Self::new(format!("::{name}"))?,
            Self::new(format!("{}::regclass", quote_literal(&name)))?,
        ])
    }

    pub(super) fn is_in(&self, sql: &str) -> bool {
        self.replaced(sql, self).is_some()
    }

    /// Returns `None` if the text lacks the mention.
    pub(super) fn replaced(&self, sql: &str, by: &Self) -> Option<String> {
        let tokens = sql.contains(&self.sql).then(|| tokenize(sql).ok())??;
        let mut text = String::new();
        let mut copied = 0;
        for window in tokens.windows(self.tokens.len()) {
            if window.iter().zip(&self.tokens).all(|(a, b)| a.kind == b.kind && a.text == b.text) {
                text.push_str(sql.get(copied..window.first()?.bytes.start)?);
                text.push_str(&by.sql);
                copied = window.last()?.bytes.end;
            }
        }
        (copied > 0).then(|| text + sql.get(copied..).unwrap_or_default())
    }
}

impl<'a> Planner<'a> {
    /// Returns the tables in a namespace, including those that the user cannot see.
    pub(super) fn contents(&self, namespace: &str) -> Vec<&'a Table> {
        let namespace = SqlName::of(namespace);
        let all = self.scope.catalog.complete().tables().iter();
        all.filter(|it| it.shown_schema() != INTERNAL_SCHEMA && live_name(&it.name).is_none())
            .filter(|it| namespace.contains(&it.sql_name()))
            .collect()
    }

    /// Returns the typed tables that can refer to an object, and that the statement keeps so far.
    pub(super) fn neighbors(&self, stored: &str) -> Vec<(&'a Table, &'a Schema)> {
        let database = SqlName::new(&SqlName::of(stored).database, "", "").stored();
        let kept = self.contents(&database).into_iter();
        let kept = kept.filter(|it| !self.plan.dropped.contains_key(&it.name));
        kept.filter_map(|table| Some((table, table.schema.as_deref()?))).collect()
    }

    /// Keeps the types and the sequences that a new definition uses from changing.
    pub(super) fn use_types(&mut self, owner: &str, schema: &Schema) -> Result<()> {
        let database = SqlName::of(owner).database;
        let mut used = Vec::new();
        for column in &schema.columns {
            used.extend(column.domain.as_ref().map(|domain| domain.name.clone()));
            let definition = column.ty.enumeration();
            used.extend(
                definition.map(|it| SqlName::new(&database, &it.schema, &it.name).stored()),
            );
        }
        if texts(schema).any(|sql| sql.contains("::regclass")) {
            for (table, _) in self.neighbors(owner) {
                if matches!(table.object(), Some(Object::Sequence(_)))
                    && mentions(schema, &Mention::of(&table.name)?)
                {
                    used.push(table.name.clone());
                }
            }
        }
        used.iter().try_for_each(|name| self.use_object(owner, name))
    }

    /// Makes `owner` depend on an object, if the catalog has one with that stored name.
    pub(super) fn use_object(&mut self, owner: &str, stored: &str) -> Result<()> {
        let Some(table) = self.scope.catalog.complete().table(stored) else { return Ok(()) };
        if table.sql_name().temporary_owner().is_some()
            && SqlName::of(owner).temporary_owner().is_none()
        {
            let what =
                format!("a permanent object that depends on the temporary {}", describe(table));
            return Err(Error::unsupported(what));
        }
        self.plan.depend_on(table);
        Ok(())
    }

    /// Updates all references to a relation or a type that gets another stored name.
    pub(super) fn retarget(&mut self, from: &str, to: &str) -> Result<()> {
        let (old, new) = (Mention::of(from)?, Mention::of(to)?);
        for (table, before) in self.neighbors(from) {
            if !names_object(before, from) && !mentions(before, &old) {
                continue;
            }
            for (old, new) in old.iter().zip(&new) {
                let changes = reworded(&self.plan.schema(table)?, old, new);
                self.plan.entail(table, changes);
            }
            let Schema { mut object, columns, .. } = self.plan.schema(table)?;
            let is_old = |name: &&mut String| *name == from;
            if let Some(Object::Sequence(Some(owner))) = &mut object {
                Some(&mut owner.table).filter(is_old).into_iter().for_each(|it| to.clone_into(it));
            }
            let references = object.iter_mut().filter_map(Object::view_mut);
            let targets = references.flat_map(|view| &mut view.references).map(|it| &mut it.target);
            targets.filter(is_old).for_each(|target| to.clone_into(target));
            self.plan.entail(table, object.map(Alteration::SetObject));
            for Column { name, domain, .. } in columns {
                if let Some(mut domain) = domain.filter(|domain| domain.name == from) {
                    to.clone_into(&mut domain.name);
                    self.plan.entail(table, [Alteration::SetDomain { name, domain: Some(domain) }]);
                }
            }
        }
        Ok(())
    }

    /// Gives the columns of an enum a new definition of it, which has all the old labels.
    pub(super) fn redefine_enum(&mut self, object: &Table, new: Type) {
        self.plan.alter(object, Alteration::SetObject(Object::Enum(new)));
        for (table, column) in self.columns_of(object) {
            let ty = Type { scalar: new.scalar, ..column.ty };
            let retyping =
                Alteration::Retype { name: column.name.clone(), ty, modifier: column.modifier };
            self.plan.entail(table, [retyping]);
        }
    }

    /// Returns the columns whose type is an enum or a domain, or an array of the enum.
    pub(super) fn columns_of(&self, ty: &UserTable) -> Vec<(&'a Table, &'a Column)> {
        let oid = if let Some(Object::Enum(own)) = ty.object() { Some(own.oid()) } else { None };
        let has_type = |column: &&Column| {
            column.domain.as_ref().is_some_and(|domain| domain.name == ty.name)
                || column.ty.enumeration().is_some_and(|it| Some(it.oid) == oid)
        };
        let all = self.neighbors(&ty.name).into_iter();
        all.flat_map(|(table, it)| it.columns.iter().filter(has_type).map(move |it| (table, it)))
            .collect()
    }

    /// Allows a statement to drop `dependent` along with `needed`, if it has `cascade`.
    pub(super) fn cascade(&mut self, needed: &str, dependent: &str, cascades: bool) -> Result<()> {
        if cascades {
            self.notice(format!("drop cascades to {dependent}"));
            return Ok(());
        }
        let message = format!("cannot drop {needed} because other objects depend on it");
        Err(Error::new(SqlState::DEPENDENT_OBJECTS_STILL_EXIST, message)
            .with_detail(format!("{dependent} depends on {needed}"))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."))
    }

    /// Returns the standalone sequences that belong to a table, with the ids of their columns.
    pub(super) fn owned_sequences(&self, table: &str) -> Vec<(Table, breccia_schema::ColumnId)> {
        let all = self.neighbors(table).into_iter();
        all.filter_map(|(sequence, schema)| match &schema.object {
            Some(Object::Sequence(Some(owner))) if owner.table == table => {
                Some((Arc::clone(sequence), owner.column))
            }
            _ => None,
        })
        .collect()
    }
}

/// Returns the stored names of the sequences of a table's identity columns.
pub(super) fn own_sequences(table: &UserTable) -> Vec<(&Column, String)> {
    let name = table.sql_name();
    let columns = table.typed_columns().iter().filter(|_| table.object().is_none());
    let identities = columns.filter(|column| column.identity.is_some());
    identities.map(|column| (column, name.sibling(&sequence_of(&name.name, column)))).collect()
}

pub(super) fn reads(schema: &Schema, stored: &str) -> bool {
    let view = schema.object.as_ref().and_then(Object::view);
    view.is_some_and(|view| view.references.iter().any(|it| it.target == stored))
}

fn names_object(schema: &Schema, stored: &str) -> bool {
    reads(schema, stored)
        || matches!(&schema.object, Some(Object::Sequence(Some(owner))) if owner.table == stored)
        || schema.columns.iter().flat_map(|it| &it.domain).any(|domain| domain.name == stored)
}

/// Returns the definitions of the indexes that have one, by their names.
pub(super) fn forms(schema: &Schema) -> impl Iterator<Item = (&String, &IndexForm)> {
    let uniques = schema.uniques.iter().filter_map(|it| Some((&it.name, it.form.as_deref()?)));
    uniques.chain(schema.indexes.iter().map(|index| (&index.name, &index.form)))
}

fn texts(schema: &Schema) -> impl Iterator<Item = &String> {
    let columns = schema.columns.iter().flat_map(|column| {
        let inherited = column.domain.iter().flat_map(|domain| &domain.default);
        let defaults = column.default.iter().chain(inherited).map(|default| &default.sql);
        defaults.chain(column.generation.iter().map(|it| &it.formula.sql))
    });
    let indexes = forms(schema).flat_map(|(_, form)| form.formulas()).map(|it| &it.sql);
    columns.chain(schema.checks.iter().map(|check| &check.sql)).chain(indexes)
}

pub(super) fn mentions(schema: &Schema, any: &[Mention]) -> bool {
    texts(schema).any(|sql| any.iter().any(|mention| mention.is_in(sql)))
}

/// Returns the alterations that replace a mention in all texts, which must keep their meaning.
fn reworded(schema: &Schema, old: &Mention, new: &Mention) -> Vec<Alteration> {
    let update = |sql: &mut String| old.replaced(sql, new).map(|text| *sql = text).is_some();
    let updated = |it: &Option<ColumnDefault>| {
        it.clone().and_then(|mut default| update(&mut default.sql).then_some(default))
    };
    let mut changes = Vec::new();
    for column in &schema.columns {
        let name = || column.name.clone();
        if let default @ Some(_) = updated(&column.default) {
            changes.push(Alteration::SetDefault { name: name(), default });
        }
        if let Some(mut domain) = column.domain.clone()
            && let default @ Some(_) = updated(&domain.default)
        {
            domain.default = default;
            changes.push(Alteration::SetDomain { name: name(), domain: Some(domain) });
        }
        if let Some(mut generation) = column.generation.clone()
            && update(&mut generation.formula.sql)
        {
            changes
                .push(Alteration::RewordGeneration { name: name(), generation: Some(generation) });
        }
    }
    for check in &schema.checks {
        let text = old.replaced(&check.sql, new);
        changes.extend(text.map(|sql| Alteration::RewordCheck { name: check.name.clone(), sql }));
    }
    for (name, form) in forms(schema) {
        let mut form = form.clone();
        if form.formulas_mut().fold(false, |any, formula| update(&mut formula.sql) | any) {
            changes.push(Alteration::RewordIndex { name: name.clone(), form });
        }
    }
    changes
}
