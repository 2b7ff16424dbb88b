//! `drop` and `truncate`, with everything that they cascade to.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, Object, Schema};
use breccia_types::sql_name::SqlName;

use super::dependents::{Mention, forms, mentions, own_sequences, reads};
use super::names::{Found, describe};
use super::{Action, Planner, Table};
use crate::catalog::Relation;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Clause, Kind, Removal};

impl<'a> Planner<'a> {
    pub(super) fn drop_objects(&mut self, removal: &Removal) -> Result<()> {
        let Removal { kind, cascades, .. } = *removal;
        let mut tables = Vec::new();
        let mut indexes = Vec::new();
        for name in &removal.names {
            match self.find(kind, name) {
                Ok(Found::Table(table)) => tables.push(Arc::clone(table)),
                Ok(Found::Index(index)) => indexes.push(index),
                Ok(Found::Sequence(it)) if it.is_standalone() => tables.push(Arc::clone(&it.table)),
                Ok(Found::Sequence(sequence)) => self.drop_counter(sequence, cascades)?,
                Ok(Found::Namespace(stored)) => tables.extend(self.vacate(&stored, cascades)?),
                Err(error) => self.skip(error, removal.if_exists)?,
            }
        }
        self.drop_indexes(&indexes, cascades)?;
        self.drop_all(tables, cascades || kind == Kind::Database)
    }

    /// Drops objects, and what belongs to them or depends on them.
    pub(super) fn drop_all(&mut self, mut pending: Vec<Table>, cascades: bool) -> Result<()> {
        self.plan.dropped.extend(pending.iter().map(|it| (it.name.clone(), Arc::clone(it))));
        let mut dropped = Vec::new();
        while let Some(table) = pending.pop() {
            let owned = self.owned_sequences(&table.name).into_iter().map(|(it, _)| it);
            let mut found = Vec::from_iter(owned);
            for dependent in self.whole_dependents(&table) {
                self.cascade(&describe(&table), &describe(dependent), cascades)?;
                found.push(Arc::clone(dependent));
            }
            self.plan.dropped.extend(found.iter().map(|it| (it.name.clone(), Arc::clone(it))));
            pending.extend(found);
            dropped.push(table);
        }
        for table in &dropped {
            let Some(schema) = &table.schema else { continue };
            self.unlink(table, schema, None, (&describe(table), cascades))?;
            for (user, column) in self.columns_of(table) {
                let dependent = format!("column {} of {}", column.name, describe(user));
                self.cascade(&describe(table), &dependent, cascades)?;
                let name = column.name.clone();
                self.redraft(
                    user,
                    &[Clause::DropColumn { name, if_exists: true, cascades }],
                    true,
                )?;
            }
            let sequences = own_sequences(table).into_iter().map(|(_, name)| name);
            let is_mentioned = table.object().is_some_and(|it| *it != Object::Namespace);
            for name in sequences.chain(is_mentioned.then(|| table.name.clone())) {
                self.drop_mentions(&name, (&describe(table), cascades))?;
            }
        }
        Ok(())
    }

