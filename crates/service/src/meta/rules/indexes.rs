//! The indexes of tables in the catalog.
//!
//! They are part of the table rules and not of a table's options, so a client that rewrites the
//! columns without knowing of indexes cannot drop one.

use breccia_schema::{Change, Rewrite, Schema};
use breccia_types::index::IndexError;
use breccia_types::limits::{INDEXES_MAX, TABLE_INDEXES_MAX};
use breccia_types::table::{RowKind, staged_name};
use breccia_types::{ColumnType, Index, IndexColumn, IndexId, Table, TableId, Timestamp};

use super::typed::renamed_columns;
use super::{Changing, RulesRecord};
use crate::meta::records::Records;
use crate::meta::{MetaError, MetaRefusal, MetaReply, refused};
use crate::rules::IndexRule;

/// Gives a new id to each index whose columns now have other types, so that the shards delete its
/// entries, and build it again unless it is disabled.
pub(in crate::meta) fn on_columns_changed(
    records: &mut Records<'_, '_>,
    table: &Table,
    now: Timestamp,
) -> Result<(), MetaError> {
    let Some(mut rules) = records.rules()? else { return Ok(()) };
    let mut indexes = rules.indexes(table.id).to_vec();
    for index in &mut indexes {
        let columns = typed(table, &index.column_names());
        if columns != index.columns {
            index.id = next_id(records)?;
            index.columns = columns;
        }
    }
    if rules.set_indexes(table, indexes, now) {
        records.put_rules(&rules);
    }
    Ok(())
}

impl RulesRecord {
    /// Returns the indexes of a table, including the disabled ones, oldest first.
    #[must_use]
    pub fn indexes(&self, table: TableId) -> &[Index] {
        self.wanted.indexes.get(&table).map(|rule| rule.indexes.as_slice()).unwrap_or_default()
    }

    /// Replaces the indexes of a table, and returns whether they differ.
    fn set_indexes(&mut self, table: &Table, indexes: Vec<Index>, now: Timestamp) -> bool {
        if self.indexes(table.id) == indexes {
            return false;
        }
        self.revise(now);
        if indexes.is_empty() {
            self.wanted.indexes.remove(&table.id);
        } else {
            let partition = table.options.partition;
            let is_versioned = table.to_ref().kind == RowKind::Versioned;
            self.wanted.indexes.insert(table.id, IndexRule { partition, is_versioned, indexes });
        }
        true
    }

    /// Checks that a table has room for an index, and none with its name or its columns.
    fn check_room(&self, table: TableId, name: &str, columns: &[String]) -> Result<(), IndexError> {
        let indexes = self.indexes(table);
        match indexes.iter().find(|it| it.name == name || it.column_names() == columns) {
            Some(other) => Err(IndexError::Conflict {
                name: other.name.clone(),
                columns: other.column_names().join(","),
            }),
            None if indexes.len() >= TABLE_INDEXES_MAX => Err(IndexError::TooManyInTable),
            None => Ok(()),
        }
    }
}

