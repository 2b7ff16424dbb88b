//! Schemas, the relations in them, and the indexes of user tables.

use std::sync::Arc;

use breccia_postgres_values::{Result, SqlState, quote_identifier};
use breccia_schema::{Column, Unique};

use super::{Sequence, SystemTable, TableColumn, UserTable, names, oids, types};

/// One of the three schemas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// `pg_catalog`.
    Catalog,
    /// `public`, which holds the user tables.
    Public,
    /// `information_schema`.
    Information,
}

impl Schema {
    pub(super) const ALL: [Self; 3] = [Self::Catalog, Self::Public, Self::Information];

    /// Returns the schema with exactly this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|schema| schema.name() == name)
    }

    pub(super) fn with_oid(oid: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|schema| schema.oid() == oid)
    }

    /// Returns the schema's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Catalog => "pg_catalog",
            Self::Public => "public",
            Self::Information => "information_schema",
        }
    }

    pub(super) const fn oid(self) -> u32 {
        match self {
            Self::Catalog => 11,
            Self::Public => 2_200,
            Self::Information => 13_000,
        }
    }
}

/// An object that `pg_class` lists.
#[derive(Debug, Clone, Copy)]
pub enum Relation<'a> {
    /// A user table.
    Table(&'a Arc<UserTable>),
    /// A table or view of `pg_catalog` or `information_schema`.
    System(&'static SystemTable),
    /// An index, which a query cannot read.
    Index(&'a IndexRelation),
    /// A sequence, which a query cannot read.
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
    pub fn name(self) -> &'a str {
        match self {
            Self::Table(table) => &table.name,
            Self::System(table) => table.name,
            Self::Index(index) => &index.name,
            Self::Sequence(sequence) => &sequence.name,
        }
    }

    /// Returns the relation's schema.
    #[must_use]
    pub fn schema(self) -> Schema {
        match self {
            Self::Table(_) | Self::Index(_) | Self::Sequence(_) => Schema::Public,
            Self::System(table) => table.schema,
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

    pub(super) fn qualified_name(self) -> String {
        format!("{}.{}", self.schema().name(), quote_identifier(self.name()))
    }

    pub(crate) fn require_column(self, name: &str) -> Result<()> {
        if self.columns().iter().any(|column| column.name == name) {
            return Ok(());
        }
        Err(names::missing(SqlState::UNDEFINED_COLUMN, "column", name))
    }

    /// Returns the OID of a column's collation, or zero if its type has none.
    pub(super) fn collation(self, column: &TableColumn) -> u32 {
        let uses_c = match self.schema() {
            Schema::Catalog => !self.is_view(),
            Schema::Public => false,
            Schema::Information => true,
        };
        match types::collation(column.ty) {
            oids::DEFAULT_COLLATION if uses_c => oids::C_COLLATION,
            collation => collation,
        }
    }

    pub(super) fn is_table_or_view(self) -> bool {
        matches!(self, Self::Table(_) | Self::System(_))
    }

    pub(super) fn has_indexes(self) -> bool {
        let Self::Table(table) = self else { return false };
        !table.indexes.is_empty() || !table.uniques().is_empty() || !table.primary_key().is_empty()
    }

    pub(super) fn is_view(self) -> bool {
        matches!(self, Self::System(table) if table.is_view)
    }
}

/// The primary key or a secondary index of a user table, with a name that is unique in `public`.
#[derive(Debug)]
pub struct IndexRelation {
    pub(super) oid: u32,
    pub(super) name: String,
    pub(crate) table: Arc<UserTable>,
    pub(crate) kind: IndexKind,
    pub(super) columns: Vec<TableColumn>,
    /// The attribute numbers that `columns` have in the table.
    pub(super) numbers: Vec<i32>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IndexKind {
    Primary,
    Unique(Unique),
    Plain,
}

impl IndexRelation {
    /// Returns a table's indexes with their preferred names, which may be taken.
    pub(super) fn all_of(table: &Arc<UserTable>) -> Vec<Self> {
        let key = table.primary_key().into_iter().filter_map(|at| table.columns.get(at));
        let key: Vec<_> = key.map(|column| column.name.clone()).collect();
        let mut all = Vec::new();
        if !key.is_empty() {
            let oid = oids::primary_index(table.id);
            let primary = Self::new(table, oid, table.primary_key_name(), &key);
            all.extend(primary.map(|index| Self { kind: IndexKind::Primary, ..index }));
        }
        for (ordinal, unique) in table.uniques().iter().enumerate() {
            let columns =
                table.unique_positions(unique).into_iter().filter_map(|at| table.columns.get(at));
            let names: Vec<_> = columns.map(|column| column.name.clone()).collect();
            let index = Self::new(table, table.unique_oid(ordinal), unique.name.clone(), &names);
            all.extend(index.map(|it| Self { kind: IndexKind::Unique(unique.clone()), ..it }));
        }
        for index in table.declared_indexes() {
            let name = if index.name == index.columns.join(",") {
                format!("{}_{}_idx", table.name, index.columns.join("_"))
            } else {
                index.name.clone()
            };
            all.extend(Self::new(table, oids::index(index.id), name, &index.columns));
        }
        all
    }

    /// Returns the name under which the table's schema has this index, if it does.
    pub(crate) fn name_in_schema(&self) -> Option<&str> {
        match &self.kind {
            IndexKind::Primary => self.table.schema.as_ref()?.key.name(),
            IndexKind::Unique(unique) => Some(&unique.name),
            IndexKind::Plain => None,
        }
    }

    /// Returns Breccia's name of a secondary index, or `None` if the index is unique.
    pub(crate) fn stored_name(&self) -> Option<&str> {
        let names = || self.columns.iter().map(|column| &column.name);
        let index = self.table.declared_indexes().find(|index| names().eq(&index.columns))?;
        (self.kind == IndexKind::Plain).then_some(index.name.as_str())
    }

    fn new(table: &Arc<UserTable>, oid: u32, name: String, names: &[String]) -> Option<Self> {
        let mut columns = Vec::new();
        let mut numbers = Vec::new();
        for name in names {
            let mut attributes = Relation::Table(table).attributes();
            let (number, column) = attributes.find(|(_, column)| column.name == *name)?;
            columns.push(TableColumn { is_nullable: true, ..column.clone() });
            numbers.push(number);
        }
        Some(Self { oid, name, table: Arc::clone(table), kind: IndexKind::Plain, columns, numbers })
    }

    /// Returns the statement that would create the index; `table` is the table's quoted name.
    pub(super) fn definition(&self, table: &str) -> String {
        let unique = if self.kind == IndexKind::Plain { "" } else { "UNIQUE " };
        let name = quote_identifier(&self.name);
        let columns: Vec<_> = self.columns.iter().map(|key| quote_identifier(&key.name)).collect();
        format!("CREATE {unique}INDEX {name} ON {table} USING btree ({})", columns.join(", "))
    }
}
