//! The REST routes for health checks, metrics and the welcome page.

use axum::Json;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{Html, IntoResponse, Response};
use breccia_types::RequestError;
use serde::Serialize;

use super::problem::Problem;
use crate::http::app::{App, blocking};
use crate::http::console;
use crate::http::metrics::Format;

const WELCOME: &str = "Breccia serves gRPC and REST here.\n\n\
    /console         shows the cluster in a browser\n\
    /openapi.json    describes the REST API\n\
    /v1/tables       lists the tables\n\
    /v1/status       shows the status of this node\n\
    /v1/doctor       lists findings for operators\n\
    /metrics         is for Prometheus\n\
    /health/serving  is for load balancers\n\n\
    gRPC has server reflection: try `grpcurl -plaintext <address> list`.\n";

#[derive(Debug, Serialize)]
pub(super) struct HealthBody {
    status: &'static str,
}

pub(super) async fn welcome(app: App, headers: HeaderMap) -> Response {
    if console::replaces_welcome(&app, &headers) {
        return console::redirect().await.into_response();
    }
    app.page.map_or_else(|| WELCOME.into_response(), |page| Html(page).into_response())
}

/// Succeeds unless a background task has failed, which only a restart repairs.
pub(super) async fn live(app: App) -> Result<Json<HealthBody>, Problem> {
    check_tasks(&app)?;
    Ok(Json(HealthBody { status: "live" }))
}

/// Health checks need no credentials, so they omit the panic's message, which may contain data.
fn check_tasks(app: &App) -> Result<(), Problem> {
    let detail = "a background task has failed, so the node must be restarted; /v1/doctor names it";
    app.node.reports().task_failure().map_or(Ok(()), |_| Err(Problem::not_ready(detail.to_owned())))
}

/// Succeeds if the node has caught up since its start, and can serve some requests.
pub(super) async fn serving(app: App) -> Result<Json<HealthBody>, Problem> {
    app.node.reports().check_serving().map_err(|reason| Problem::not_ready(reason.to_owned()))?;
    Ok(Json(HealthBody { status: "serving" }))
}

/// Succeeds if the node accepts all reads, writes and calls to its services.
pub(super) async fn ready(app: App) -> Result<Json<HealthBody>, Problem> {
    if app.node.is_ready() {
        return Ok(Json(HealthBody { status: "ready" }));
    }
    check_tasks(&app)?;
    let status = app.status().await?;
    let quarantined = status.shards.iter().filter(|shard| shard.quarantined.is_some()).count();
    let detail = match status.read_only {
        Some(reason) => format!("the node is read-only: {reason}"),
        None if app.node.reports().is_disk_hung() => "the node's disk is hung".to_owned(),
        None if quarantined > 0 => {
            format!("{quarantined} shards are out of service; see /v1/doctor for what to do")
        }
        None if app.node.is_closing() => "the node is shutting down".to_owned(),
        None if let Err(reason) = app.node.reports().check_services() => reason.to_owned(),
        None => "some shards have not heard from a leader or a majority in the last few \
                 seconds; /v1/doctor lists them"
            .to_owned(),
    };
    Err(Problem::not_ready(detail))
}

pub(super) async fn metrics(app: App, headers: HeaderMap) -> Result<impl IntoResponse, Problem> {
    let format = Format::negotiate(&headers);
    let registered = std::sync::Arc::clone(&app.metrics);
    let text = blocking(move || registered.text(format)).await?;
    let text = text.map_err(RequestError::internal)?;
    Ok(([(header::CONTENT_TYPE, format.content_type()), (header::VARY, "accept")], text))
}

pub(super) async fn no_such_route(uri: Uri) -> Problem {
    Problem::no_such_route(uri.path())
}

pub(crate) async fn method_not_allowed(method: Method) -> Problem {
    Problem::method_not_allowed(method.as_str())
}
