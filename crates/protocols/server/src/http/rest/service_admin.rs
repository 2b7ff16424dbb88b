//! The REST routes for stored calls and schema checks.

use axum::Json;
use breccia_api::v1;
use breccia_toolkit::{CallFilter, HistoryFilter, Release};
use serde::Deserialize;

use super::extract::{JsonBody, Params};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::service_admin;

pub(super) async fn list_calls(
    app: App,
    Params(filter): Params<CallFilter>,
) -> Result<Json<v1::DescribeCallsResponse>, Problem> {
    Ok(Json(service_admin::list_calls(&app, filter).await?))
}

pub(super) async fn call_history(
    app: App,
    Params(filter): Params<HistoryFilter>,
) -> Result<Json<v1::CallHistoryResponse>, Problem> {
    Ok(Json(service_admin::call_history(&app, filter).await?))
}

pub(super) async fn method_faults(app: App) -> Json<v1::MethodFaultsResponse> {
    Json(service_admin::method_faults(&app).await)
}

/// Rejects query parameters. A condition that was put there by mistake would otherwise be ignored,
/// and the request would change more calls than intended.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryParams {}

pub(super) async fn retry_calls(
    app: App,
    Params(RetryParams {}): Params<RetryParams>,
    JsonBody(filter): JsonBody<CallFilter>,
) -> Result<Json<v1::RetryMethodResponse>, Problem> {
    Ok(Json(service_admin::retry_calls(&app, filter).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DropParams {
    /// Also sends the `or_else` call of each dropped call.
    #[serde(default)]
    refuse: bool,
    /// Also drops effects that are running.
    #[serde(default)]
    force: bool,
}

pub(super) async fn drop_calls(
    app: App,
    Params(params): Params<DropParams>,
    JsonBody(filter): JsonBody<CallFilter>,
) -> Result<Json<v1::ChangeCallsResponse>, Problem> {
    Ok(Json(service_admin::drop_calls(&app, filter, params.refuse, params.force).await?))
}

pub(super) async fn resume_effects(app: App) -> Result<Json<v1::ResumeEffectsResponse>, Problem> {
    Ok(Json(service_admin::resume_effects(&app).await?))
}

pub(super) async fn check_release(
    app: App,
    JsonBody(release): JsonBody<Release>,
) -> Result<Json<v1::CheckReleaseResponse>, Problem> {
    Ok(Json(service_admin::check_release(&app, release).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AcceptParams {
    /// The name of the conflict.
    conflict: String,
}

pub(super) async fn accept_conflict(
    app: App,
    Params(params): Params<AcceptParams>,
    JsonBody(release): JsonBody<Release>,
) -> Result<Json<v1::AcceptConflictResponse>, Problem> {
    Ok(Json(service_admin::accept_conflict(&app, release, params.conflict).await?))
}
