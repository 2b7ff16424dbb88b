//! Lists and describes tables, as text and as JSON.

use std::time::Duration;

use anyhow::Result;
use breccia_client::{
    Feed, IndexState, PreviousCopy, TableDescription, TableIndex, TableKind, TableOptions,
    TableSchema, Timestamp,
};
use breccia_command::client::Server;
use breccia_command::output::write_line;
use breccia_command::table_view::TableView;
use breccia_command::units::{show_duration, show_second};
use breccia_transfer::index::definitions::{self, IndexDefinition};
use breccia_types::table::live_name;
use serde_json::{Value, json};

/// The facts about tables that their descriptions lack.
struct Details {
    service_indexes: Vec<String>,
    indexes: Vec<TableIndex>,
    feeds: Vec<Feed>,
    previous: Vec<PreviousCopy>,
}

pub(super) async fn list(server: &Server, json: bool) -> Result<()> {
    let mut tables = server.ask(server.tables()).await?;
    let details = Details::of(server).await?;
    if json {
        let documents: Vec<Value> = tables.iter().map(|it| details.document(it)).collect();
        return write_line(&Value::from(documents).to_string());
    }
    tables.extend(details.previous.iter().map(|copy| copy.table.clone()));
    tables.sort_by(|one, other| one.name.cmp(&other.name));
    let mut headings = vec!["name", "kind", "partition", "ttl", "columns"];
    headings.extend((!details.feeds.is_empty()).then_some("changes"));
    let mut view = TableView::new(&headings);
    for TableDescription { name, options, .. } in tables {
        let (kind, retention) = (details.kind(&name, &options.kind), details.retention(&name));
        let ttl = options.ttl.map(show_duration).unwrap_or_default();
        let cells =
            [name, kind, options.partition.to_string(), ttl, options.columns.len().to_string()];
        view.row(cells.into_iter().chain(retention.map(show_duration)));
    }
    write_line(&view.to_string())
}

pub(super) async fn describe(server: &Server, name: &str, count: bool, json: bool) -> Result<()> {
    let table = server.ask(server.table(name)).await?;
    let rows = if count { Some(server.ask(table.count()).await?) } else { None };
    let table = table.description();
    let details = Details::of(server).await?;
    let schema = server.ask_if_permitted(server.table_schema(name)).await?;
    if json {
        let mut document = details.document(table);
        if let Some(members) = document.as_object_mut() {
            members.extend(schema.map(|schema| ("schema".to_owned(), json!(schema))));
            members.extend(rows.map(|rows| ("rows".to_owned(), json!(rows))));
        }
        return write_line(&document.to_string());
    }
    let TableOptions { kind, partition, ttl, retention, columns, key_template } = &table.options;
    let mut view = TableView::new(&["table", &table.name]);
    view.row(["id".to_owned(), table.id.get().to_string()]);
    view.row(["kind".to_owned(), details.kind(name, kind)]);
    view.row(["partition".to_owned(), partition.to_string()]);
    let optional = [
        ("ttl", ttl.map(show_duration)),
        ("keep", retention.keep_versions.map(|versions| format!("{versions} versions"))),
        ("keep for", retention.keep_for.map(show_duration)),
        ("key template", key_template.clone()),
        ("changes", details.retention(name).map(show_duration)),
        ("rollback until", details.kept_until(name).map(|it| show_second(it.as_micros()))),
        ("rows", rows.map(|rows| rows.to_string())),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            view.row([name.to_owned(), value]);
        }
    }
    for index in details.indexes_of(name) {
        let remark = if index.state() == IndexState::Disabled { " (disabled)" } else { "" };
        view.row(["index".to_owned(), format!("{}{remark}", definitions::label(index))]);
    }
    if let Some(schema) = schema {
        return describe_typed(view, schema);
    }
    write_line(&view.to_string())?;
    if !columns.is_empty() {
        let mut view = TableView::new(&["column", "type"]);
        for column in columns {
            view.row([column.name.as_str(), &column.column_type.to_string()]);
        }
        write_line(&format!("\n{view}"))?;
    }
    Ok(())
}

