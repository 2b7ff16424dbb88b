//! The REST routes that show the status of the cluster and let operators change it.

use axum::Json;
use axum::http::StatusCode;
use breccia_api::v1;
use breccia_node::MaintenanceTarget;
use breccia_types::{MemberStatus, RequestError, Right};
use serde::{Deserialize, Serialize};

use super::extract::{JsonBody, PathParts};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::{admin, maintenance, splits};

pub(super) async fn status(app: App) -> Result<Json<v1::NodeStatus>, Problem> {
    Ok(Json(admin::status(&app).await?))
}

pub(super) async fn nodes(app: App) -> Result<Json<v1::NodesResponse>, Problem> {
    check_any_permission(&app)?;
    Ok(Json(admin::nodes(&app).await?))
}

pub(super) async fn shards(app: App) -> Result<Json<v1::ShardsResponse>, Problem> {
    check_any_permission(&app)?;
    Ok(Json(admin::shards(&app).await?))
}

/// Rejects a user without any permission, who has no requests to route. gRPC cannot do the same:
/// the Rust client lists nodes and shards whenever it connects.
fn check_any_permission(app: &App) -> Result<(), RequestError> {
    match app.node.access().signed_in() {
        Some(user) if user.all_grants().next().is_none() => {
            app.node.access().check_right(Right::Observe)
        }
        _ => Ok(()),
    }
}

pub(super) async fn doctor(app: App) -> Result<Json<v1::DoctorResponse>, Problem> {
    Ok(Json(admin::doctor(&app).await?))
}

/// A request to drain a node, or to cancel the drain.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MarkBody {
    leaving: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct MarkedBody {
    id: String,
    leaving: bool,
}

pub(super) async fn mark(
    app: App,
    PathParts(node): PathParts<String>,
    JsonBody(body): JsonBody<MarkBody>,
) -> Result<Json<MarkedBody>, Problem> {
    let status = if body.leaving { MemberStatus::Draining } else { MemberStatus::Active };
    let member = app.node.cluster().mark(&node, status).await?;
    Ok(Json(MarkedBody { id: member.node.to_cluster_name(), leaving: body.leaving }))
}

pub(super) async fn step_down(
    app: App,
    PathParts(node): PathParts<String>,
) -> Result<Json<v1::StepDownResponse>, Problem> {
    Ok(Json(maintenance::step_down(&app, &node, false).await?))
}

pub(super) async fn undo_step_down(
    app: App,
    PathParts(node): PathParts<String>,
) -> Result<Json<v1::StepDownResponse>, Problem> {
    Ok(Json(maintenance::step_down(&app, &node, true).await?))
}

/// The cluster-wide settings.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SettingsBody {
    replicas: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    balance_load: Option<bool>,
}

pub(super) async fn configure(
    app: App,
    JsonBody(body): JsonBody<SettingsBody>,
) -> Result<Json<SettingsBody>, Problem> {
    if body.replicas.is_none() && body.balance_load.is_none() {
        let reason = "it must have `replicas` or `balance_load`".to_owned();
        return Err(RequestError::InvalidArgument { argument: "body", reason }.into());
    }
    if let Some(replicas) = body.replicas {
        app.node.cluster().set_replicas(replicas).await?;
    }
    if let Some(is_enabled) = body.balance_load {
        app.node.cluster().set_load_balancing(is_enabled).await?;
    }
    Ok(Json(SettingsBody {
        replicas: body.replicas.or(app.node.cluster().replicas_wanted()),
        ..body
    }))
}

pub(super) async fn upgrade(app: App) -> Result<Json<v1::UpgradeResponse>, Problem> {
    Ok(Json(admin::upgrade(app.node.cluster().upgrade_status().await?)))
}

pub(super) async fn finish_upgrade(app: App) -> Result<Json<v1::UpgradeResponse>, Problem> {
    Ok(Json(admin::upgrade(app.node.cluster().finish_upgrade().await?)))
}

/// A hypothetical change of the cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanBody {
    #[serde(default)]
    drain: Vec<String>,
    replicas: Option<u32>,
}

pub(super) async fn plan(
    app: App,
    JsonBody(PlanBody { drain, replicas }): JsonBody<PlanBody>,
) -> Result<Json<v1::PlanResponse>, Problem> {
    Ok(Json(maintenance::plan(&app, v1::PlanRequest { drain, replicas }).await?))
}

