//! The REST routes that create, describe and drop tables.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use breccia_api::{millis, v1};
use breccia_node::{Named, Node};
use breccia_types::table::live_name;
use breccia_types::{Column, RequestError, Retention, Table, TableOptions};
use serde::{Deserialize, Serialize};

use super::extract::{JsonBody, Params, PathParts, Reading};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::table_schema;

/// A table as JSON.
#[derive(Debug, Serialize)]
pub(super) struct TableBody {
    id: u32,
    name: String,
    kind: String,
    partition: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_versions: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_for_ms: Option<u64>,
    columns: Vec<ColumnBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_template: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<v1::TableSchema>,
    /// The retention of the change feed.
    #[serde(skip_serializing_if = "Option::is_none")]
    changes_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<PreviousBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    staged_at_micros: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished_loads: Option<usize>,
    /// The service that owns the table.
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<String>,
}

/// The copy of a table that a rollback would bring back.
#[derive(Debug, Serialize)]
struct PreviousBody {
    id: u32,
    kept_until_micros: i64,
}

/// A column as JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ColumnBody {
    name: String,
    r#type: breccia_types::ColumnType,
    #[serde(default)]
    nullable: bool,
}

impl TableBody {
    pub(super) fn of(node: &Node, table: &Table) -> Self {
        let previous =
            node.replacements().previous_copy(&table.name).map(|(previous, kept_until)| {
                PreviousBody { id: previous.id.get(), kept_until_micros: kept_until.as_micros() }
            });
        let staged = node.replacements().staged_status(table);
        let options = &table.options;
        Self {
            id: table.id.get(),
            name: table.name.clone(),
            kind: options.kind.to_string(),
            partition: options.partition.to_string(),
            ttl_ms: options.ttl.map(millis),
            keep_versions: options.retention.keep_versions,
            keep_for_ms: options.retention.keep_for.map(millis),
            columns: options.columns.iter().map(ColumnBody::from).collect(),
            key_template: options.key_template.clone(),
            schema: table_schema::describe(node, table),
            changes_ms: node.feeds().retention(table).map(millis),
            previous,
            staged_at_micros: staged.map(|staged| staged.staged_at.as_micros()),
            unfinished_loads: staged.map(|staged| staged.unfinished_loads),
            service: node.services().service_of(table),
        }
    }
}

impl From<&Column> for ColumnBody {
    fn from(column: &Column) -> Self {
        Self { name: column.name.clone(), r#type: column.column_type, nullable: column.nullable }
    }
}

impl From<ColumnBody> for Column {
    fn from(column: ColumnBody) -> Self {
        Self { name: column.name, column_type: column.r#type, nullable: column.nullable }
    }
}

/// The options of a new table. Only the request that creates a table has a name among them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OptionsBody<Name = Option<()>> {
    name: Name,
    kind: Option<String>,
    partition: Option<String>,
    ttl_ms: Option<u64>,
    keep_versions: Option<u32>,
    keep_for_ms: Option<u64>,
    #[serde(default)]
    columns: Vec<ColumnBody>,
    key_template: Option<String>,
}

impl<Name> OptionsBody<Name> {
    pub(super) fn into_options(self) -> Result<TableOptions, RequestError> {
        let kind = self.kind.map(|kind| kind.parse()).transpose()?;
        let partition = self.partition.map(|partition| partition.parse()).transpose()?;
        Ok(TableOptions {
            kind: kind.unwrap_or_default(),
            partition: partition.unwrap_or_default(),
            ttl: self.ttl_ms.map(Duration::from_millis),
            retention: Retention {
                keep_versions: self.keep_versions,
                keep_for: self.keep_for_ms.map(Duration::from_millis),
            },
            columns: self.columns.into_iter().map(Column::from).collect(),
            key_template: self.key_template,
        })
    }
}

#[derive(Debug, Serialize)]
pub(super) struct TablesBody {
    tables: Vec<TableBody>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    /// Restricts the list to this table and its copies.
    name: Option<String>,
}

pub(super) async fn list(
    Reading(app): Reading,
    Params(params): Params<ListParams>,
) -> Result<Json<TablesBody>, Problem> {
    let mut tables = app.listed_tables().await?;
    if let Some(name) = params.name.as_deref() {
        tables.retain(|table| table.name == name || live_name(&table.name) == Some(name));
    }
    Ok(Json(TablesBody {
        tables: tables.iter().map(|table| TableBody::of(&app.node, table)).collect(),
    }))
}

pub(super) async fn create(
    app: App,
    JsonBody(body): JsonBody<OptionsBody<String>>,
) -> Result<(StatusCode, Json<TableBody>), Problem> {
    let name = body.name.clone();
    let table = app.node.create_table(&name, body.into_options()?).await?;
    Ok((StatusCode::CREATED, Json(TableBody::of(&app.node, &table))))
}

pub(super) async fn describe(
    Reading(app): Reading,
    PathParts(name): PathParts<String>,
) -> Result<Json<TableBody>, Problem> {
    Ok(Json(TableBody::of(&app.node, &*app.node.catalog().table_now(&name).await?)))
}

#[derive(Debug, Serialize)]
pub(super) struct DroppedBody {
    dropped: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DropParams {
    /// The service that owns the table, which confirms the drop.
    service: Option<String>,
    #[serde(default)]
    keep_grants: bool,
}

pub(super) async fn drop_table(
    app: App,
    PathParts(name): PathParts<String>,
    Params(params): Params<DropParams>,
) -> Result<Json<DroppedBody>, Problem> {
    app.node.catalog().drop_table_of(params.service.as_deref(), &name, params.keep_grants).await?;
    Ok(Json(DroppedBody { dropped: name }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ColumnsBody {
    columns: Vec<ColumnBody>,
    key_template: Option<String>,
}

pub(super) async fn set_columns(
    app: App,
    PathParts(name): PathParts<String>,
    JsonBody(body): JsonBody<ColumnsBody>,
) -> Result<Json<TableBody>, Problem> {
    let columns = body.columns.into_iter().map(Column::from).collect();
    let table = app.node.catalog().describe_columns(&name, columns, body.key_template).await?;
    Ok(Json(TableBody::of(&app.node, &table)))
}

#[derive(Debug, Serialize)]
pub(super) struct CountBody {
    rows: u64,
}

/// The parameters that limit a scan. A count that ignored them would look like that of the range.
#[derive(Debug, Deserialize)]
pub(super) struct CountParams {
    prefix: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

pub(super) async fn count(
    Reading(app): Reading,
    PathParts(name): PathParts<String>,
    Params(range): Params<CountParams>,
) -> Result<Json<CountBody>, Problem> {
    if [range.prefix, range.from, range.to].iter().flatten().any(|bound| !bound.is_empty()) {
        let reason = "this route counts the whole table; to count a range of keys, send the \
                      reduction \"count\" to POST /v1/tables/{table}/reduce"
            .to_owned();
        return Err(RequestError::InvalidArgument { argument: "query", reason }.into());
    }
    let node = &app.node;
    let rows = node.on_table(&name, async |on: Named| node.count(&on.table).await).await?;
    Ok(Json(CountBody { rows }))
}
