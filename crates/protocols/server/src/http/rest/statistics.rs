//! The REST routes for statistics of tables and requests, and for compactions.

use axum::Json;
use breccia_api::v1;
use breccia_node::inspect::{Period, Span};
use serde::{Deserialize, Serialize};

use super::extract::{JsonBody, Params, PathParts};
use super::octets::Octets;
use super::problem::Problem;
use crate::http::app::App;
use crate::http::statistics;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StatsParams {
    table: Option<String>,
    #[serde(default)]
    exact: bool,
}

pub(super) async fn stats(
    app: App,
    Params(StatsParams { table, exact }): Params<StatsParams>,
) -> Result<Json<v1::StatsResponse>, Problem> {
    Ok(Json(statistics::stats(&app, v1::StatsRequest { table, exact }).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CompactBody {
    #[serde(default)]
    prefix: Octets,
    shard: Option<String>,
}

pub(super) async fn compact(
    app: App,
    PathParts(table): PathParts<String>,
    JsonBody(CompactBody { prefix, shard }): JsonBody<CompactBody>,
) -> Result<Json<v1::CompactResponse>, Problem> {
    Ok(Json(
        statistics::compact(&app, v1::CompactRequest { table, prefix: prefix.0, shard }).await?,
    ))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LimitParams {
    pub(super) limit: Option<u32>,
}

pub(super) async fn slow(
    app: App,
    Params(LimitParams { limit }): Params<LimitParams>,
) -> Result<Json<v1::SlowRequestsResponse>, Problem> {
    Ok(Json(statistics::slow(&app, v1::SlowRequestsRequest { limit }).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BusyParams {
    table: Option<String>,
    limit: Option<u32>,
}

pub(super) async fn busy(
    app: App,
    Params(BusyParams { table, limit }): Params<BusyParams>,
) -> Result<Json<v1::BusyKeysResponse>, Problem> {
    Ok(Json(statistics::busy(&app, v1::BusyKeysRequest { table, limit }).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TrafficParams {
    #[serde(default)]
    span: Span,
    node: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct TrafficBody {
    now_micros: i64,
    span_seconds: u64,
    period_seconds: u64,
    periods: Vec<PeriodBody>,
    missing: Vec<v1::MissingPart>,
}

#[derive(Debug, Serialize)]
struct PeriodBody {
    start_micros: u64,
    reads: u64,
    writes: u64,
    median_micros: u64,
    p99_micros: u64,
}

pub(super) async fn traffic(
    app: App,
    Params(TrafficParams { span, node }): Params<TrafficParams>,
) -> Result<Json<TrafficBody>, Problem> {
    let traffic = app.node.statistics().traffic(span, node).await?;
    let body = |period: &Period| PeriodBody {
        start_micros: period.start_seconds.saturating_mul(1_000_000),
        reads: period.reads,
        writes: period.writes,
        median_micros: period.latency_micros(50),
        p99_micros: period.latency_micros(99),
    };
    Ok(Json(TrafficBody {
        now_micros: app.node.clock().now().as_micros(),
        span_seconds: span.seconds(),
        period_seconds: span.period_seconds(),
        periods: traffic.items.iter().map(body).collect(),
        missing: statistics::missing(traffic.missing),
    }))
}
