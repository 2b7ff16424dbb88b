//! Describes Breccia's tables in PostgreSQL's types.

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::catalog::TableIndex;
use breccia_postgres_dialect::{TableColumn, UserTable};
use breccia_postgres_values::{Modifier, Type};
use breccia_types::{ColumnType, Level, Table, TableKind};

use crate::monoids::{NUMBER, StateColumn};
use crate::relation::{Relation, Source, declared_columns};

/// Describes a table and its indexes. No permission is checked.
#[must_use]
pub fn user_table(node: &Node, table: &Arc<Table>) -> UserTable {
    let mut sources = Relation::new(Arc::clone(table), Level::POSTGRES_QUERIES).into_sources();
    for number in StateColumn::all(table) {
        if sources.iter().all(|source| source.name() != number.name) {
            sources.push(Source::Number(number));
        }
    }
    let declares_columns = declared_columns(table).next().is_some();
    let mut columns = Vec::from_iter(sources.iter().map(|it| column(it, declares_columns)));
    columns.sort_by_key(|column| column.is_hidden);
    let indexes = node.indexes_of(table.id).into_iter().map(|index| TableIndex {
        id: index.id.get(),
        columns: index.column_names(),
        name: index.name,
    });
    UserTable {
        id: table.id.get(),
        name: table.name.clone(),
        columns,
        indexes: indexes.collect(),
        is_versioned: table.options.kind == TableKind::Versioned,
    }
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
    let ty = match column_type {
        ColumnType::Boolean => Type::BOOL,
        ColumnType::Integer => Type::INT8,
        ColumnType::Float => Type::FLOAT8,
        ColumnType::Timestamp => Type::TIMESTAMP,
        ColumnType::Date => Type::DATE,
        ColumnType::Text => Type::TEXT,
        ColumnType::Json => Type::JSONB,
        ColumnType::Decimal(decimal) => {
            let digits = [i32::from(decimal.precision()), i32::from(decimal.scale())];
            let modifier = Modifier::new(Type::NUMERIC, &digits).unwrap_or_default();
            return TableColumn { modifier, ..TableColumn::new(name, Type::NUMERIC) };
        }
    };
    TableColumn::new(name, ty)
}
