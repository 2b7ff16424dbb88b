//! The REST routes for the PostgreSQL connections of the cluster.

use axum::Json;
use breccia_api::v1;
use serde::Deserialize;

use super::extract::{JsonBody, PathParts};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::clients;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InterruptBody {
    #[serde(default)]
    terminate: bool,
}

pub(super) async fn list(app: App) -> Result<Json<v1::ConnectionsResponse>, Problem> {
    Ok(Json(clients::list(&app).await?))
}

pub(super) async fn interrupt(
    app: App,
    PathParts(process_id): PathParts<i32>,
    JsonBody(InterruptBody { terminate }): JsonBody<InterruptBody>,
) -> Result<Json<v1::InterruptResponse>, Problem> {
    Ok(Json(clients::interrupt(&app, v1::InterruptRequest { process_id, terminate }).await?))
}
