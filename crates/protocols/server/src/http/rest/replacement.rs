//! The REST routes that stage, publish and roll back tables.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use breccia_api::millis;
use breccia_node::{PublishOptions, Switched};
use breccia_types::TableId;
use serde::{Deserialize, Serialize};

use super::extract::{JsonBody, PathParts};
use super::problem::Problem;
use super::tables::{OptionsBody, TableBody};
use crate::http::app::App;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StageBody {
    options: Option<OptionsBody>,
    #[serde(default)]
    discard: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PublishBody {
    keep_previous_ms: Option<u64>,
    #[serde(default)]
    allow_empty: bool,
    staged_id: Option<TableId>,
    #[serde(default)]
    allow_unfinished: bool,
    #[serde(default)]
    if_absent: bool,
    #[serde(default)]
    discard_writes: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollbackBody {
    previous_id: Option<TableId>,
    #[serde(default)]
    discard_writes: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct SwitchedBody {
    table: TableBody,
    pause_ms: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unfinished_loads: Vec<String>,
}

pub(super) async fn stage(
    app: App,
    PathParts(name): PathParts<String>,
    JsonBody(body): JsonBody<StageBody>,
) -> Result<(StatusCode, Json<TableBody>), Problem> {
    let options = body.options.map(OptionsBody::into_options).transpose()?;
    let staged = app.node.replacements().stage(&name, options, body.discard).await?;
    Ok((StatusCode::CREATED, Json(TableBody::of(&app.node, &staged))))
}

pub(super) async fn publish(
    app: App,
    PathParts(name): PathParts<String>,
    JsonBody(body): JsonBody<PublishBody>,
) -> Result<Json<SwitchedBody>, Problem> {
    let mut options = PublishOptions::default();
    options.keep_previous =
        body.keep_previous_ms.map_or(options.keep_previous, Duration::from_millis);
    (options.allow_empty, options.staged) = (body.allow_empty, body.staged_id);
    options.allow_unfinished = body.allow_unfinished;
    options.if_absent = body.if_absent;
    let replacer = app.node.replacements().discard_writes(body.discard_writes);
    Ok(response(&app, &replacer.publish(&name, options).await?))
}

pub(super) async fn rollback(
    app: App,
    PathParts(name): PathParts<String>,
    JsonBody(body): JsonBody<RollbackBody>,
) -> Result<Json<SwitchedBody>, Problem> {
    let replacer = app.node.replacements().discard_writes(body.discard_writes);
    Ok(response(&app, &replacer.roll_back(&name, body.previous_id).await?))
}

fn response(app: &App, switched: &Switched) -> Json<SwitchedBody> {
    let table = TableBody::of(&app.node, &switched.table);
    let unfinished_loads = switched.unfinished_loads.clone();
    Json(SwitchedBody { table, pause_ms: millis(switched.pause), unfinished_loads })
}
