//! Warns of rows that fail queries, because their values do not fit the types of their columns.
//!
//! The check is a query, so it agrees with what the nodes accept.

use std::time::Duration;

use breccia_client::{Code, Column, ColumnType};
use breccia_command::client::Server;
use futures::TryStreamExt;
use serde::de::IgnoredAny;

const SAMPLE_ROWS: u32 = 100_000;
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
    let Some(query) = query(table, columns, extent) else { return };
    let rows = server.sql(query).deadline(CHECK_TIMEOUT).rows::<IgnoredAny>();
    let Err(error) = rows.try_collect::<Vec<_>>().await else { return };
    match error.code() {
        Some(Code::UnfitRow) => eprintln!("warning: queries fail on some rows of {table}: {error}"),
        // The node was built without SQL.
        Some(Code::UnknownMethod) => {}
        _ => eprintln!("note: cannot check that the rows of {table} fit its columns: {error}"),
    }
}

/// Returns a query that reads the columns, or `None` if they accept any value.
fn query(table: &str, columns: &[Column], extent: Extent) -> Option<String> {
    let counts: Vec<_> = columns
        .iter()
        .filter(|column| column.column_type != ColumnType::Json)
        .map(|column| format!("count({})", quoted(&column.name)))
        .collect();
    if counts.is_empty() {
        return None;
    }
    let rows = match extent {
        Extent::Sample => format!("(select * from {} limit {SAMPLE_ROWS})", quoted(table)),
        Extent::AllRows => quoted(table),
    };
    Some(format!("select {} from {rows}", counts.join(", ")))
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