/// A request to split a shard.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SplitBody {
    shard: String,
    at: Option<u32>,
}

pub(super) async fn split(
    app: App,
    JsonBody(SplitBody { shard, at }): JsonBody<SplitBody>,
) -> Result<Json<v1::SplitResponse>, Problem> {
    Ok(Json(splits::split(&app, v1::SplitRequest { shard, at }).await?))
}

pub(super) async fn split_status(app: App) -> Result<Json<v1::SplitStatusResponse>, Problem> {
    Ok(Json(splits::status(&app).await?))
}

/// A change of the conditions under which shards are split.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SplitPolicyBody {
    above_bytes: Option<u64>,
    shards: Option<u32>,
}

pub(super) async fn set_split_policy(
    app: App,
    JsonBody(SplitPolicyBody { above_bytes, shards }): JsonBody<SplitPolicyBody>,
) -> Result<Json<v1::SplitStatusResponse>, Problem> {
    Ok(Json(splits::set_policy(&app, v1::SplitPolicyRequest { above_bytes, shards }).await?))
}

/// The status code carries the result, for health checks and hooks that cannot read a body.
pub(super) async fn safe_to_stop(
    app: App,
    PathParts(node): PathParts<String>,
) -> Result<(StatusCode, Json<v1::SafeToStopResponse>), Problem> {
    let check = maintenance::safe_to_stop(&app, &node).await?;
    Ok((if check.safe { StatusCode::OK } else { StatusCode::CONFLICT }, Json(check)))
}

pub(super) async fn safe_to_stop_zone(
    app: App,
    PathParts(zone): PathParts<String>,
) -> Result<(StatusCode, Json<v1::SafeToStopResponse>), Problem> {
    let check = maintenance::safe_to_stop_zone(&app, &zone).await?;
    Ok((if check.safe { StatusCode::OK } else { StatusCode::CONFLICT }, Json(check)))
}

/// The length of a maintenance period.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PeriodBody {
    seconds: u64,
}

pub(super) async fn start_node_maintenance(
    app: App,
    PathParts(node): PathParts<String>,
    JsonBody(PeriodBody { seconds }): JsonBody<PeriodBody>,
) -> Result<Json<v1::MaintenanceResponse>, Problem> {
    Ok(Json(maintenance::start_period(&app, MaintenanceTarget::Node(node), seconds).await?))
}

pub(super) async fn end_node_maintenance(
    app: App,
    PathParts(node): PathParts<String>,
) -> Result<Json<v1::MaintenanceResponse>, Problem> {
    Ok(Json(maintenance::end_period(&app, MaintenanceTarget::Node(node)).await?))
}

pub(super) async fn start_zone_maintenance(
    app: App,
    PathParts(zone): PathParts<String>,
    JsonBody(PeriodBody { seconds }): JsonBody<PeriodBody>,
) -> Result<Json<v1::MaintenanceResponse>, Problem> {
    Ok(Json(maintenance::start_period(&app, MaintenanceTarget::Zone(zone), seconds).await?))
}

pub(super) async fn end_zone_maintenance(
    app: App,
    PathParts(zone): PathParts<String>,
) -> Result<Json<v1::MaintenanceResponse>, Problem> {
    Ok(Json(maintenance::end_period(&app, MaintenanceTarget::Zone(zone)).await?))
}

pub(super) async fn list_maintenance(app: App) -> Result<Json<v1::MaintenanceResponse>, Problem> {
    Ok(Json(maintenance::list_periods(&app).await?))
}

/// A request to recover from the loss of nodes.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecoverBody {
    lost: Vec<String>,
    #[serde(default)]
    confirm: bool,
    #[serde(default)]
    empty: bool,
}

pub(super) async fn recover(
    app: App,
    JsonBody(RecoverBody { lost, confirm, empty }): JsonBody<RecoverBody>,
) -> Result<Json<v1::RecoverResponse>, Problem> {
    Ok(Json(maintenance::recover(&app, v1::RecoverRequest { lost, confirm, empty }).await?))
}

/// A request to compare the replicas of a shard.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CheckBody {
    shard: String,
    #[serde(default)]
    repair: bool,
}

pub(super) async fn check(
    app: App,
    JsonBody(CheckBody { shard, repair }): JsonBody<CheckBody>,
) -> Result<Json<v1::CheckResponse>, Problem> {
    Ok(Json(maintenance::check(&app, v1::CheckRequest { shard, repair }).await?))
}
