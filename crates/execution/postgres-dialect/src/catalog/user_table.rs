//! A Breccia table as PostgreSQL's clients see it.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_postgres_values::{Modifier, Type};
use breccia_schema::{Check, Column, ColumnId, Key, Object, Schema, SqlIndex, Unique};
use breccia_types::Partition;
use breccia_types::index::Index;
use breccia_types::redis::Database;
use breccia_types::sql_name::SqlName;

use super::{INTERNAL_SCHEMA, oids};

/// A table, or another object that is stored as one.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct UserTable {
    /// Breccia's id of the table, which is never reused.
    pub id: u32,
    /// The stored name, which includes the database and the schema unless they are the defaults.
    pub name: String,
    /// The columns, with hidden ones last. A column's attribute number is its position plus one.
    pub columns: Vec<TableColumn>,
    /// The secondary indexes.
    pub indexes: Vec<TableIndex>,
    /// Whether the table keeps a history for each key.
    pub is_versioned: bool,
    /// Whether the values are the states of a monoid.
    pub is_monoid: bool,
    /// Whether the table belongs to a service.
    pub is_of_service: bool,
    /// The rule that selects the shard of a row.
    pub partition: Partition,
    /// The schema of a typed table. `columns` then starts with its columns, in the same order.
    pub schema: Option<Arc<Schema>>,
}

impl UserTable {
    /// The name of the column with the stored key, which is the primary key of an untyped table.
    pub const KEY: &'static str = "_key";

    /// Returns the database, the schema and the name.
    #[must_use]
    pub fn sql_name(&self) -> SqlName<'_> {
        SqlName::of(&self.name)
    }

    /// Returns the name within the schema, which may be longer than PostgreSQL's 63 bytes.
    #[must_use]
    pub fn bare_name(&self) -> Cow<'_, str> {
        self.sql_name().name
    }

    /// Returns what the table stands for, unless it is an ordinary one.
    #[must_use]
    pub fn object(&self) -> Option<&Object> {
        self.schema.as_ref()?.object.as_ref()
    }

    /// Whether this is a table, a view or a materialized view.
    pub(super) fn is_relation(&self) -> bool {
        self.object().is_none_or(|object| object.view().is_some())
    }

    /// Returns the schema in which the catalog shows the table.
    pub(crate) fn shown_schema(&self) -> Cow<'_, str> {
        if self.is_of_service || Database::named(&self.name).is_some() {
            return INTERNAL_SCHEMA.into();
        }
        self.sql_name().schema
    }

    /// Returns the OID of an enum or a domain. That of its array type is the next one.
    pub(super) fn type_oid(&self) -> Option<u32> {
        match self.object()? {
            Object::Enum(ty) => Some(ty.oid()),
            Object::Domain => Some(self.oid()),
            _ => None,
        }
    }

    pub(super) fn sql_indexes(&self) -> &[SqlIndex] {
        self.schema.as_ref().map(|schema| schema.indexes.as_slice()).unwrap_or_default()
    }

    /// Returns the table's OID, which is equal on all nodes, or zero if its id is too large.
    #[must_use]
    pub fn oid(&self) -> u32 {
        oids::table(self.id)
    }

    /// Returns the position of the column with exactly this name.
    #[must_use]
    pub fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|candidate| candidate.name == column)
    }

    /// Returns the positions of the primary key's columns, which a typed table may lack.
    #[must_use]
    pub fn primary_key(&self) -> Vec<usize> {
        match &self.schema {
            Some(schema) if schema.key != Key::Opaque => {
                schema.key.columns().into_iter().filter_map(|id| schema.position_of(id)).collect()
            }
            _ => Vec::from_iter(self.position(Self::KEY)),
        }
    }

    /// Returns the name of the primary key and of its index.
    #[must_use]
    pub fn primary_key_name(&self) -> String {
        match self.schema.as_ref().and_then(|schema| schema.key.name()) {
            Some(name) if !name.is_empty() => name.to_owned(),
            _ => format!("{}_pkey", self.bare_name()),
        }
    }

    pub(crate) fn typed_columns(&self) -> &[Column] {
        self.schema.as_ref().map(|schema| schema.columns.as_slice()).unwrap_or_default()
    }

    pub(crate) fn uniques(&self) -> &[Unique] {
        self.schema.as_ref().map(|schema| schema.uniques.as_slice()).unwrap_or_default()
    }

    pub(crate) fn unique_positions(&self, unique: &Unique) -> Vec<usize> {
        self.positions(&unique.columns)
    }

    /// Returns the OID of an index of the schema. Unique ones follow the table's sequences, and the
    /// others follow those.
    pub(super) fn unique_oid(&self, ordinal: usize) -> u32 {
        oids::part(self.id, self.sequence_count() + ordinal)
    }

    /// Returns the OID of the default or the generation of the column at a position.
    pub(super) fn default_oid(&self, position: usize) -> u32 {
        self.unique_oid(self.first_default() + self.defaults_before(position))
    }

    /// Returns the ordinal of the first constraint among the table's parts.
    pub(super) fn constraint_ordinal(&self) -> usize {
        self.sequence_count() + self.first_default() + self.defaults_before(usize::MAX)
    }

    fn sequence_count(&self) -> usize {
        self.typed_columns().iter().filter(|column| column.identity.is_some()).count()
    }

    fn first_default(&self) -> usize {
        self.uniques().len() + self.sql_indexes().len()
    }

    fn defaults_before(&self, position: usize) -> usize {
        let has_default =
            |it: &&Column| it.default.is_some() || it.generation.is_some() || it.identity.is_some();
        self.typed_columns().iter().take(position).filter(has_default).count()
    }

    pub(super) fn positions(&self, columns: &[ColumnId]) -> Vec<usize> {
        columns.iter().filter_map(|id| self.schema.as_ref()?.position_of(*id)).collect()
    }

    pub(super) fn names_at(&self, positions: &[usize]) -> Vec<&str> {
        positions.iter().filter_map(|at| Some(self.columns.get(*at)?.name.as_str())).collect()
    }

    /// Returns the secondary indexes, except those that serve the lookups of unique constraints.
    pub(crate) fn declared_indexes(&self) -> impl Iterator<Item = &TableIndex> {
        self.indexes.iter().filter(|index| !index.name.starts_with(Index::IMPLIED_PREFIX))
    }

    pub(super) fn checks(&self) -> &[Check] {
        self.schema.as_ref().map(|schema| schema.checks.as_slice()).unwrap_or_default()
    }
}

/// A column of a user table or a system table.
#[derive(Debug, Clone, PartialEq)]
pub struct TableColumn {
    /// The name, which is case-sensitive.
    pub name: String,
    /// The type of the values.
    pub ty: Type,
    /// The type's modifier, such as the precision and scale of a `numeric`.
    pub modifier: Modifier,
    /// Whether the column can be null.
    pub is_nullable: bool,
    /// Whether `*` and the system tables omit the column. A query can still name it.
    pub is_hidden: bool,
}

impl TableColumn {
    /// Creates a visible, nullable column without a modifier.
    #[must_use]
    pub fn new(name: &str, ty: Type) -> Self {
        let name = name.to_owned();
        Self { name, ty, modifier: Modifier::NONE, is_nullable: true, is_hidden: false }
    }
}

/// A secondary index of a user table.
#[derive(Debug, Clone, PartialEq)]
pub struct TableIndex {
    /// Breccia's id of the index, which is unique in the cluster.
    pub id: u32,
    /// Breccia's name of the index, which is unique only within its table.
    pub name: String,
    /// The names of the columns. The catalog omits an index on a column that the table lacks.
    pub columns: Vec<String>,
}
