//! The REST routes for backups and restore drills.

use axum::Json;
use axum::http::StatusCode;
use breccia_api::v1;
use serde::Deserialize;

use super::extract::{JsonBody, Params};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::backups;

pub(super) async fn start(
    app: App,
) -> Result<(StatusCode, Json<v1::StartBackupResponse>), Problem> {
    let number = app.node.backups().start_backup().await?;
    Ok((StatusCode::ACCEPTED, Json(v1::StartBackupResponse { number })))
}

pub(super) async fn list(app: App) -> Result<Json<v1::ListBackupsResponse>, Problem> {
    Ok(Json(backups::backup_list(&app.node.backups().list_backups().await?)))
}

pub(super) async fn status(app: App) -> Result<Json<v1::BackupStatusResponse>, Problem> {
    Ok(Json(backups::status(&app).await?))
}

/// A schedule.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScheduleBody {
    interval_seconds: u64,
    keep_seconds: Option<u64>,
    keep_daily_seconds: Option<u64>,
}

pub(super) async fn set_schedule(
    app: App,
    JsonBody(body): JsonBody<ScheduleBody>,
) -> Result<Json<v1::SetScheduleResponse>, Problem> {
    let ScheduleBody { interval_seconds, keep_seconds, keep_daily_seconds } = body;
    let schedule = v1::BackupSchedule { interval_seconds, keep_seconds, keep_daily_seconds };
    Ok(Json(backups::set_schedule(&app, Some(schedule)).await?))
}

pub(super) async fn remove_schedule(app: App) -> Result<Json<v1::SetScheduleResponse>, Problem> {
    Ok(Json(backups::set_schedule(&app, None).await?))
}

pub(super) async fn drill(app: App) -> Result<(StatusCode, Json<v1::StartDrillResponse>), Problem> {
    let number = app.node.backups().start_drill().await?;
    Ok((StatusCode::ACCEPTED, Json(v1::StartDrillResponse { number })))
}

/// The backup to verify; by default, the newest.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VerifyParams {
    number: Option<u64>,
}

pub(super) async fn verify(
    app: App,
    Params(params): Params<VerifyParams>,
) -> Result<Json<v1::VerifyBackupResponse>, Problem> {
    Ok(Json(backups::verify(&app, params.number).await?))
}

pub(super) async fn cancel(app: App) -> Result<Json<v1::CancelBackupResponse>, Problem> {
    Ok(Json(v1::CancelBackupResponse { number: app.node.backups().cancel_backup().await? }))
}

/// The backup to pin or unpin.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PinParams {
    number: u64,
}

pub(super) async fn pin(
    app: App,
    Params(params): Params<PinParams>,
) -> Result<Json<v1::PinBackupResponse>, Problem> {
    Ok(Json(backups::pin(&app, params.number, true).await?))
}

pub(super) async fn unpin(
    app: App,
    Params(params): Params<PinParams>,
) -> Result<Json<v1::PinBackupResponse>, Problem> {
    Ok(Json(backups::pin(&app, params.number, false).await?))
}
