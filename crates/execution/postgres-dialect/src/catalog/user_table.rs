//! A Breccia table as PostgreSQL's clients see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_values::{Error, Modifier, Result, Type};
use breccia_schema::{Check, Column, ColumnId, Key, Schema, Unique};
use breccia_types::Partition;
use breccia_types::index::Index;

use super::oids;

/// A table in the schema `public`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct UserTable {
    /// Breccia's id of the table, which is never reused.
    pub id: u32,
    /// The name, which is case-sensitive and may be longer than PostgreSQL's 63 bytes.
    pub name: String,
    /// The columns, with hidden ones last. A column's attribute number is its position plus one.
    pub columns: Vec<TableColumn>,
    /// The secondary indexes.
    pub indexes: Vec<TableIndex>,
    /// Whether the table keeps a history for each key.
    pub is_versioned: bool,
    /// Whether the values are the states of a monoid.
    pub is_monoid: bool,
    /// The rule that selects the shard of a row.
    pub partition: Partition,
    /// The schema of a typed table. `columns` then starts with its columns, in the same order.
    pub schema: Option<Arc<Schema>>,
}

impl UserTable {
    /// The name of the column with the stored key, which is the primary key of an untyped table.
    pub const KEY: &'static str = "_key";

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

    /// Hides the columns that a transaction will drop at its commit, and their indexes.
    pub fn hide_dropped(&mut self, dropped: &BTreeSet<ColumnId>) {
        let Some(schema) = &self.schema else { return };
        for (column, typed) in self.columns.iter_mut().zip(&schema.columns) {
            if dropped.contains(&typed.id) {
                column.is_hidden = true;
                column.is_dropped = true;
                self.indexes.retain(|index| !index.columns.contains(&typed.name));
            }
        }
    }

    /// Fails if a new row would need a value for a dropped column.
    pub fn check_insertable(&self) -> Result<()> {
        let is_needed =
            |it: &Column| it.is_not_null && it.default.is_none() && it.identity.is_none();
        let mut columns = self.columns.iter().zip(self.typed_columns());
        if columns.any(|(column, typed)| column.is_dropped && is_needed(typed)) {
            let what = "inserting rows after dropping a NOT NULL column in the same transaction";
            return Err(Error::unsupported(what).with_hint("Commit first."));
        }
        Ok(())
    }

    pub(crate) fn is_dropped(&self, position: usize) -> bool {
        self.columns.get(position).is_some_and(|column| column.is_dropped)
    }

    /// Returns the name of the primary key and of its index.
    #[must_use]
    pub fn primary_key_name(&self) -> String {
        match self.schema.as_ref().and_then(|schema| schema.key.name()) {
            Some(name) if !name.is_empty() => name.to_owned(),
            _ => format!("{}_pkey", self.name),
        }
    }

    pub(crate) fn typed_columns(&self) -> &[Column] {
        self.schema.as_ref().map(|schema| schema.columns.as_slice()).unwrap_or_default()
    }

    pub(crate) fn uniques(&self) -> &[Unique] {
        self.schema.as_ref().map(|schema| schema.uniques.as_slice()).unwrap_or_default()
    }

    pub(crate) fn unique_positions(&self, unique: &Unique) -> Vec<usize> {
        unique.columns.iter().filter_map(|id| self.schema.as_ref()?.position_of(*id)).collect()
    }

    /// Returns the OID of the index of a unique constraint. These follow the table's sequences.
    pub(super) fn unique_oid(&self, ordinal: usize) -> u32 {
        let sequences = self.typed_columns().iter().filter(|it| it.identity.is_some()).count();
        oids::part(self.id, sequences + ordinal)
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
    /// Whether the column is hidden because the current transaction has dropped it.
    pub is_dropped: bool,
}

impl TableColumn {
    /// Creates a visible, nullable column without a modifier.
    #[must_use]
    pub fn new(name: &str, ty: Type) -> Self {
        let name = name.to_owned();
        Self {
            name,
            ty,
            modifier: Modifier::NONE,
            is_nullable: true,
            is_hidden: false,
            is_dropped: false,
        }
    }

    /// Returns the name by which a statement finds the column. No identifier is empty.
    pub(crate) fn name_in_scope(&self) -> &str {
        if self.is_dropped { "" } else { &self.name }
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