    /// Returns the views and the domains that cannot exist without an object.
    fn whole_dependents(&self, table: &Table) -> Vec<&'a Table> {
        let sequences = own_sequences(table);
        let names = || sequences.iter().map(|(_, name)| name).chain([&table.name]);
        let neighbors = self.neighbors(&table.name).into_iter();
        let views = neighbors.filter(|(_, it)| names().any(|name| reads(it, name))).map(|it| it.0);
        let typed = table.object().map(|_| self.columns_of(table)).unwrap_or_default();
        let typed = typed.into_iter().map(|(user, _)| user).filter(|it| it.object().is_some());
        let mut all = Vec::from_iter(views.chain(typed));
        all.sort_by_key(|it| it.id);
        all.dedup_by_key(|it| it.id);
        all
    }

    /// Drops the defaults, checks and indexes whose expressions name a sequence or a type.
    pub(super) fn drop_mentions(
        &mut self,
        stored: &str,
        (needed, cascades): (&str, bool),
    ) -> Result<()> {
        let any = Mention::of(stored)?;
        let has = |sql: &str| any.iter().any(|mention| mention.is_in(sql));
        for (table, _) in self.neighbors(stored).into_iter().filter(|(_, it)| mentions(it, &any)) {
            let schema = self.plan.schema(table)?;
            let mut parts = Vec::new();
            for column in &schema.columns {
                let name = column.name.clone();
                if column.generation.as_ref().is_some_and(|it| has(&it.formula.sql)) {
                    parts.push((format!("column {name}"), Alteration::DropColumn { name }));
                } else if column.default.as_ref().is_some_and(|default| has(&default.sql)) {
                    let part = format!("default value for column {name}");
                    parts.push((part, Alteration::SetDefault { name, default: None }));
                } else if let Some(mut domain) = column.domain.clone()
                    && domain.default.take_if(|default| has(&default.sql)).is_some()
                {
                    self.plan.entail(table, [Alteration::SetDomain { name, domain: Some(domain) }]);
                }
            }
            let checks = schema.checks.iter().filter(|it| has(&it.sql)).map(|it| &it.name);
            let indexes = forms(&schema).filter(|(_, it)| it.formulas().any(|it| has(&it.sql)));
            for name in checks.chain(indexes.map(|(name, _)| name)).cloned() {
                parts.push((format!("constraint {name}"), Alteration::DropConstraint { name }));
            }
            for (part, alteration) in parts {
                self.cascade(needed, &format!("{part} of {}", describe(table)), cascades)?;
                self.plan.entail(table, [alteration]);
            }
        }
        Ok(())
    }

    /// Follows the changes to a table's columns in its views and its sequences.
    pub(super) fn follow_columns(
        &mut self,
        table: &Table,
        [before, after]: [&Schema; 2],
        cascades: bool,
    ) -> Result<()> {
        let is_same = |old: &breccia_schema::Column| {
            let new = after.column_with_id(old.id);
            new.is_some_and(|it| {
                (&it.name, it.ty, it.modifier) == (&old.name, old.ty, old.modifier)
            })
        };
        if before.columns.iter().all(is_same) {
            return Ok(());
        }
        let owned = self.owned_sequences(&table.name).into_iter();
        let orphans = owned.filter(|(_, column)| after.position_of(*column).is_none());
        let mut dropped = Vec::from_iter(orphans.map(|(sequence, _)| sequence));
        let neighbors = self.neighbors(&table.name).into_iter();
        for (view, _) in neighbors.filter(|(_, schema)| reads(schema, &table.name)) {
            let mut object = self.plan.schema(view)?.object;
            let references = object.iter_mut().filter_map(Object::view_mut);
            let own =
                references.flat_map(|it| &mut it.references).filter(|it| it.target == table.name);
            for seen in own.flat_map(|reference| &mut reference.columns) {
                let Some(old) = seen.present.as_deref().and_then(|it| before.column(it)) else {
                    continue;
                };
                let new = after.column_with_id(old.id);
                seen.present = new.map(|new| new.name.clone());
                match new {
                    None if seen.is_read && dropped.iter().all(|it| it.id != view.id) => {
                        let needed = format!("column {} of {}", old.name, describe(table));
                        self.cascade(&needed, &describe(view), cascades)?;
                        dropped.push(Arc::clone(view));
                    }
                    Some(new)
                        if seen.is_read && (new.ty, new.modifier) != (old.ty, old.modifier) =>
                    {
                        let message = "cannot alter type of a column used by a view or rule";
                        let detail =
                            format!("{} depends on column \"{}\"", describe(view), old.name);
                        return Err(Error::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                            .with_detail(detail));
                    }
                    _ => {}
                }
            }
            self.plan.entail(view, object.map(Alteration::SetObject));
        }
        self.drop_all(dropped, cascades)
    }

    pub(super) fn truncate(
        &mut self,
        names: &[Name],
        restarts_identities: bool,
        cascades: bool,
    ) -> Result<()> {
        let mut pending = Vec::new();
        for name in names {
            self.table(name)?;
            pending.push(self.find(Kind::Table, name)?.table()?);
        }
        let mut tables = BTreeSet::from_iter(pending.iter().map(|table| table.name.clone()));
        while let Some(table) = pending.pop() {
            for referrer in table.schema.iter().flat_map(|schema| &schema.referrers) {
                let Some(child) = self.scope.catalog.referrers_of(referrer.id) else { continue };
                if !tables.insert(child.name.clone()) {
                    continue;
                }
                let [name, parent] = [child, table].map(|it| Relation::Table(it).name());
                if !cascades {
                    let message = "cannot truncate a table referenced in a foreign key constraint";
                    return Err(Error::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                        .with_detail(format!("Table \"{name}\" references \"{parent}\"."))
                        .with_hint(format!(
                            "Truncate table \"{name}\" at the same time, or use TRUNCATE ... CASCADE."
                        )));
                }
                self.notice(format!("truncate cascades to table \"{name}\""));
                pending.push(child);
            }
        }
        if restarts_identities {
            let owned = Vec::from_iter(tables.iter().flat_map(|name| self.owned_sequences(name)));
            // An empty copy of a sequence has a new counter.
            tables.extend(owned.into_iter().map(|(sequence, _)| sequence.name.clone()));
        }
        self.plan.then(Action::Truncate { tables: Vec::from_iter(tables), restarts_identities });
        Ok(())
    }

    /// Returns everything in a schema or a database that is being dropped, with its marker.
    fn vacate(&mut self, stored: &str, cascades: bool) -> Result<Vec<Table>> {
        let name = SqlName::of(stored);
        let contents = self.contents(stored);
        if name.schema.is_empty() {
            self.leave_database(stored, cascades)?;
        } else {
            for table in contents.iter().filter(|table| table.name != stored) {
                self.cascade(&format!("schema {}", name.schema), &describe(table), cascades)?;
            }
        }
        Ok(contents.into_iter().cloned().collect())
    }
}
