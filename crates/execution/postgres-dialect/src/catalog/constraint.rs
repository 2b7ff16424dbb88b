//! The constraints of user tables and of domains.

use std::sync::Arc;

use breccia_schema::{Check, ForeignKey, Reaction, Timing, Unique};

use super::index::include_clause;
use super::{Catalog, Entry, Relation, Scope, UserTable, names, oids, shown};
use crate::ddl;

pub(super) struct Constraint<'a> {
    pub oid: u32,
    pub name: String,
    pub kind: ConstraintKind<'a>,
    pub table: &'a UserTable,
    /// The positions of the constrained columns.
    pub positions: Vec<usize>,
}

#[derive(Clone, Copy)]
pub(super) enum ConstraintKind<'a> {
    PrimaryKey { index_oid: u32 },
    Unique { index_oid: u32, unique: &'a Unique },
    NotNull,
    Check(&'a Check),
    ForeignKey(Link<'a>),
}

/// A foreign key and its parent.
#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    pub key: &'a ForeignKey,
    pub parent: &'a Arc<UserTable>,
}

impl<'a> Constraint<'a> {
    /// Returns the constraints of a table or a domain.
    pub(super) fn all_of(table: &'a UserTable, catalog: &'a Catalog) -> Vec<Self> {
        let mut all = Vec::new();
        let first = table.constraint_ordinal();
        let mut add = |name, kind, positions| {
            let oid = oids::part(table.id, first + all.len());
            all.push(Self { oid, name, kind, table, positions });
        };
        for (at, unique) in table.uniques().iter().enumerate().filter(|(_, it)| it.is_constraint) {
            let kind = ConstraintKind::Unique { index_oid: table.unique_oid(at), unique };
            add(unique.name.clone(), kind, table.unique_positions(unique));
        }
        for check in table.checks() {
            add(check.name.clone(), ConstraintKind::Check(check), check.program.columns());
        }
        for key in table.schema.iter().flat_map(|schema| &schema.foreign_keys) {
            let Some(parent) = catalog.referenced_by(key.id) else { continue };
            let kind = ConstraintKind::ForeignKey(Link { key, parent });
            add(key.name.clone(), kind, table.positions(&key.columns));
        }
        for (position, column) in table.columns.iter().enumerate() {
            if !column.is_nullable && !column.is_hidden {
                let column = if table.type_oid().is_some() { "" } else { &column.name };
                let name = ddl::not_null_name(&table.bare_name(), column);
                add(name, ConstraintKind::NotNull, vec![position]);
            }
        }
        let index = catalog.by_oid.get(&oids::primary_index(table.id)).and_then(Entry::relation);
        all.extend(index.map(|index| Self {
            oid: oids::primary_key(table.id),
            name: index.name().into_owned(),
            kind: ConstraintKind::PrimaryKey { index_oid: index.oid() },
            table,
            positions: table.primary_key(),
        }));
        all.retain(|constraint| constraint.oid != oids::INVALID);
        all
    }

    pub(super) fn with_oid(scope: &Scope<'a>, oid: u32) -> Option<Self> {
        let table = match oids::table_of_part(oid) {
            Some(table) => scope
                .relation_with_oid(table)
                .and_then(Relation::stored_table)
                .or_else(|| scope.type_with_oid(table)),
            None => scope.objects().find(|table| oids::is_in_long_block(oid, table.id)),
        };
        Self::all_of(table?, scope.catalog).into_iter().find(|it| it.oid == oid)
    }

    pub(super) fn column_names(&self) -> Vec<&'a str> {
        self.table.names_at(&self.positions)
    }

    pub(super) fn definition(&self, scope: &Scope<'_>, is_pretty: bool) -> String {
        let columns = names::list(&self.column_names());
        let validity = |is_not_valid| if is_not_valid { " NOT VALID" } else { "" };
        match self.kind {
            ConstraintKind::PrimaryKey { .. } => format!("PRIMARY KEY ({columns})"),
            ConstraintKind::Unique { unique, .. } => {
                let form = unique.to_form();
                let nulls = if form.nulls_not_distinct { "NULLS NOT DISTINCT " } else { "" };
                format!("UNIQUE {nulls}({columns}){}", include_clause(self.table, &form))
            }
            ConstraintKind::NotNull if self.table.type_oid().is_some() => "NOT NULL".to_owned(),
            ConstraintKind::NotNull => format!("NOT NULL {columns}"),
            ConstraintKind::Check(check) => {
                let condition = shown::over(scope, self.table, &check.sql, is_pretty);
                format!("CHECK ({condition}){}", validity(check.is_not_valid))
            }
            ConstraintKind::ForeignKey(link) => {
                let reference = link.reference(scope, self.table);
                format!("FOREIGN KEY ({columns}) {reference}{}", validity(link.key.is_not_valid))
            }
        }
    }
}

impl Link<'_> {
    /// Returns the positions of the referenced columns.
    pub(super) fn positions(self) -> Vec<usize> {
        let mut referrers = self.parent.schema.iter().flat_map(|schema| &schema.referrers);
        let own = referrers.find(|referrer| referrer.id == self.key.id);
        own.map(|own| self.parent.positions(&own.columns)).unwrap_or_default()
    }

    /// Returns the OID, the name and the columns of the parent's index on the referenced columns.
    pub(super) fn index(self) -> Option<(u32, String, Vec<usize>)> {
        let (parent, wanted) = (self.parent, self.positions());
        let key = (oids::primary_index(parent.id), parent.primary_key_name(), parent.primary_key());
        let uniques = parent.uniques().iter().enumerate().filter(|(_, it)| it.is_on_columns());
        let uniques = uniques.map(|(at, unique)| {
            (parent.unique_oid(at), unique.name.clone(), parent.unique_positions(unique))
        });
        [key].into_iter().chain(uniques).find(|(_, _, own)| {
            own.len() == wanted.len() && own.iter().all(|position| wanted.contains(position))
        })
    }

    fn reference(self, scope: &Scope<'_>, child: &UserTable) -> String {
        let key = self.key;
        let parent = names::relation_name(scope, Relation::Table(self.parent));
        let columns = names::list(&self.parent.names_at(&self.positions()));
        let mut text = format!("REFERENCES {parent}({columns})");
        if key.matches_fully {
            text.push_str(" MATCH FULL");
        }
        for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
            if action != Reaction::NoAction {
                text += &format!(" ON {event} {}", reaction(action).1);
            }
        }
        if !key.cleared.is_empty() {
            text += &format!(" ({})", names::list(&child.names_at(&child.positions(&key.cleared))));
        }
        text + match key.timing {
            Timing::NotDeferrable => "",
            Timing::Immediate => " DEFERRABLE",
            Timing::Deferred => " DEFERRABLE INITIALLY DEFERRED",
        }
    }
}

/// Returns the letter in `pg_constraint` and the keywords of a referential action.
pub(super) const fn reaction(reaction: Reaction) -> (&'static str, &'static str) {
    match reaction {
        Reaction::NoAction => ("a", "NO ACTION"),
        Reaction::Restrict => ("r", "RESTRICT"),
        Reaction::Cascade => ("c", "CASCADE"),
        Reaction::SetNull => ("n", "SET NULL"),
        Reaction::SetDefault => ("d", "SET DEFAULT"),
    }
}