impl Changing<'_, '_, '_> {
    pub(super) fn create_index(
        &mut self,
        table: &str,
        columns: &[String],
        name: Option<&str>,
    ) -> Result<MetaReply, MetaError> {
        let reject = |error| Ok(refused(MetaRefusal::Index { error }));
        let Some(table) = self.records.table(table)? else {
            return Ok(refused(MetaRefusal::UnknownTable));
        };
        if self.records.has_owner(table.id)? {
            return reject(IndexError::Owned);
        }
        if let Some(refusal) = self.unfinished_change(Some(&table))? {
            return Ok(refusal);
        }
        if let Err(error) = Index::check(&table, columns, name) {
            return reject(error);
        }
        let is_same =
            |it: &Index| it.column_names() == columns && name.is_none_or(|name| name == it.name);
        if self.rules.indexes(table.id).iter().any(is_same) {
            return Ok(MetaReply::Done);
        }
        let name = name.map_or_else(|| columns.join(","), str::to_owned);
        if let Err(error) = self.rules.check_room(table.id, &name, columns) {
            return reject(error);
        }
        let count: usize = self.rules.wanted.indexes.values().map(|it| it.indexes.len()).sum();
        if count >= INDEXES_MAX {
            return reject(IndexError::TooManyInCluster);
        }
        self.add_index(&table, &name, columns)?;
        if let Some(staged) = self.records.table(&staged_name(&table.name))? {
            self.add_index(&staged, &name, columns)?;
        }
        Ok(MetaReply::Table { table })
    }

    pub(super) fn drop_index(&mut self, table: &str, name: &str) -> Result<MetaReply, MetaError> {
        let Some(table) = self.records.table(table)? else {
            return Ok(refused(MetaRefusal::UnknownTable));
        };
        let indexes = self.rules.indexes(table.id);
        let named = indexes.iter().find(|it| it.name == name);
        let found = named.or_else(|| indexes.iter().find(|it| it.column_names().join(",") == name));
        let Some(dropped) = found.cloned() else { return Ok(MetaReply::Done) };
        let staged = self.records.table(&staged_name(&table.name))?;
        for copy in staged.iter().chain([&table]) {
            let mut indexes = self.rules.indexes(copy.id).to_vec();
            indexes.retain(|it| {
                it.name != dropped.name || it.column_names() != dropped.column_names()
            });
            self.rules.set_indexes(copy, indexes, self.now);
        }
        Ok(MetaReply::Table { table })
    }

    /// Gives a staged copy all indexes of the live table. A load may declare their columns later.
    pub(super) fn stage_indexes(&mut self, live: &Table, staged: &Table) -> Result<(), MetaError> {
        let indexes = self.rules.indexes(live.id).to_vec();
        indexes.iter().try_for_each(|it| self.add_index(staged, &it.name, &it.column_names()))
    }

    /// Gives the copy that a rollback brings back those indexes of the live table that fit it.
    pub(super) fn keep_indexes(&mut self, live: &Table, previous: &Table) -> Result<(), MetaError> {
        let mut indexes = self.rules.indexes(live.id).to_vec();
        indexes.retain(|index| index.problem(&previous.options.columns).is_none());
        indexes.iter().try_for_each(|it| self.add_index(previous, &it.name, &it.column_names()))
    }

    /// Gives a copy exactly the indexes that the live table has now.
    pub(super) fn match_indexes(&mut self, live: &Table, copy: &Table) -> Result<(), MetaError> {
        let wanted = self.rules.indexes(live.id);
        let mut indexes = self.rules.indexes(copy.id).to_vec();
        indexes.retain(|own| {
            wanted.iter().any(|it| it.name == own.name && it.column_names() == own.column_names())
        });
        self.rules.set_indexes(copy, indexes, self.now);
        self.stage_indexes(live, copy)
    }

    /// Adapts the indexes of a table to its new schema. An index is disabled while one of its
    /// columns is being filled or cast, because entries are computed from the stored rows, which
    /// have two forms. A rename keeps the entries.
    pub(super) fn follow_schema(
        &mut self,
        table: &Table,
        old: Option<&Schema>,
        new: &Schema,
    ) -> Result<(), MetaError> {
        let mut indexes = Vec::new();
        for index in self.rules.indexes(table.id) {
            let Some(names) = renamed_columns(index, old, Some(new)) else { continue };
            let mut columns = typed(table, &names);
            columns.iter_mut().for_each(|column| follow_rewrites(column, new));
            let has_same_types = columns
                .iter()
                .zip(&index.columns)
                .all(|(new, old)| new.column_type == old.column_type);
            let id = if has_same_types { index.id } else { next_id(self.records)? };
            indexes.push(Index { id, name: index.name.clone(), columns });
        }
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
    }

    /// Adds an index, unless the table cannot have it.
    fn add_index(
        &mut self,
        table: &Table,
        name: &str,
        columns: &[String],
    ) -> Result<(), MetaError> {
        let is_monoid = table.to_ref().kind == RowKind::Monoid;
        if is_monoid || self.rules.check_room(table.id, name, columns).is_err() {
            return Ok(());
        }
        let id = next_id(self.records)?;
        let mut indexes = self.rules.indexes(table.id).to_vec();
        indexes.push(Index { id, name: name.to_owned(), columns: typed(table, columns) });
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
    }
}

fn follow_rewrites(indexed: &mut IndexColumn, schema: &Schema) {
    let Some(Change::Rewrite(rewrites)) = &schema.change else { return };
    let id = schema.column(&indexed.name).map(|column| column.id);
    for rewrite in rewrites {
        match rewrite {
            Rewrite::Fill { column, .. } | Rewrite::Cast { column, .. } if id == Some(*column) => {
                indexed.column_type = ColumnType::Json;
            }
            Rewrite::Rename { column, from } if id == Some(*column) => {
                indexed.former_name = Some(from.clone());
            }
            _ => {}
        }
    }
}

fn typed(table: &Table, columns: &[String]) -> Vec<IndexColumn> {
    columns.iter().map(|name| IndexColumn::of(name, &table.options.columns)).collect()
}

/// Takes an id from the counter of table ids, which a restore keeps and a recovery advances.
fn next_id(records: &mut Records<'_, '_>) -> Result<IndexId, MetaError> {
    Ok(IndexId::new(records.take_table_id()?.get()))
}
