//! PostgreSQL's own schemas, and the relations in all schemas.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_postgres_values::{Result, SqlState, quote_identifier};
use breccia_schema::{Column, Object};
use breccia_types::sql_name::TEMPORARY_PREFIX;

use super::constraint::Constraint;
use super::{
    Catalog, IndexRelation, Sequence, SystemTable, TableColumn, UserTable, names, oids, role, types,
};

/// A schema with system tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// `pg_catalog`.
    Catalog,
    /// `information_schema`.
    Information,
}

impl Schema {
    pub(super) const ALL: [Self; 2] = [Self::Catalog, Self::Information];

    /// Returns the schema with exactly this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|schema| schema.name() == name)
    }

    /// Returns the schema's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Catalog => "pg_catalog",
            Self::Information => "information_schema",
        }
    }

    pub(super) const fn oid(self) -> u32 {
        match self {
            Self::Catalog => 11,
            Self::Information => 13_000,
        }
    }
}

/// An object that `pg_class` lists.
#[derive(Debug, Clone, Copy)]
pub enum Relation<'a> {
    /// A user's table, view or materialized view.
    Table(&'a Arc<UserTable>),
    /// A table or view of `pg_catalog` or `information_schema`.
    System(&'static SystemTable),
    /// An index, which a query cannot read.
    Index(&'a IndexRelation),
    /// A sequence, whether it stands alone or is the counter of a column.
    Sequence(&'a Sequence),
}

impl<'a> Relation<'a> {
    /// Returns the relation's OID.
    #[must_use]
    pub fn oid(self) -> u32 {
        match self {
            Self::Table(table) => table.oid(),
            Self::System(table) => table.oid,
            Self::Index(index) => index.oid,
            Self::Sequence(sequence) => sequence.oid,
        }
    }

    /// Returns the relation's name, without its schema or quotes.
    #[must_use]
    pub fn name(self) -> Cow<'a, str> {
        match self {
            Self::Table(table) => table.bare_name(),
            Self::System(table) => table.name.into(),
            Self::Index(index) => index.name.as_str().into(),
            Self::Sequence(sequence) => sequence.name.as_str().into(),
        }
    }

    /// Returns the name of the schema in which the catalog shows the relation.
    #[must_use]
    pub fn schema(self) -> Cow<'a, str> {
        match self {
            Self::System(table) => table.schema.name().into(),
            _ => self.stored_table().map(|table| table.shown_schema()).unwrap_or_default(),
        }
    }

    /// Returns the name under which [`Catalog::stored_relation`]
    /// finds the relation, unless it is a system table.
    #[must_use]
    pub fn stored_name(self) -> Option<String> {
        match self {
            Self::Table(table) => Some(table.name.clone()),
            _ => Some(self.stored_table()?.sql_name().sibling(&self.name())),
        }
    }

    /// Returns the table that stores the relation's definition.
    #[must_use]
    pub fn stored_table(self) -> Option<&'a Arc<UserTable>> {
        match self {
            Self::Table(table) => Some(table),
            Self::System(_) => None,
            Self::Index(index) => Some(&index.table),
            Self::Sequence(sequence) => Some(&sequence.table),
        }
    }

    /// Returns the relation's columns, including hidden ones.
    #[must_use]
    pub fn columns(self) -> &'a [TableColumn] {
        match self {
            Self::Table(table) => &table.columns,
            Self::System(table) => &table.columns,
            Self::Index(index) => &index.columns,
            Self::Sequence(_) => &[],
        }
    }

    /// Returns the visible columns with their attribute numbers.
    pub(super) fn attributes(self) -> impl Iterator<Item = (i32, &'a TableColumn)> {
        (1..).zip(self.columns()).filter(|(_, column)| !column.is_hidden)
    }

    /// Returns the column of a typed table's schema that has this attribute number.
    pub(super) fn typed_column(self, number: i32) -> Option<&'a Column> {
        let Self::Table(table) = self else { return None };
        table.typed_columns().get(usize::try_from(number - 1).ok()?)
    }

    pub(crate) fn qualified_name(self) -> String {
        format!("{}.{}", quote_identifier(&self.schema()), quote_identifier(&self.name()))
    }

    pub(crate) fn require_column(self, name: &str) -> Result<()> {
        if self.columns().iter().any(|column| column.name == name) {
            return Ok(());
        }
        Err(names::missing(SqlState::UNDEFINED_COLUMN, "column", name))
    }

    /// Returns the OID of a column's collation, or zero if its type has none.
    pub(super) fn collation(self, column: &TableColumn) -> u32 {
        let uses_c = matches!(self, Self::System(table)
            if table.schema == Schema::Information || !table.is_view);
        match types::collation(column.ty) {
            oids::DEFAULT_COLLATION if uses_c => oids::C_COLLATION,
            collation => collation,
        }
    }

    /// Returns the letter in `relkind`.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Index(_) => "i",
            Self::Sequence(_) => "S",
            _ if self.is_view() => "v",
            Self::Table(table) if table.object().is_some() => "m",
            _ => "r",
        }
    }

    pub(super) fn owner(self) -> &'a str {
        role::owner_of(self.stored_table().map(|table| &**table))
    }

    pub(super) fn is_temporary(self) -> bool {
        self.schema().starts_with(TEMPORARY_PREFIX)
    }

    /// Whether the standard knows the relation as a table, which a materialized view is not.
    pub(super) fn is_table_or_view(self) -> bool {
        matches!(self.kind(), "r" | "v")
    }

    pub(super) fn constraints(self, catalog: &'a Catalog) -> Vec<Constraint<'a>> {
        let Self::Table(table) = self else { return Vec::new() };
        Constraint::all_of(table, catalog)
    }

    pub(super) fn has_indexes(self) -> bool {
        let Self::Table(table) = self else { return false };
        !(table.declared_indexes().next().is_none()
            && table.uniques().is_empty()
            && table.sql_indexes().is_empty()
            && table.primary_key().is_empty())
    }

    pub(super) fn is_view(self) -> bool {
        match self {
            Self::System(table) => table.is_view,
            Self::Table(table) => matches!(table.object(), Some(Object::View(_))),
            Self::Index(_) | Self::Sequence(_) => false,
        }
    }
}
