//! Schemas, the relations in them, and the indexes and constraints of user tables.

use std::sync::Arc;

use breccia_postgres_values::{Result, SqlState, quote_identifier};

use super::{Catalog, SystemTable, TableColumn, UserTable, names, oids, types};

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
}

impl<'a> Relation<'a> {
    /// Returns the relation's OID.
    #[must_use]
    pub fn oid(self) -> u32 {
        match self {
            Self::Table(table) => table.oid(),
            Self::System(table) => table.oid,
            Self::Index(index) => index.oid,
        }
    }

    /// Returns the relation's name, without its schema or quotes.
    #[must_use]
    pub fn name(self) -> &'a str {
        match self {
            Self::Table(table) => &table.name,
            Self::System(table) => table.name,
            Self::Index(index) => &index.name,
        }
    }

    /// Returns the relation's schema.
    #[must_use]
    pub fn schema(self) -> Schema {
        match self {
            Self::Table(_) | Self::Index(_) => Schema::Public,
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
        }
    }

    /// Returns the visible columns with their attribute numbers.
    pub(super) fn attributes(self) -> impl Iterator<Item = (i32, &'a TableColumn)> {
        (1..).zip(self.columns()).filter(|(_, column)| !column.is_hidden)
    }

    pub(super) fn qualified_name(self) -> String {
        format!("{}.{}", self.schema().name(), quote_identifier(self.name()))
    }

    pub(super) fn require_column(self, name: &str) -> Result<()> {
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

    pub(super) fn is_index(self) -> bool {
        matches!(self, Self::Index(_))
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
    pub(super) table: Arc<UserTable>,
    pub(super) is_primary: bool,
    pub(super) columns: Vec<TableColumn>,
    /// The attribute numbers that `columns` have in the table.
    pub(super) numbers: Vec<i32>,
}

impl IndexRelation {
    /// Returns a table's indexes with their preferred names, which may be taken.
    pub(super) fn all_of(table: &Arc<UserTable>) -> Vec<Self> {
        let key = [UserTable::KEY.to_owned()];
        let primary = Self::new(table, oids::primary_index(table.id), "pkey", &key);
        let mut all = Vec::from_iter(primary.map(|index| Self { is_primary: true, ..index }));
        for index in &table.indexes {
            let suffix = format!("{}_idx", index.name.replace(',', "_"));
            all.extend(Self::new(table, oids::index(index.id), &suffix, &index.columns));
        }
        all
    }

    fn new(table: &Arc<UserTable>, oid: u32, suffix: &str, names: &[String]) -> Option<Self> {
        let mut columns = Vec::new();
        let mut numbers = Vec::new();
        for name in names {
            let mut attributes = Relation::Table(table).attributes();
            let (number, column) = attributes.find(|(_, column)| column.name == *name)?;
            columns.push(TableColumn { is_nullable: true, ..column.clone() });
            numbers.push(number);
        }
        let name = format!("{}_{suffix}", table.name);
        Some(Self { oid, name, table: Arc::clone(table), is_primary: false, columns, numbers })
    }

    /// Returns the statement that would create the index; `table` is the table's quoted name.
    pub(super) fn definition(&self, table: &str) -> String {
        let unique = if self.is_primary { "UNIQUE " } else { "" };
        let name = quote_identifier(&self.name);
        let columns: Vec<_> = self.columns.iter().map(|key| quote_identifier(&key.name)).collect();
        format!("CREATE {unique}INDEX {name} ON {table} USING btree ({})", columns.join(", "))
    }
}

/// The primary key or a not-null constraint of a user table.
pub(super) struct Constraint<'a> {
    pub oid: u32,
    pub name: String,
    pub column: &'a str,
    /// The attribute number of `column`.
    pub number: i32,
    /// The OID of the index, if the constraint is the primary key.
    pub index: Option<u32>,
}

impl<'a> Constraint<'a> {
    pub(super) fn all_of(relation: Relation<'a>, catalog: &Catalog) -> Vec<Self> {
        let Relation::Table(table) = relation else { return Vec::new() };
        let mut all = Vec::new();
        let required = relation.attributes().filter(|(_, column)| !column.is_nullable);
        for (ordinal, (number, column)) in (0..).zip(required) {
            let column = column.name.as_str();
            let oid = oids::not_null(table.id, ordinal);
            let name = format!("{}_{column}_not_null", table.name);
            all.push(Self { oid, name, column, number, index: None });
            if column == UserTable::KEY
                && let Some(index) = catalog.relation_with_oid(oids::primary_index(table.id))
            {
                let oid = oids::primary_key(table.id);
                let name = index.name().to_owned();
                all.push(Self { oid, name, column, number, index: Some(index.oid()) });
            }
        }
        all.retain(|constraint| constraint.oid != oids::INVALID);
        all
    }

    pub(super) fn definition(&self) -> String {
        let column = quote_identifier(self.column);
        match self.index {
            Some(_) => format!("PRIMARY KEY ({column})"),
            None => format!("NOT NULL {column}"),
        }
    }
}
