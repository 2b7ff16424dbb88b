//! Keeps the two halves of each foreign key in line, and has the rows of a new one checked.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type, quote_identifier};
use breccia_schema::{Alteration, Column, ColumnId, ForeignKey, Schema};

use super::names::{describe, qualified, quote_literal};
use super::{Action, Planner, Table, Verification};
use crate::QuerySyntax;

/// The table and the columns on one side of a foreign key.
pub(super) struct Side<'s> {
    pub table: &'s Table,
    /// Each column as it will be, with an expression for its values now.
    pub columns: Vec<(&'s Column, String)>,
}

impl Planner<'_> {
    /// Drops the other halves of the foreign keys that a table loses. Without `after`, it loses all.
    /// Returns the alterations of the table itself.
    pub(super) fn unlink(
        &mut self,
        table: &Table,
        before: &Schema,
        after: Option<&Schema>,
        (needed, cascades): (&str, bool),
    ) -> Result<Vec<Alteration>> {
        let catalog = self.scope.catalog;
        let is_kept = |id| after.is_some_and(|it| it.foreign_keys.iter().any(|key| key.id == id));
        let mut own = Vec::new();
        for key in before.foreign_keys.iter().filter(|key| !is_kept(key.id)) {
            match catalog.referenced_by(key.id) {
                Some(parent) if parent.id == table.id => own.push(Alteration::DropReferrer(key.id)),
                Some(parent) => self.plan.entail(parent, [Alteration::DropReferrer(key.id)]),
                None => {}
            }
        }
        for referrer in &before.referrers {
            if after.is_some_and(|after| is_unique(after, &referrer.columns)) {
                continue;
            }
            let Some(child) = catalog.referrers_of(referrer.id) else {
                own.push(Alteration::DropReferrer(referrer.id));
                continue;
            };
            let is_own = child.id == table.id;
            if self.plan.dropped.contains_key(&child.name) || (is_own && !is_kept(referrer.id)) {
                continue;
            }
            let keys = child.schema.iter().flat_map(|schema| &schema.foreign_keys);
            for name in keys.filter(|key| key.id == referrer.id).map(|key| key.name.clone()) {
                self.cascade(
                    needed,
                    &format!("constraint {name} on {}", describe(child)),
                    cascades,
                )?;
                let removal = Alteration::DropConstraint { name };
                if is_own { own.push(removal) } else { self.plan.entail(child, [removal]) }
            }
            own.push(Alteration::DropReferrer(referrer.id));
        }
        Ok(own)
    }

    /// Has every row of the child checked for a parent.
    pub(super) fn verify_children(
        &mut self,
        key: &ForeignKey,
        child: &Side<'_>,
        parent: &Side<'_>,
    ) -> Result<()> {
        let values = || child.columns.iter().map(|(_, value)| value);
        let join = |parts: &mut dyn Iterator<Item = String>, by| Vec::from_iter(parts).join(by);
        let pairs =
            values().zip(&parent.columns).map(|(own, (_, other))| format!("{other} = {own}"));
        let matching = join(&mut pairs.into_iter(), " and ");
        let by = if key.matches_fully { " or " } else { " and " };
        let given = join(&mut values().map(|value| format!("{value} is not null")), by);
        let names = join(&mut child.columns.iter().map(|(column, _)| column.name.clone()), ", ");
        let shown =
            join(&mut values().map(|it| format!("coalesce({it}::text, 'null')")), " || ', ' || ");
        let [start, end] = [
            format!("Key ({names})=("),
            format!(") is not present in table \"{}\".", parent.table.bare_name()),
        ]
        .map(|text| quote_literal(&text));
        let sql = format!(
            "select {start} || {shown} || {end} from {} c where ({given}) \
             and not exists (select from {} p where {matching}) limit 1",
            qualified(&child.table.name),
            qualified(&parent.table.name),
        );
        let table = child.table.bare_name();
        let message = format!(
            "insert or update on table \"{table}\" violates foreign key constraint \"{}\"",
            key.name
        );
        let error = Error::new(SqlState::FOREIGN_KEY_VIOLATION, message);
        self.plan.freeze(parent.table);
        self.plan.freeze(child.table);
        let error = error.with_constraint(&key.name).with_table(table);
        let query = Arc::new(crate::analyze(&QuerySyntax::parse(&sql)?, &[], &self.scope)?);
        self.plan.check(Action::Verify(Box::new(Verification { query, error })));
        Ok(())
    }

    /// A row that expires would leave its children without a parent.
    pub(super) fn verify_lasting(&mut self, parent: &Table) {
        if parent.schema.as_ref().is_some_and(|schema| schema.referrers.is_empty()) {
            self.plan.freeze(parent);
            self.plan.check(Action::VerifyLasting(Arc::clone(parent)));
        }
    }
}

/// Returns the error for a parent whose rows can expire.
pub fn expiring_parent(table: &str) -> Error {
    let table = quote_identifier(table);
    Error::unsupported(format_args!("a foreign key to the expiring rows of table {table}"))
        .with_hint("Copy the rows to a table without ttl or keep_for.")
}

/// Whether the primary key or a unique constraint has exactly these columns.
pub(super) fn is_unique(schema: &Schema, columns: &[ColumnId]) -> bool {
    let is_same =
        |own: &[ColumnId]| own.len() == columns.len() && own.iter().all(|id| columns.contains(id));
    is_same(&schema.key.columns())
        || schema.uniques.iter().any(|it| it.is_on_columns() && is_same(&it.columns))
}

/// Whether equal values of two types are spelled alike in keys and indexes.
pub(super) fn are_comparable(one: Type, other: Type) -> bool {
    let is_text = |ty| matches!(ty, Type::TEXT | Type::VARCHAR);
    one.oid() == other.oid()
        || (one.is_integer() && other.is_integer())
        || (is_text(one) && is_text(other))
}
