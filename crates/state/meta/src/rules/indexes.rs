//! The indexes of tables in the catalog.
//!
//! They are part of the table rules and not of a table's options, so a client that rewrites the
//! columns without knowing of indexes cannot drop one.

use breccia_schema::{Change, Column, ColumnId, Rewrite, Schema};
use breccia_types::index::IndexError;
use breccia_types::limits::{INDEX_COLUMNS_MAX, INDEXES_MAX, TABLE_INDEXES_MAX};
use breccia_types::table::{RowKind, staged_name};
use breccia_types::{ColumnType, Index, IndexColumn, IndexId, Level, Table, TableId, Timestamp};

use super::typed::renamed_columns;
use super::{Changing, RulesRecord};
use crate::records::Records;
use crate::{MetaError, MetaRefusal, MetaReply, refused};
use breccia_shard::rules::IndexRule;

/// The limits below [`Level::SPILLS`], by which the logs of those levels must be replayed.
const EARLIER_COLUMNS_MAX: usize = 4;
const EARLIER_INDEXES_MAX: usize = 8;

/// An index as the catalog of a SQL transaction lists it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ListedIndex {
    /// The id, which is provisional until the index is committed.
    pub id: IndexId,
    /// The name.
    pub name: String,
    /// The names of the columns.
    pub columns: Vec<String>,
}

impl From<&Index> for ListedIndex {
    fn from(index: &Index) -> Self {
        Self { id: index.id, name: index.name.clone(), columns: index.column_names() }
    }
}