/// Adds the constraints to the facts about a table, and prints them with its columns.
fn describe_typed(mut facts: TableView, schema: TableSchema) -> Result<()> {
    let key = schema.primary_key.join(", ");
    facts.row(["primary key", if key.is_empty() { "none" } else { key.as_str() }]);
    if !schema.shard_key.is_empty() {
        facts.row(["shard key".to_owned(), schema.shard_key.join(", ")]);
    }
    for unique in schema.uniques {
        facts.row(["unique".to_owned(), format!("{}: {}", unique.name, unique.columns.join(", "))]);
    }
    for check in schema.checks {
        facts.row(["check".to_owned(), format!("{}: {}", check.name, check.sql)]);
    }
    if !schema.change.is_empty() {
        facts.row(["schema change".to_owned(), format!("in its {} phase", schema.change)]);
    }
    let mut columns = TableView::new(&["column", "type", "nullable", "default"]);
    for column in schema.columns {
        let nullable = if column.not_null { "not null" } else { "" }.to_owned();
        let default = match column.identity.as_str() {
            "" => column.default_sql,
            kind => format!("identity ({kind})"),
        };
        columns.row([column.name, column.sql_type, nullable, default]);
    }
    write_line(&format!("{facts}\n\n{columns}"))
}

impl Details {
    async fn of(server: &Server) -> Result<Self> {
        Ok(Self {
            service_indexes: server.ask_if_permitted(server.indexes()).await?.names,
            indexes: server.ask_if_permitted(server.all_table_indexes().definitions_only()).await?,
            feeds: server.ask_if_permitted(server.feeds()).await?,
            previous: server.ask_if_permitted(server.previous_copies()).await?,
        })
    }

    fn is_index(&self, name: &str) -> bool {
        self.service_indexes.iter().any(|index| index == name)
    }

    fn indexes_of(&self, name: &str) -> impl Iterator<Item = &TableIndex> {
        self.indexes.iter().filter(move |index| index.table == name)
    }

    fn kind(&self, name: &str, kind: &TableKind) -> String {
        if self.is_index(name) { "index".to_owned() } else { kind.to_string() }
    }

    fn retention(&self, name: &str) -> Option<Duration> {
        self.feeds.iter().find(|feed| feed.table == name).map(|feed| feed.retention)
    }

    fn kept_until(&self, name: &str) -> Option<Timestamp> {
        let copy = self.previous.iter().find(|copy| live_name(&copy.table.name) == Some(name));
        copy.map(|copy| copy.kept_until)
    }

    /// A table as a JSON document, with a member for each detail that applies to it.
    fn document(&self, table: &TableDescription) -> Value {
        let (mut document, name) = (document(table), &table.name);
        let indexes: Vec<_> = self.indexes_of(name).map(IndexDefinition::from).collect();
        let details = [
            ("indexes", (!indexes.is_empty()).then(|| json!(indexes))),
            ("index", self.is_index(name).then(|| json!(true))),
            ("changes_ms", self.retention(name).map(|it| json!(it.as_millis()))),
            ("previous_kept_until_micros", self.kept_until(name).map(|it| json!(it.as_micros()))),
        ];
        if let Some(members) = document.as_object_mut() {
            members
                .extend(details.into_iter().filter_map(|(name, it)| Some((name.to_owned(), it?))));
        }
        document
    }
}

/// A table as a JSON document.
pub(crate) fn document(table: &TableDescription) -> Value {
    let TableOptions { kind, partition, ttl, retention, columns, key_template } = &table.options;
    let columns = columns.iter().map(|column| {
        json!({
            "name": column.name,
            "type": column.column_type,
            "nullable": column.nullable,
        })
    });
    json!({
        "id": table.id.get(),
        "name": table.name,
        "kind": kind.to_string(),
        "partition": partition.to_string(),
        "ttl_ms": ttl.map(|ttl| ttl.as_millis()),
        "keep_versions": retention.keep_versions,
        "keep_for_ms": retention.keep_for.map(|keep_for| keep_for.as_millis()),
        "key_template": key_template,
        "columns": columns.collect::<Vec<_>>(),
    })
}
