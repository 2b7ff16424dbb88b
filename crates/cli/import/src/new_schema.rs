//! Creates the typed table of `--typed`, with the types that a first reading of the files has found.

use anyhow::{Context, Result};
use breccia_client::{Column, ColumnType, TableKind, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::progress;
use breccia_schema::{Key, Schema, Type};
use breccia_transfer::table::existing;

use super::keys::Keys;
use super::reading::{AllRows, THREAD_FAILED};
use super::table;
use super::{Import, NOTHING, Omissions, Report, Sources};

impl Import {
    /// Imports the files into a typed table, which is created if necessary.
    pub(super) async fn run_typed(
        mut self,
        sources: Sources,
        omissions: &Omissions,
        server: &Server,
    ) -> Result<Report> {
        let name = self.table.clone();
        let keys = self.key.as_ref().map(|key| Keys::parse(key, None)).transpose()?;
        let key = Vec::from_iter(keys.iter().flat_map(Keys::primary_key).flatten());
        let is_new = existing(server, &name).await?.is_none();
        if is_new {
            self.create_typed(&sources, &key, server).await?;
        }
        let Some(typed) = server.ask_if_permitted(server.table_schema(&name)).await? else {
            let message = format!(
                "table {name:?} is not typed: omit --typed, or convert it with `alter table {name} \
                 set (typed = true)`"
            );
            return Err(Failure::fix(message).into());
        };
        if !key.is_empty() && typed.primary_key == key {
            self.key = None;
        }
        let report = self.run(sources, omissions, server).await;
        if is_new && !report.as_ref().is_ok_and(|report| report.rows > 0) {
            let dropped = table::drop_if_empty(server, &name).await;
            // The first failure is the one to report.
            dropped.or_else(|error| if report.is_err() { Ok(()) } else { Err(error) })?;
        }
        report
    }

    async fn create_typed(&self, sources: &Sources, key: &[String], server: &Server) -> Result<()> {
        if sources.has_pipe() || matches!(sources, Sources::Databases(_)) {
            let message = "--typed reads its files twice, so it cannot create a table from a pipe \
                           or a RocksDB database: use a file, or create the table with SQL";
            return Err(Failure::usage(message).into());
        }
        let bar = progress::bytes(None, "reading types");
        let rules = self.schema(Vec::new());
        let mut rows = self.clone().open_sources(sources.clone(), rules, bar.clone()).await?;
        let reading = tokio::task::spawn_blocking(move || -> Result<Box<dyn AllRows>> {
            while rows.next()?.is_some() {}
            Ok(rows)
        });
        let rows = reading.await.context(THREAD_FAILED)?.context(NOTHING)?;
        bar.finish_and_clear();
        let schema = columns_of(rows.as_ref()).and_then(|it| schema_of(&self.table, it, key));
        let schema = schema.context(NOTHING)?;
        let kind = if self.version.is_some() { TableKind::Versioned } else { TableKind::Plain };
        let options =
            TableOptions { kind, partition: schema.default_partition(), ..TableOptions::default() };
        let definition = serde_json::json!({ "schema": schema, "counters": [] }).to_string();
        server.ask(server.create_from_schema(&self.table, &options, definition)).await?;
        Ok(())
    }
}

/// Returns the columns in the order of the files. One that has no value is text.
fn columns_of(rows: &dyn AllRows) -> Result<Vec<Column>, Failure> {
    let mut found = rows.columns().filter(|columns| !columns.is_empty()).ok_or_else(|| {
        Failure::fix("--typed needs at least one row, and every row must consist of named columns")
    })?;
    let mut columns = Vec::from_iter(rows.new_names().into_iter().map(|name| {
        let at = found.iter().position(|column| column.name == name);
        at.map_or(Column { name, column_type: ColumnType::Text, nullable: true }, |at| {
            found.remove(at)
        })
    }));
    columns.append(&mut found);
    Ok(columns)
}

fn schema_of(table: &str, columns: Vec<Column>, key: &[String]) -> Result<Schema, Failure> {
    let invalid = |error: breccia_schema::Error| {
        let hint = error.hint().map(|hint| format!("; {hint}")).unwrap_or_default();
        Failure::fix(format!("--typed cannot create the table: {}{hint}", error.message()))
    };
    let options = TableOptions { columns, ..TableOptions::default() };
    let mut schema = Schema::converting(&options).map_err(invalid)?;
    // Like an untyped table, this accepts offsets, and reads a time without one as UTC.
    for column in schema.columns.iter_mut().filter(|column| column.ty == Type::TIMESTAMP) {
        column.ty = Type::TIMESTAMPTZ;
    }
    let id_of = |name: &String| {
        let missing = || Failure::fix(format!("--key names {name:?}, which is not a column"));
        schema.column(name).map(|column| column.id).ok_or_else(missing)
    };
    let key = match key.iter().map(id_of).collect::<Result<Vec<_>, _>>()? {
        columns if columns.is_empty() => Key::Generated,
        columns => Key::Columns { name: format!("{table}_pkey"), columns },
    };
    Schema::new(schema.columns, Vec::new(), key).map_err(invalid)
}
