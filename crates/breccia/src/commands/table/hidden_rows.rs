//! Warns of rows that fail queries, because their values do not fit the types of their columns.
//!
//! The check is a query, so it agrees with what the nodes accept.

use std::time::Duration;

use breccia_client::{Code, Column, ColumnType, Error};
use breccia_command::client::Server;
use breccia_types::sql_name::{DEFAULT_DATABASE, PUBLIC, SqlName};
use futures::TryStreamExt;
use serde::de::IgnoredAny;

const SAMPLE_ROWS: u32 = 100_000;
/// A table can have more columns than the 1,664 that a query can return.
const QUERY_COLUMNS_MAX: usize = 1_000;
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The rows that are checked.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Extent {
    Sample,
    AllRows,
}

/// Prints a warning if queries on these columns fail, or a note if that cannot be checked.
/// The caller has already changed the table, so a failure of the check is not an error.
pub(crate) async fn warn(server: &Server, table: &str, columns: &[Column], extent: Extent) {
    let check = async {
        for query in queries(table, columns, extent) {
            let rows = server.sql(query).deadline(CHECK_TIMEOUT).rows::<IgnoredAny>();
            rows.try_collect::<Vec<_>>().await?;
        }
        Ok::<_, Error>(())
    };
    let Err(error) = check.await else { return };
    match error.code() {
        Some(Code::UnfitRow) => eprintln!("warning: queries fail on some rows of {table}: {error}"),
        // The node was built without SQL.
        Some(Code::UnknownMethod) => {}
        _ => eprintln!("note: cannot check that the rows of {table} fit its columns: {error}"),
    }
}

/// Returns queries that read the columns, except those that accept any value.
fn queries(table: &str, columns: &[Column], extent: Extent) -> Vec<String> {
    let typed = columns.iter().filter(|column| column.column_type != ColumnType::Json);
    let names: Vec<_> = typed.map(|column| quoted(&column.name)).collect();
    let SqlName { database, schema, name } = SqlName::of(table);
    // The queries of this interface cannot reach another database.
    if database != DEFAULT_DATABASE {
        return Vec::new();
    }
    let table =
        if schema == PUBLIC { quoted(&name) } else { quoted(&schema) + "." + &quoted(&name) };
    let query = |names: &[String]| {
        let counts: Vec<_> = names.iter().map(|name| format!("count({name})")).collect();
        let rows = match extent {
            Extent::Sample => {
                format!("(select {} from {table} limit {SAMPLE_ROWS})", names.join(", "))
            }
            Extent::AllRows => table.clone(),
        };
        format!("select {} from {rows}", counts.join(", "))
    };
    names.chunks(QUERY_COLUMNS_MAX).map(query).collect()
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