/// Gives a new id to each index whose columns now have other types, so that the shards delete its
/// entries, and build it again unless it is disabled.
pub(crate) fn on_columns_changed(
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

    /// Returns the indexes of a table, apart from the implied ones.
    #[must_use]
    pub fn listed_indexes(&self, table: TableId) -> Vec<ListedIndex> {
        let declared = self.indexes(table).iter().filter(|index| !index.is_implied());
        declared.map(ListedIndex::from).collect()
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
        let indexes = Vec::from_iter(self.indexes(table).iter().filter(|it| !it.is_implied()));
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
        if self.rules.indexes(table.id).iter().filter(|it| !it.is_implied()).any(is_same) {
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
        let is_long = name.len().max(columns.join(",").len()) > 256;
        if self.level < Level::SPILLS
            && (columns.len() > EARLIER_COLUMNS_MAX
                || is_long
                || count >= 1_024
                || self.is_full(&table)?)
        {
            let reason = "finish the upgrade before you create this index".to_owned();
            return Ok(refused(MetaRefusal::Typed { reason }));
        }
        self.add_index(&table, &name, columns)?;
        if let Some(staged) = self.records.table(&staged_name(&table.name))? {
            self.add_index(&staged, &name, columns)?;
        }
        if self.level >= Level::SPILLS {
            self.imply_again(&table)?;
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
        if dropped.is_implied() && self.rules.wanted.typed.contains_key(&table.id) {
            let reason =
                "the index serves a constraint or another index; drop that with SQL".to_owned();
            return Ok(refused(MetaRefusal::Typed { reason }));
        }
        let staged = self.records.table(&staged_name(&table.name))?;
        for copy in staged.iter().chain([&table]) {
            let mut indexes = self.rules.indexes(copy.id).to_vec();
            indexes.retain(|it| {
                it.name != dropped.name || it.column_names() != dropped.column_names()
            });
            self.rules.set_indexes(copy, indexes, self.now);
            self.imply_again(copy)?;
        }
        Ok(MetaReply::Table { table })
    }

    /// Gives a table and its staged copy exactly these indexes, besides the implied ones. An index
    /// keeps its entries if one of them has its columns.
    pub(super) fn list_indexes(
        &mut self,
        table: &Table,
        listed: &[ListedIndex],
    ) -> Result<(), MetaError> {
        let mut indexes = self.rules.indexes(table.id).to_vec();
        indexes.retain_mut(|index| {
            let Some(kept) = listed.iter().find(|it| it.columns == index.column_names()) else {
                return index.is_implied();
            };
            index.name.clone_from(&kept.name);
            true
        });
        self.rules.set_indexes(table, indexes, self.now);
        listed.iter().try_for_each(|it| self.add_index(table, &it.name, &it.columns))?;
        if let Some(rule) = self.records.schema_rule(table.id)? {
            self.follow_schema(table, None, &rule.schema)?;
        }
        self.imply_again(table)?;
        let staged = self.records.table(&staged_name(&table.name))?;
        staged.map_or(Ok(()), |staged| self.match_indexes(table, &staged))
    }

    /// Has the indexes built again that a table had without a schema, if they may have taken NaN, an
    /// infinity or a distant date for a misfit.
    pub(super) fn restart_untyped_indexes(&mut self, table: &Table) -> Result<(), MetaError> {
        use ColumnType::{Date, Float, Timestamp};
        if self.records.level()? < Level::SPILLS || self.rules.wanted.typed.contains_key(&table.id)
        {
            return Ok(());
        }
        let mut indexes = self.rules.indexes(table.id).to_vec();
        for index in &mut indexes {
            if index.columns.iter().any(|it| matches!(it.column_type, Date | Float | Timestamp)) {
                index.id = next_id(self.records)?;
            }
        }
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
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
            own.is_implied()
                || wanted
                    .iter()
                    .any(|it| it.name == own.name && it.column_names() == own.column_names())
        });
        self.rules.set_indexes(copy, indexes, self.now);
        self.stage_indexes(live, copy)?;
        self.imply_again(copy)
    }

    /// Adapts the indexes of a table to its new schema. An index is disabled while one of its
    /// columns is being cast, because entries are computed from the stored rows, which have two
    /// forms. A rename keeps the entries.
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

    /// Gives each unique constraint, foreign key and index of a schema an index for queries, unless
    /// one serves it, and removes the implied indexes that are no longer needed.
    pub(super) fn imply_indexes(
        &mut self,
        table: &Table,
        schema: Option<&Schema>,
    ) -> Result<(), MetaError> {
        let mut old = self.rules.indexes(table.id).to_vec();
        old.iter_mut().try_for_each(|index| self.locate(&mut index.columns, schema))?;
        let mut indexes = Vec::from_iter(old.iter().filter(|it| !it.is_implied()).cloned());
        if let Some(schema) = schema {
            let key = indexed_columns(&schema.key.columns(), schema);
            let uniques =
                schema.uniques.iter().map(|it| (&it.name, it.to_form().key_columns(), false));
            let declared = schema.indexes.iter().map(|it| (&it.name, it.form.key_columns(), false));
            let references =
                schema.foreign_keys.iter().map(|it| (&it.name, it.columns.clone(), true));
            for (name, columns, needs_only_prefix) in uniques.chain(declared).chain(references) {
                let names = indexed_columns(&columns, schema);
                let serves =
                    |own: &[String]| own == names || (needs_only_prefix && own.starts_with(&names));
                if names.is_empty()
                    || (needs_only_prefix && serves(&key))
                    || indexes.iter().any(|it| serves(&it.column_names()))
                {
                    continue;
                }
                let mut columns = typed(table, &names);
                columns.iter_mut().for_each(|column| follow_rewrites(column, schema));
                self.locate(&mut columns, Some(schema))?;
                let id = match old.iter().find(|index| index.columns == columns) {
                    Some(index) => index.id,
                    None => next_id(self.records)?,
                };
                let name = format!("{}{name}", Index::IMPLIED_PREFIX);
                indexes.push(Index { id, name, columns });
            }
        }
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
    }

    /// Tells the columns of an index where the rows of a table with this schema have them.
    fn locate(
        &self,
        columns: &mut [IndexColumn],
        schema: Option<&Schema>,
    ) -> Result<(), MetaError> {
        let can_pack = self.records.level()? >= Level::SPILLS;
        let schema = schema.filter(|schema| can_pack && schema.is_enforced());
        for indexed in columns {
            indexed.locator = schema.and_then(|it| it.column(&indexed.name)).map(Column::locator);
        }
        Ok(())
    }

    /// Locates the columns of a table's indexes, which keep their order and their ids.
    pub(super) fn locate_indexes(
        &mut self,
        table: &Table,
        schema: &Schema,
    ) -> Result<(), MetaError> {
        let mut indexes = self.rules.indexes(table.id).to_vec();
        indexes.iter_mut().try_for_each(|index| self.locate(&mut index.columns, Some(schema)))?;
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
    }

    /// Replaces any removed index that has served a unique constraint.
    fn imply_again(&mut self, table: &Table) -> Result<(), MetaError> {
        let Some(rule) = self.records.schema_rule(table.id)? else { return Ok(()) };
        self.imply_indexes(table, Some(&*rule.schema))
    }

    /// Whether a table has as many indexes as an earlier feature level allows.
    fn is_full(&self, table: &Table) -> Result<bool, MetaError> {
        Ok(self.records.level()? < Level::SPILLS
            && self.rules.listed_indexes(table.id).len() >= EARLIER_INDEXES_MAX)
    }

    /// Adds an index, unless the table cannot have it.
    fn add_index(
        &mut self,
        table: &Table,
        name: &str,
        columns: &[String],
    ) -> Result<(), MetaError> {
        let is_monoid = table.to_ref().kind == RowKind::Monoid;
        let is_implied = name.starts_with(Index::IMPLIED_PREFIX);
        let has_room =
            self.rules.check_room(table.id, name, columns).is_ok() && !self.is_full(table)?;
        if is_monoid || is_implied || !has_room {
            return Ok(());
        }
        let mut indexes = self.rules.indexes(table.id).to_vec();
        if let Some(implied) = indexes.iter_mut().find(|it| it.column_names() == columns) {
            name.clone_into(&mut implied.name);
        } else {
            let id = next_id(self.records)?;
            let mut columns = typed(table, columns);
            let rule = self.records.schema_rule(table.id)?;
            self.locate(&mut columns, rule.as_ref().map(|rule| &*rule.schema))?;
            indexes.push(Index { id, name: name.to_owned(), columns });
        }
        self.rules.set_indexes(table, indexes, self.now);
        Ok(())
    }
}

/// Returns as many of these columns as an index can have.
fn indexed_columns(columns: &[ColumnId], schema: &Schema) -> Vec<String> {
    let mut names = Vec::new();
    for column in columns.iter().filter_map(|id| schema.column_with_id(*id)) {
        if column.mirror_type() != ColumnType::Json && !names.contains(&column.name) {
            names.push(column.name.clone());
        }
    }
    names.truncate(if schema.is_packed { INDEX_COLUMNS_MAX } else { EARLIER_COLUMNS_MAX });
    names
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
                // An entry can follow only one former name.
                if indexed.former_name.replace(from.clone()).is_some() {
                    indexed.column_type = ColumnType::Json;
                }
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
