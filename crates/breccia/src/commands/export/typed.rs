//! Keeps the export of a typed table in a form that an import restores exactly.

use std::collections::HashMap;

use breccia_client::TableSchema;
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_node::typed::RestoredSchema;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::json;

/// Returns the schema of a typed table, unless its rows have different forms at the moment.
pub(super) async fn settled_schema(
    server: &Server,
    table: &str,
) -> Result<Option<TableSchema>, Failure> {
    let schema = server.ask_if_permitted(server.table_schema(table)).await?;
    if schema.as_ref().is_some_and(|schema| schema.change == "rewrite") {
        return Err(altered(table));
    }
    Ok(schema)
}

/// Fails if the table's rows may have been rewritten since it had the schema `earlier`.
pub(super) async fn check_unchanged(
    server: &Server,
    table: &str,
    earlier: Option<&TableSchema>,
) -> Result<(), Failure> {
    let Some(earlier) = earlier else { return Ok(()) };
    match settled_schema(server, table).await? {
        Some(schema) if schema.revision != earlier.revision => Err(altered(table)),
        _ => Ok(()),
    }
}

fn altered(table: &str) -> Failure {
    Failure::fix(format!(
        "the export overlaps a schema change of table {table:?}, so its rows could have different \
         columns; export the table again when `alter table` has finished"
    ))
}

/// The columns whose absent members an import would replace with defaults.
#[derive(Default)]
pub(crate) struct Defaulted(Vec<String>);

impl Defaulted {
    pub(super) fn of(schema: &TableSchema) -> Self {
        let columns = schema.columns.iter().filter(|it| !it.not_null && !it.default_sql.is_empty());
        Self(columns.map(|column| column.name.clone()).collect())
    }

    pub(crate) fn of_backup(restored: &RestoredSchema) -> Self {
        let columns = restored.schema.columns.iter();
        let columns = columns.filter(|it| !it.is_not_null && it.default.is_some());
        Self(columns.map(|column| column.name.clone()).collect())
    }

    /// Adds an explicit null for each of these columns that a row lacks.
    pub(super) fn with_nulls(&self, row: Bytes) -> Bytes {
        if self.0.is_empty() {
            return row;
        }
        let Ok(members) = serde_json::from_slice::<HashMap<String, IgnoredAny>>(&row) else {
            return row;
        };
        let absent = self.0.iter().filter(|name| !members.contains_key(*name));
        let nulls = Vec::from_iter(absent.map(|name| format!("{}:null", json!(name)))).join(",");
        if nulls.is_empty() {
            return row;
        }
        let end = format!("{}{nulls}}}", if members.is_empty() { "" } else { "," });
        let start = row.trim_ascii_end().strip_suffix(b"}").unwrap_or_default();
        [start, end.as_bytes()].concat().into()
    }
}
