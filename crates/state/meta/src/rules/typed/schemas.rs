//! Stores the schemas of tables, and keeps their columns in line with them.

use std::sync::Arc;

use breccia_schema::{Change, Schema};
use breccia_types::limits::SCHEMAS_BYTES_MAX;
use breccia_types::table::RowKind;
use breccia_types::{Column, Index, Level, Table, TableId, TableOptions, Timestamp};

use super::{history, rejected, table_or_copy};
use crate::records::Records;
use crate::rules::{Changing, RulesRecord};
use crate::{MetaError, MetaRefusal, MetaReply, refused};
use breccia_shard::schema_rules::SchemaRule;

/// Replaces the schema of a table if it has the revision `from`, together with its columns and
/// indexes. `None` stands for no schema. The name is fenced until every shard has the new schema.
pub(crate) fn set_schema(
    records: &mut Records<'_, '_>,
    name: &str,
    id: TableId,
    from: Option<u64>,
    to: Option<Schema>,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let Some(table) = table_or_copy(records, name, id)? else {
        return Ok(refused(MetaRefusal::UnknownTable));
    };
    let old = records.schema_rule(id)?.map(|rule| rule.schema);
    if old.as_ref().map(|old| old.revision) != from {
        return Ok(refused(MetaRefusal::Superseded));
    }
    let rules = records.rules()?.unwrap_or_default();
    let mut changing = Changing { records, rules, now, level: Level::TYPED_TABLES };
    if changing.is_protected(Some(&table))? {
        return Ok(refused(MetaRefusal::TableProtected));
    }
    if table.to_ref().kind == RowKind::Monoid {
        return Ok(rejected("a monoid table cannot have a schema".to_owned()));
    }
    // A change that has begun must be able to end.
    if old.as_ref().is_none_or(|old| old.change.is_none())
        && let Some(refusal) = changing.lack_of_room()
    {
        return Ok(refusal);
    }
    let table = changing.replace_schema(table, old.as_deref(), to, now)?;
    changing.records.put_rules(&changing.rules);
    Ok(MetaReply::Table { table })
}

/// Answers a request to declare the columns of a typed table, which only its schema may change.
pub(crate) fn keep_columns(
    table: Table,
    columns: &[Column],
    key_template: Option<&str>,
) -> MetaReply {
    let keeps_key = key_template.is_none() || key_template == table.options.key_template.as_deref();
    if keeps_key && columns == table.options.columns {
        return MetaReply::Table { table };
    }
    rejected(format!(
        "table {:?} is typed; change its columns with `alter table`, in psql or with `breccia sql \
         --write`",
        table.name
    ))
}

/// Returns the options with the columns and the key template of a schema.
#[must_use]
pub fn mirrored(options: TableOptions, schema: &Schema) -> TableOptions {
    TableOptions { columns: schema.mirror(), key_template: schema.key_template(), ..options }
}

/// Returns the names that the columns of an index have after a schema change, or `None` if one of
/// them is dropped.
#[must_use]
pub fn renamed_columns(
    index: &Index,
    old: Option<&Schema>,
    new: Option<&Schema>,
) -> Option<Vec<String>> {
    let Some((old, new)) = old.zip(new) else { return Some(index.column_names()) };
    let renamed = index.columns.iter().map(|indexed| match old.column(&indexed.name) {
        Some(column) => new.columns.iter().find(|it| it.id == column.id).map(|it| it.name.clone()),
        None => Some(indexed.name.clone()),
    });
    renamed.collect()
}

