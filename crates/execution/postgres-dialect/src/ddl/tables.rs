//! `create table` and `alter table`.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type, quote_identifier};
use breccia_schema::{Alteration, Change, Column, ColumnId, Key, Schema};
use breccia_types::Partition;
use breccia_types::table::check_name;

use super::draft::Draft;
use super::identities::restart_column;
use super::names::{duplicate_relation, object_name};
use super::options::Options;
use super::{Action, NewTable, Planner, SchemaChange};
use crate::syntax::ddl::tree::{Clause, CreateTable, TableOption};
use crate::syntax::syntax_error;
use crate::{Analyzed, UserTable};

impl Planner<'_> {
    pub(super) fn create_table(
        &mut self,
        create: &CreateTable,
        parameters: &[Option<Type>],
    ) -> Result<Action> {
        let source = create.source.as_ref();
        let query =
            source.map(|it| crate::analyze(&it.query, parameters, &self.scope)).transpose()?;
        self.check_placement(&create.name)?;
        let name = create.name.last.clone();
        if self.has_relation(&name) {
            self.skip(duplicate_relation(&name), create.if_not_exists)?;
            return Ok(Action::Nothing);
        }
        check_name(&name)
            .map_err(|error| Error::new(SqlState::FEATURE_NOT_SUPPORTED, error.to_string()))?;
        let given = Options::read(&create.options)?;
        let schema = match source.zip(query.as_ref()) {
            Some((source, query)) => schema_of(query, &source.names)?,
            None => {
                let Schema { columns, checks, key, uniques, last_unique_id, .. } =
                    Draft::of(self, &name, None, &create.clauses)?.schema;
                let schema =
                    Schema { uniques, last_unique_id, ..Schema::new(columns, checks, key)? };
                schema.validate()?;
                schema
            }
        };
        if schema.columns.is_empty() {
            return Err(Error::unsupported("a table without columns"));
        }
        let partition = given.partition(&schema)?;
        let Options { table: mut options, feed, .. } = given;
        options.partition = partition;
        options.check().map_err(|error| Error::invalid_parameter(error.to_string()))?;
        let query = query.filter(|_| source.is_some_and(|source| source.has_data)).map(Arc::new);
        Ok(Action::CreateTable(Box::new(NewTable { name, schema, options, feed, query })))
    }

    pub(super) fn alter_table(
        &mut self,
        table: &Arc<UserTable>,
        clauses: &[Clause],
    ) -> Result<Action> {
        if let [Clause::SetOptions(options)] = clauses {
            return set_options(table, options);
        }
        if let [Clause::Restart { column, next }] = clauses {
            return restart_column(table, column, *next);
        }
        let before = schema_to_alter(table)?;
        let draft = Draft::of(self, &table.name, Some(before), clauses)?;
        if draft.schema.columns.is_empty() {
            return Err(Error::unsupported("a table without columns"));
        }
        let schema = before.alter(&draft.alterations)?;
        if draft.alterations.is_empty() {
            return Ok(Action::Nothing);
        }
        let partition = match &schema.change {
            // A shard key ends with its primary key, but any other rule was chosen.
            Some(Change::Rekey { target })
                if !has_same_key(before, target)
                    && (table.partition == Partition::WholeKey
                        || table.partition.is_shard_key()) =>
            {
                target.default_partition()
            }
            _ => table.partition,
        };
        let change =
            SchemaChange { partition, computed: draft.computed, ..change_to(table, schema) };
        Ok(Action::Alter(Box::new(change)))
    }
}

/// Plans a change of a table's schema that another statement than `alter table` makes.
pub(super) fn alter(table: &Arc<UserTable>, alteration: Alteration) -> Result<Action> {
    let schema = schema_to_alter(table)?.alter(&[alteration])?;
    Ok(Action::Alter(Box::new(change_to(table, schema))))
}

fn change_to(table: &Arc<UserTable>, schema: Schema) -> SchemaChange {
    let computed = BTreeMap::new();
    SchemaChange { table: Arc::clone(table), schema, partition: table.partition, computed }
}

fn has_same_key(one: &Schema, other: &Schema) -> bool {
    let [one, other] = [one, other].map(|schema| {
        let ids = schema.key.columns().into_iter();
        Vec::from_iter(ids.map(|id| (id, schema.column_with_id(id).map(|column| column.ty))))
    });
    one == other
}

/// Plans a copy of the table that has the same columns, but another partition rule.
fn set_shard_key(table: &Arc<UserTable>, options: &Options) -> Result<Action> {
    let mut schema = schema_to_alter(table)?.alter(&[])?;
    let partition = options.partition(&schema)?;
    if partition == table.partition {
        return Ok(Action::Nothing);
    }
    schema.change = Some(Change::Rekey { target: Box::new(schema.clone()) });
    Ok(Action::Alter(Box::new(SchemaChange { partition, ..change_to(table, schema) })))
}

pub(super) fn schema_to_alter(table: &UserTable) -> Result<&Schema> {
    // The caller can wait for the change in progress, if the error names its table.
    if let Some(schema) = table.schema.as_deref().filter(|schema| schema.change.is_some()) {
        schema.alter(&[]).map_err(|error| error.with_table(&table.name))?;
    }
    table.schema.as_deref().ok_or_else(|| {
        let name = quote_identifier(&table.name);
        let hint = format!("Convert it first: ALTER TABLE {name} SET (typed = true).");
        Error::unsupported("altering a table without a schema").with_hint(hint)
    })
}

fn schema_of(query: &Analyzed, names: &[String]) -> Result<Schema> {
    let mut names = names.iter();
    let mut columns = Vec::new();
    for (id, output) in (1..=u16::MAX).map(ColumnId).zip(&query.query.outputs) {
        let name = names.next().unwrap_or(&output.name);
        columns.push(Column::new(id, name, output.ty, output.modifier));
    }
    if names.next().is_some() {
        return Err(syntax_error("the table has more column names than the query has columns"));
    }
    Schema::new(columns, Vec::new(), Key::Generated)
}

/// Each option is changed by a command of its own, so only one at a time can be atomic.
fn set_options(table: &Arc<UserTable>, options: &[TableOption]) -> Result<Action> {
    let given = Options::read(options)?;
    let names = options.iter().map(|option| option.name.as_str());
    match names.filter(|name| *name != "fillfactor").collect::<Vec<_>>().as_slice() {
        [] => Ok(Action::Nothing),
        ["changes"] => Ok(Action::SetFeed { table: table.name.clone(), retention: given.feed }),
        ["shard_key"] => set_shard_key(table, &given),
        ["partition"] => Err(Error::unsupported("changing the option \"partition\"")
            .with_hint("Set the option shard_key instead.")),
        ["typed"] => match &table.schema {
            // This fails during a conversion, which may still be abandoned.
            Some(schema) => schema.alter(&[]).map(|_| Action::Nothing),
            None => {
                let key_name = object_name(&table.name, "", "pkey");
                Ok(Action::Convert { table: Arc::clone(table), key_name })
            }
        },
        [name] => Err(Error::unsupported(format_args!("changing the option \"{name}\""))
            .with_hint("Create a table with this option, and copy the rows.")),
        _ => Err(Error::unsupported("changing several options in one statement")),
    }
}
