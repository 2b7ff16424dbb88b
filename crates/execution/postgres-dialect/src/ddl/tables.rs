//! `create table` and `alter table`.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::{Change, Column, ColumnId, Key, Object, Schema};

use super::draft::Draft;
use super::links::expiring_parent;
use super::names::{describe, is_temporary_name, object_name};
use super::options::Options;
use super::plan::schema_to_alter;
use super::{Action, NewTable, Planner, SchemaChange, Table};
use crate::Analyzed;
use crate::catalog::OnCommit;
use crate::syntax::ddl::tree::{Clause, CreateTable, TableOption};
use crate::syntax::syntax_error;

impl Planner<'_> {
    pub(super) fn create_table(
        &mut self,
        create: &CreateTable,
        parameters: &[Option<Type>],
    ) -> Result<()> {
        let source = create.source.as_ref();
        let query =
            source.map(|it| crate::analyze(&it.query, parameters, &self.scope)).transpose()?;
        let Some(name) = self.new_name(&create.name)? else { return Ok(()) };
        let given = Options::read(&create.options)?;
        let blank = |columns| Schema::new(columns, Vec::new(), Key::Generated);
        let schema = match source.zip(query.as_ref()) {
            Some((source, query)) => blank(columns_of_query(query, &source.names)?)?,
            None => {
                let draft = Draft::of(self, &name, None, blank(Vec::new())?, &create.clauses)?;
                draft.schema.completed()?
            }
        };
        if schema.columns.is_empty() {
            return Err(Error::unsupported("a table without columns"));
        }
        let partition = given.partition(&schema)?;
        let Options { table: mut options, feed, .. } = given;
        options.partition = partition;
        options.check().map_err(|error| Error::invalid_parameter(error.to_string()))?;
        let expires = options.ttl.or(options.retention.keep_for).is_some();
        if expires && !schema.referrers.is_empty() {
            return Err(expiring_parent(&create.name.name.last));
        }
        if is_temporary_name(&name) {
            self.scope.session.on_commit(&name, create.on_commit);
        } else if create.on_commit != OnCommit::PreserveRows {
            let message = "ON COMMIT can only be used on temporary tables";
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        self.use_types(&name, &schema)?;
        let query = query.filter(|_| source.is_some_and(|source| source.has_data)).map(Arc::new);
        self.plan.created.push(NewTable { name, schema, options, feed, query });
        Ok(())
    }

    pub(super) fn alter_table(&mut self, table: &Table, clauses: &[Clause]) -> Result<()> {
        if let [Clause::SetOptions(options)] = clauses {
            let action = set_options(table, options)?;
            action.into_iter().for_each(|action| self.plan.then(action));
            return Ok(());
        }
        let only_describes = |it| matches!(it, &Clause::RenameColumn { .. } | &Clause::Hint(_));
        if table.object().and_then(Object::view).is_some() && !clauses.iter().all(only_describes) {
            let message = format!("this action cannot be performed on {}", describe(table));
            return Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        self.redraft(table, clauses, false)?;
        if table.object() == Some(&Object::Domain) { self.spread_domain(table) } else { Ok(()) }
    }

    /// Applies clauses to a table, and their consequences to other objects.
    pub(super) fn redraft(
        &mut self,
        table: &Table,
        clauses: &[Clause],
        is_entailed: bool,
    ) -> Result<()> {
        let before = self.plan.schema(table)?;
        let draft = Draft::of(self, &table.name, Some((table, &before)), before.clone(), clauses)?;
        let Draft { schema, alterations, computed, .. } = draft;
        if schema.columns.is_empty() {
            return Err(Error::unsupported("a table without columns"));
        }
        let removal = clauses.iter().find_map(|clause| match clause {
            Clause::DropColumn { name, cascades, .. } => {
                Some((format!("column {name} of"), *cascades))
            }
            Clause::DropConstraint { name, cascades, .. } => {
                Some((format!("constraint {name} on"), *cascades))
            }
            _ => None,
        });
        let (part, cascades) = removal.unwrap_or_default();
        let needed = format!("{part} {}", describe(table));
        let unlinking = self.unlink(table, &before, Some(&schema), (&needed, cascades))?;
        let edit = if is_entailed { self.plan.entailed_edit(table) } else { self.plan.edit(table) };
        edit.alterations.extend(alterations.into_iter().chain(unlinking));
        edit.computed.extend(computed);
        self.use_types(&table.name, &schema)?;
        self.follow_columns(table, [&before, &schema], cascades)
    }
}

/// Plans a copy of the table that has the same columns, but another partition rule.
fn set_shard_key(table: &Table, options: &Options) -> Result<Option<Action>> {
    let mut schema = schema_to_alter(table)?.alter(&[])?;
    let partition = options.partition(&schema)?;
    if partition == table.partition {
        return Ok(None);
    }
    schema.change = Some(Change::Rekey { target: Box::new(schema.clone()) });
    let (table, computed) = (Arc::clone(table), BTreeMap::new());
    Ok(Some(Action::Alter(Box::new(SchemaChange { table, schema, partition, computed }))))
}

/// Returns the columns that store the result of a query. `names` replace the first of its own.
pub(super) fn columns_of_query(query: &Analyzed, names: &[String]) -> Result<Vec<Column>> {
    let mut names = names.iter();
    let mut columns = Vec::new();
    for (id, output) in (1..=u16::MAX).map(ColumnId).zip(&query.query.outputs) {
        let name = names.next().unwrap_or(&output.name);
        columns.push(Column::new(id, name, output.ty, output.modifier));
    }
    if names.next().is_some() {
        return Err(syntax_error("the table has more column names than the query has columns"));
    }
    Ok(columns)
}

/// Each option is changed by a command of its own, so only one at a time can be atomic.
fn set_options(table: &Table, options: &[TableOption]) -> Result<Option<Action>> {
    let given = Options::read(options)?;
    let names = options.iter().map(|option| option.name.as_str());
    match names.filter(|name| !Options::is_hint(name)).collect::<Vec<_>>().as_slice() {
        [] => Ok(None),
        ["changes"] => {
            Ok(Some(Action::SetFeed { table: table.name.clone(), retention: given.feed }))
        }
        ["shard_key"] => set_shard_key(table, &given),
        ["partition"] => Err(Error::unsupported("changing the option \"partition\"")
            .with_hint("Set the option shard_key instead.")),
        ["typed"] => match &table.schema {
            // This fails during a conversion, which may still be abandoned.
            Some(schema) => schema.alter(&[]).map(|_| None),
            None => {
                let key_name = object_name(&table.bare_name(), "", "pkey");
                Ok(Some(Action::Convert { table: Arc::clone(table), key_name }))
            }
        },
        [name] => Err(Error::unsupported(format_args!("changing the option \"{name}\""))
            .with_hint("Create a table with this option, and copy the rows.")),
        _ => Err(Error::unsupported("changing several options in one statement")),
    }
}
