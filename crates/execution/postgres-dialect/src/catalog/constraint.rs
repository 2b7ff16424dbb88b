//! The constraints of user tables.

use breccia_postgres_values::{Result, quote_identifier};
use breccia_schema::Check;

use super::{Catalog, Relation, Scope, UserTable, oids};
use crate::ddl;

pub(super) struct Constraint<'a> {
    pub oid: u32,
    pub name: String,
    pub kind: ConstraintKind<'a>,
    table: &'a UserTable,
    /// The positions of the constrained columns.
    positions: Vec<usize>,
}

#[derive(Clone, Copy)]
pub(super) enum ConstraintKind<'a> {
    PrimaryKey { index_oid: u32 },
    Unique { index_oid: u32 },
    NotNull,
    Check(&'a Check),
}

impl<'a> Constraint<'a> {
    pub(super) fn all_of(relation: Relation<'a>, catalog: &Catalog) -> Vec<Self> {
        let Relation::Table(table) = relation else { return Vec::new() };
        let mut all = Vec::new();
        let mut ordinal = 0;
        let mut add = |name, kind, positions| {
            all.push(Self { oid: oids::part(table.id, ordinal), name, kind, table, positions });
            ordinal += 1;
        };
        for (at, unique) in table.uniques().iter().enumerate().filter(|(_, it)| it.is_constraint) {
            let kind = ConstraintKind::Unique { index_oid: table.unique_oid(at) };
            add(unique.name.clone(), kind, table.unique_positions(unique));
        }
        // Checks come next, because OIDs can run out, and `attnotnull` also shows the others.
        for check in table.checks() {
            add(check.name.clone(), ConstraintKind::Check(check), check.program.columns());
        }
        for (position, column) in table.columns.iter().enumerate() {
            if !column.is_nullable && !column.is_hidden {
                let name = ddl::not_null_name(&table.bare_name(), &column.name);
                add(name, ConstraintKind::NotNull, vec![position]);
            }
        }
        if let Some(index) =
            catalog.by_oid.get(&oids::primary_index(table.id)).and_then(super::Entry::relation)
        {
            all.push(Self {
                oid: oids::primary_key(table.id),
                name: index.name().into_owned(),
                kind: ConstraintKind::PrimaryKey { index_oid: index.oid() },
                table,
                positions: table.primary_key(),
            });
        }
        all.retain(|constraint| constraint.oid != oids::INVALID);
        all
    }

    /// Returns the attribute numbers of the columns.
    pub(super) fn numbers(&self) -> impl Iterator<Item = usize> {
        self.positions.iter().map(|position| position + 1)
    }

    pub(super) fn column_names(&self) -> Vec<&'a str> {
        let table = self.table;
        let columns = self.positions.iter().filter_map(|&position| table.columns.get(position));
        columns.map(|column| column.name.as_str()).collect()
    }

    pub(super) fn definition(&self, scope: &Scope<'_>, is_pretty: bool) -> Result<String> {
        let columns: Vec<_> = self.column_names().into_iter().map(quote_identifier).collect();
        Ok(match self.kind {
            ConstraintKind::PrimaryKey { .. } => format!("PRIMARY KEY ({})", columns.join(", ")),
            ConstraintKind::Unique { .. } => format!("UNIQUE ({})", columns.join(", ")),
            ConstraintKind::NotNull => format!("NOT NULL {}", columns.join(", ")),
            ConstraintKind::Check(check) => {
                let pretty = is_pretty.then(|| ddl::prettify(&check.sql, self.table, scope));
                let suffix = if check.is_not_valid { " NOT VALID" } else { "" };
                format!("CHECK ({}){suffix}", pretty.transpose()?.as_ref().unwrap_or(&check.sql))
            }
        })
    }
}
