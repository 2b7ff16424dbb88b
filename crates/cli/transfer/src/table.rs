//! The options and columns of a table, for the commands that load its rows or alter it.

use std::collections::HashSet;

use breccia_client::{Code, Column, ColumnType, Error, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;

use crate::index::definitions;

/// The options of the table, if it is there.
pub async fn existing(server: &Server, name: &str) -> Result<Option<TableOptions>, Failure> {
    match server.table(name).await {
        Ok(table) => Ok(Some(table.description().options.clone())),
        Err(error) if error.code() == Some(Code::UnknownTable) => Ok(None),
        Err(error) => Err(server.failed(error)),
    }
}

/// The names of the columns that a user declared, whose types an import must not change.
pub async fn fixed_columns(
    server: &Server,
    name: &str,
    options: &TableOptions,
) -> Result<HashSet<String>, Failure> {
    if options.columns.is_empty() {
        return Ok(HashSet::new());
    }
    let inferred = server.ask_if_permitted(server.inferred_columns(name)).await?;
    let recorded = inferred.recorded.then_some(inferred.names.as_slice());
    let fixed = options.columns.iter().filter(|column| !is_inferred(options, recorded, column));
    Ok(fixed.map(|column| column.name.clone()).collect())
}

/// Whether an import chose the type of a column. `recorded` is what the table records about that.
pub(crate) fn is_inferred(
    options: &TableOptions,
    recorded: Option<&[String]>,
    column: &Column,
) -> bool {
    match recorded {
        Some(names) => names.contains(&column.name),
        // Earlier releases left only the key template as the sign of an import.
        None => {
            options.key_template.is_some() && !matches!(column.column_type, ColumnType::Decimal(_))
        }
    }
}

/// Replaces the columns of a table, records which of them a user declared, and reports the effects
/// on its indexes. Fails if another client has changed the `old` columns meanwhile.
pub async fn set_columns(
    server: &Server,
    name: &str,
    old: &[Column],
    columns: &[Column],
    fixed: &HashSet<String>,
    key: Option<String>,
) -> Result<(), Error> {
    let names = columns.iter().map(|column| column.name.clone());
    let inferred = names.filter(|name| !fixed.contains(name)).collect();
    // A failure here must not keep an import from declaring the columns of its rows.
    let indexes = definitions::of(server, name).await.unwrap_or_default();
    server.change_inferred_columns(name, Some(old), columns, key, inferred).await?;
    definitions::report_changes(server, name, &indexes).await;
    Ok(())
}
