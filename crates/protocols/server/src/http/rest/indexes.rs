//! The REST routes that create, list and drop the indexes of tables.

use axum::Json;
use axum::http::StatusCode;
use breccia_api::v1;
use serde::Deserialize;

use super::extract::{JsonBody, PathParts, Reading};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::indexes;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CreateBody {
    columns: Vec<String>,
    name: Option<String>,
}

pub(super) async fn create(
    app: App,
    PathParts(table): PathParts<String>,
    JsonBody(CreateBody { columns, name }): JsonBody<CreateBody>,
) -> Result<(StatusCode, Json<v1::CreateIndexResponse>), Problem> {
    let response = indexes::create(&app, v1::CreateIndexRequest { table, columns, name }).await?;
    let status = if response.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(response)))
}

pub(super) async fn list(
    Reading(app): Reading,
    PathParts(table): PathParts<String>,
) -> Result<Json<v1::ListIndexesResponse>, Problem> {
    let request = v1::ListIndexesRequest { table: Some(table), definitions_only: false };
    Ok(Json(indexes::list(&app, request).await?))
}

pub(super) async fn list_all(
    Reading(app): Reading,
) -> Result<Json<v1::ListIndexesResponse>, Problem> {
    Ok(Json(indexes::list(&app, v1::ListIndexesRequest::default()).await?))
}

pub(super) async fn drop_index(
    app: App,
    PathParts((table, name)): PathParts<(String, String)>,
) -> Result<Json<v1::DropIndexResponse>, Problem> {
    Ok(Json(indexes::drop_index(&app, v1::DropIndexRequest { table, name }).await?))
}
