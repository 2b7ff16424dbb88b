//! Describes Breccia's tables in PostgreSQL's types, and detects outdated descriptions.

use std::sync::Arc;

use breccia_lookup::{NUMBER, StateColumn, modifier_of, type_of};
use breccia_node::Node;
use breccia_postgres_dialect::catalog::TableIndex;
use breccia_postgres_dialect::{TableColumn, Unlisted, UserTable};
use breccia_postgres_values::{Error, SqlState, Type};
use breccia_schema::{Key, Schema};
use breccia_types::{ColumnType, FunctionKind, Table, TableKind};
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::registry::FunctionRegistry;

use super::errors::raised;
use crate::relation::{KEY, Relation, Source, VALUE, VERSION, declared_columns};
use crate::session;
use crate::typed::Schemas;

/// Describes a table and its indexes. No permission is checked.
#[must_use]
pub fn user_table(node: &Node, table: &Arc<Table>) -> UserTable {
    let indexes = node.catalog().listed_indexes(table.id).into_iter().map(|index| TableIndex {
        id: index.id.get(),
        columns: index.columns,
        name: index.name,
    });
    let schema = node.catalog().schema_of(table.id);
    UserTable {
        id: table.id.get(),
        name: table.name.clone(),
        columns: columns(table, schema.as_ref()),
        indexes: indexes.collect(),
        is_versioned: table.options.kind == TableKind::Versioned,
        is_monoid: matches!(table.options.kind, TableKind::Monoid(_)),
        is_of_service: node.services().service_of(table).is_some(),
        partition: table.options.partition,
        schema,
    }
}

/// Describes the previous copies that the node's caller may see, and the reduce functions.
#[must_use]
pub fn unlisted(node: &Node) -> Unlisted {
    let copies = node.replacements().previous_copies().into_iter();
    let mut functions = node.functions().known_functions();
    functions.retain(|it| it.kind == FunctionKind::Reduce && !is_engine_function(&it.name));
    Unlisted {
        previous_copies: copies.map(|(it, _)| Arc::new(user_table(node, &Arc::new(it)))).collect(),
        aggregates: functions.iter().map(|function| function.name.clone()).collect(),
    }
}

/// Whether the engine would call one of its own functions by this name.
fn is_engine_function(name: &str) -> bool {
    let is_known = |state: &SessionState| state.udaf(name).is_ok() || state.udwf(name).is_ok();
    name.starts_with("pg_") || session::shared().is_ok_and(is_known)
}

/// Fails unless the tables still have the columns for which a query was translated. They can change
/// after a portal is bound, while the query waits for its turn, and before it restarts.
pub(crate) fn check_tables(
    described: &[Arc<UserTable>],
    tables: &[Arc<Table>],
    schemas: &Schemas,
) -> Result<()> {
    for description in described {
        let name = &description.name;
        let Some(table) = tables.iter().find(|table| table.name == *name) else {
            let message = format!("relation \"{name}\" does not exist");
            return Err(raised(Error::new(SqlState::UNDEFINED_TABLE, message)));
        };
        if !keeps_columns(table, schemas.get(&table.id), description) {
            let message = format!("the columns of \"{name}\" changed while the query started");
            let error = Error::new(SqlState::SERIALIZATION_FAILURE, message);
            return Err(raised(error.with_hint("Run the statement again.")));
        }
    }
    Ok(())
}

/// Returns whether a table has all columns of an earlier description, with the same types.
fn keeps_columns(
    table: &Arc<Table>,
    schema: Option<&Arc<Schema>>,
    description: &UserTable,
) -> bool {
    // Every lookup runs this check, so the usual case allocates nothing.
    let mut declared = declared_columns(table);
    let is_declared = |old: &TableColumn| {
        [KEY, VERSION, VALUE].contains(&old.name.as_str())
            || declared.next().is_some_and(|new| {
                new.name == old.name
                    && type_of(new.column_type) == old.ty
                    && modifier_of(new.column_type) == old.modifier
            })
    };
    if schema == description.schema.as_ref()
        && (schema.is_some() || description.columns.iter().all(is_declared))
    {
        return true;
    }
    let current = columns(table, schema);
    description.columns.iter().all(|old| {
        current
            .iter()
            .any(|new| new.name == old.name && new.ty == old.ty && new.modifier == old.modifier)
    })
}

fn columns(table: &Arc<Table>, schema: Option<&Arc<Schema>>) -> Vec<TableColumn> {
    let Some(schema) = schema else { return untyped_columns(table) };
    let own = schema.columns.iter().map(|column| TableColumn {
        modifier: column.modifier,
        is_nullable: !column.is_not_null,
        ..TableColumn::new(&column.name, column.ty)
    });
    let version = (table.options.kind == TableKind::Versioned).then_some(Source::Version);
    let others = [Source::Key].into_iter().chain(version).chain([Source::Value]);
    let others = others.map(|source| TableColumn {
        is_hidden: source != Source::Key || schema.key != Key::Opaque,
        ..column(&source, true)
    });
    own.chain(others).collect()
}

fn untyped_columns(table: &Arc<Table>) -> Vec<TableColumn> {
    let mut sources = Relation::new(Arc::clone(table)).into_sources();
    for number in StateColumn::all(table) {
        if sources.iter().all(|source| source.name() != number.name) {
            sources.push(Source::Number(number));
        }
    }
    let declares_columns = declared_columns(table).next().is_some();
    let mut columns = Vec::from_iter(sources.iter().map(|it| column(it, declares_columns)));
    columns.sort_by_key(|column| column.is_hidden);
    columns
}

fn column(source: &Source, declares_columns: bool) -> TableColumn {
    let name = source.name();
    let required = |ty| TableColumn { is_nullable: false, ..TableColumn::new(name, ty) };
    match source {
        Source::Member(member) => typed(name, member.column_type),
        Source::Number(number) => {
            TableColumn { is_hidden: name != NUMBER, ..typed(name, number.column_type) }
        }
        Source::Version => required(Type::TIMESTAMPTZ),
        Source::Value => TableColumn { is_hidden: declares_columns, ..required(Type::TEXT) },
        _ => required(Type::TEXT),
    }
}

fn typed(name: &str, column_type: ColumnType) -> TableColumn {
    TableColumn {
        modifier: modifier_of(column_type),
        ..TableColumn::new(name, type_of(column_type))
    }
}
