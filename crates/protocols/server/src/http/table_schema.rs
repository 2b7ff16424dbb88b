//! Describes the schema of a typed table, for gRPC and REST.

use breccia_api::v1;
use breccia_node::Node;
use breccia_schema::{Change, Column, IdentityKind, Key};
use breccia_types::Table;

/// Returns `None` if the table is not typed.
pub(super) fn describe(node: &Node, table: &Table) -> Option<v1::TableSchema> {
    let schema = node.catalog().schema_of(table.id)?;
    let key = schema.key.columns().into_iter().filter_map(|id| schema.column_with_id(id));
    let stored_key = (schema.key == Key::Opaque).then(|| "_key".to_owned());
    let primary_key = key.map(|column| column.name.clone()).chain(stored_key).collect();
    let shard_key = schema.shard_key(table.options.partition);
    let checks = schema
        .checks
        .iter()
        .map(|it| v1::SchemaCheck { name: it.name.clone(), sql: it.sql.clone() });
    let uniques = schema.uniques.iter().filter(|unique| unique.is_on_columns()).map(|unique| {
        let columns = unique.columns.iter().filter_map(|id| schema.column_with_id(*id));
        let columns = columns.map(|column| column.name.clone()).collect();
        v1::SchemaUnique { name: unique.name.clone(), columns }
    });
    let change = match schema.change {
        None => "",
        Some(Change::Convert) => "convert",
        Some(Change::Check { .. }) => "check",
        Some(Change::Rewrite(_) | Change::Rekey { .. }) => "rewrite",
    };
    Some(v1::TableSchema {
        revision: schema.revision,
        columns: schema.columns.iter().map(describe_column).collect(),
        primary_key,
        checks: checks.collect(),
        change: change.to_owned(),
        shard_key: shard_key.iter().map(|column| column.name.clone()).collect(),
        uniques: uniques.collect(),
        keys_follow_template: matches!(schema.key, Key::Template { .. }),
    })
}

fn describe_column(column: &Column) -> v1::SchemaColumn {
    let identity = match column.identity.map(|identity| identity.kind) {
        None => "",
        Some(IdentityKind::Always) => "always",
        Some(IdentityKind::ByDefault) => "by default",
        Some(IdentityKind::Serial) => "serial",
    };
    v1::SchemaColumn {
        name: column.name.clone(),
        sql_type: column.ty.format(column.modifier),
        not_null: column.is_not_null,
        default_sql: column.default.as_ref().map(|it| it.sql.clone()).unwrap_or_default(),
        identity: identity.to_owned(),
    }
}