impl Changing<'_, '_, '_> {
    pub(super) fn replace_schema(
        &mut self,
        mut table: Table,
        old: Option<&Schema>,
        mut new: Option<Schema>,
        at: Timestamp,
    ) -> Result<Table, MetaError> {
        if let Some(new) = &mut new {
            new.is_packed |= self.may_pack(new)?;
        }
        if let Some(retention) = self.rules.retention(table.id) {
            history::record(self.records, &table, new.clone(), retention, at)?;
        }
        let Some(new) = new else {
            self.rules.remove_schema(self.records, table.id)?;
            self.rules.switch(&table.name, self.now);
            return Ok(table);
        };
        // A conversion that fails must leave the declared columns as they were.
        if !matches!(new.change, Some(Change::Convert)) {
            table.options = mirrored(table.options, &new);
            self.records.put_table(&table);
            self.follow_schema(&table, old, &new)?;
        }
        if old.is_some_and(|old| matches!(old.change, Some(Change::Convert))) {
            self.rules.former_partitions.record(&table.name, table.options.partition, self.now);
        }
        self.prune_counters(table.id, &new)?;
        let name = self.rules.typed.public_name(&table);
        self.put_schema(&name, &table, new.into())?;
        Ok(table)
    }

    /// Gives a new copy the schema and the counters of the live table, if that is typed.
    pub(in crate::rules) fn inherit_schema(
        &mut self,
        live: &Table,
        copy: &mut Table,
    ) -> Result<(), MetaError> {
        let Some(rule) = self.records.schema_rule(live.id)? else { return Ok(()) };
        if copy.to_ref().kind == RowKind::Monoid {
            return Ok(());
        }
        copy.options = mirrored(copy.options.clone(), &rule.schema);
        self.records.put_table(copy);
        self.rules.typed.share_counters(live.id, copy.id);
        self.put_schema(&live.name, copy, rule.schema)
    }

    /// Stores a schema, and fences the table until every shard has it.
    pub(super) fn put_schema(
        &mut self,
        live_name: &str,
        table: &Table,
        mut schema: Arc<Schema>,
    ) -> Result<(), MetaError> {
        if !schema.is_packed && self.may_pack(&schema)? {
            Arc::make_mut(&mut schema).is_packed = true;
        }
        self.imply_indexes(table, Some(&*schema))?;
        if !schema.has_uniques() {
            self.rules.typed.unclaimed.remove(&table.id);
        }
        let rule = SchemaRule {
            name: live_name.to_owned(),
            partition: table.options.partition,
            is_versioned: table.to_ref().kind == RowKind::Versioned,
            schema,
            renames: table.renames,
        };
        self.put_rule(table, &rule)
    }

    /// Gives the name and the count of renames of a table to its rule, if it has one.
    pub(super) fn rename_rule(&mut self, live_name: &str, table: &Table) -> Result<(), MetaError> {
        let Some(rule) = self.records.schema_rule(table.id)? else { return Ok(()) };
        if rule.name == live_name && rule.renames == table.renames {
            return Ok(());
        }
        let name = live_name.to_owned();
        self.put_rule(table, &SchemaRule { name, renames: table.renames, ..rule })
    }

    fn put_rule(&mut self, table: &Table, rule: &SchemaRule) -> Result<(), MetaError> {
        let others = self.rules.typed.bytes.saturating_sub(self.records.schema_bytes(table.id)?);
        self.records.put_schema_rule(table.id, rule);
        self.rules.typed.bytes = others + self.records.schema_bytes(table.id)?;
        self.rules.switch(&table.name, self.now);
        self.rules.wanted.typed.insert(table.id, self.rules.wanted.revision);
        Ok(())
    }

    fn may_pack(&self, schema: &Schema) -> Result<bool, MetaError> {
        Ok(schema.change.is_none() && self.records.level()? >= Level::SPILLS)
    }

    /// Returns a rejection if the schemas have reached their limit, which keeps all of them within
    /// one command.
    pub(super) fn lack_of_room(&self) -> Option<MetaReply> {
        (self.rules.typed.bytes >= SCHEMAS_BYTES_MAX).then(|| {
            rejected(format!(
                "the schemas of all tables have reached their limit of {SCHEMAS_BYTES_MAX} bytes; \
                 drop a typed table first"
            ))
        })
    }
}

impl RulesRecord {
    /// Removes the schema of a table, and returns whether it had one.
    pub(super) fn remove_schema(
        &mut self,
        records: &mut Records<'_, '_>,
        table: TableId,
    ) -> Result<bool, MetaError> {
        if self.wanted.typed.remove(&table).is_none() {
            return Ok(false);
        }
        self.typed.bytes = self.typed.bytes.saturating_sub(records.schema_bytes(table)?);
        records.delete_schema_rule(table);
        self.typed.unclaimed.remove(&table);
        self.release_counters(records, table);
        Ok(true)
    }
}
