//! Plans, stop checks, maintenance periods, recoveries and comparisons of replicas, as the messages
//! that gRPC sends and REST writes as JSON.

use std::time::Duration;

use breccia_api::v1;
use breccia_node::check::Verdict;
use breccia_node::{
    LoadReport, Maintenance, MaintenancePeriod, MaintenanceScope, MaintenanceTarget, PlanOptions,
    RecoverOptions,
};
use breccia_types::{Member, RequestError, ShardId, Timestamp};

use super::app::App;

pub(super) async fn plan(
    app: &App,
    request: v1::PlanRequest,
) -> Result<v1::PlanResponse, RequestError> {
    let mut options = PlanOptions::default();
    options.drain = request.drain;
    options.replicas = request.replicas.map(|count| u8::try_from(count).unwrap_or(u8::MAX));
    let plan = app.node.cluster().plan(options).await?;
    let moves = plan.moves.iter().map(|step| {
        let unknown = || Member { node: step.node, ..Member::default() };
        v1::PlannedMove {
            shard: step.shard.to_string(),
            action: step.action.name().to_owned(),
            node: Some(name(&app.node.member(step.node).unwrap_or_else(unknown))),
        }
    });
    let stuck = plan.stuck.into_iter();
    let stuck = stuck.map(|(shard, reason)| v1::StuckShard { shard: shard.to_string(), reason });
    Ok(v1::PlanResponse {
        moves: moves.collect(),
        stuck: stuck.collect(),
        replicas_min: u32::try_from(plan.replicas_min).unwrap_or(u32::MAX),
        copied_bytes: plan.copied_bytes,
        seconds_min: plan.duration_min.as_secs(),
        load: plan.load.map(|load| load_report(app, load)),
    })
}

fn load_report(app: &App, load: LoadReport) -> v1::LoadReport {
    let nodes = load.nodes.iter().map(|leader| {
        let unknown = || Member { node: leader.node, ..Member::default() };
        v1::LeaderLoad {
            node: Some(name(&app.node.member(leader.node).unwrap_or_else(unknown))),
            leaders: u32::try_from(leader.leaders).unwrap_or(u32::MAX),
            requests_per_second: leader.requests_per_second,
        }
    });
    let actions = load.actions.into_iter().map(|action| v1::LoadAction {
        seconds_ago: action.age.as_secs(),
        description: action.description,
    });
    v1::LoadReport {
        enabled: load.is_enabled,
        nodes: nodes.collect(),
        notes: load.notes,
        actions: actions.collect(),
    }
}

pub(super) async fn safe_to_stop(
    app: &App,
    node: &str,
) -> Result<v1::SafeToStopResponse, RequestError> {
    let check = app.node.cluster().check_stop(node).await?;
    Ok(v1::SafeToStopResponse {
        node: Some(name(&check.member)),
        safe: check.is_safe(),
        backup: check.backup,
        longest_query_seconds: check.longest_query_seconds,
        needed_by: check.needed_by.iter().map(ToString::to_string).collect(),
        unavailable: check.unavailable.iter().map(name).collect(),
    })
}

pub(super) async fn safe_to_stop_zone(
    app: &App,
    zone: &str,
) -> Result<v1::SafeToStopResponse, RequestError> {
    let check = Maintenance::new(&app.node).check_zone_stop(zone).await?;
    Ok(v1::SafeToStopResponse {
        node: None,
        safe: check.is_safe(),
        backup: check.backup,
        longest_query_seconds: check.longest_query_seconds,
        needed_by: check.needed_by.iter().map(ToString::to_string).collect(),
        unavailable: check.unavailable.iter().map(name).collect(),
    })
}

pub(super) async fn start_period(
    app: &App,
    target: MaintenanceTarget,
    seconds: u64,
) -> Result<v1::MaintenanceResponse, RequestError> {
    let periods = Maintenance::new(&app.node).start(target, Duration::from_secs(seconds)).await?;
    Ok(describe_periods(app, periods))
}

pub(super) async fn end_period(
    app: &App,
    target: MaintenanceTarget,
) -> Result<v1::MaintenanceResponse, RequestError> {
    Ok(describe_periods(app, Maintenance::new(&app.node).end(target).await?))
}

pub(super) async fn list_periods(app: &App) -> Result<v1::MaintenanceResponse, RequestError> {
    Ok(describe_periods(app, Maintenance::new(&app.node).periods().await?))
}

fn describe_periods(app: &App, periods: Vec<MaintenancePeriod>) -> v1::MaintenanceResponse {
    let members = app.node.members();
    let periods = periods.into_iter().map(|period| v1::MaintenancePeriod {
        nodes: members.iter().filter(|member| period.scope.covers(member)).map(name).collect(),
        zone: match period.scope {
            MaintenanceScope::Zone(zone) => Some(zone),
            MaintenanceScope::Node(_) => None,
        },
        since_micros: period.since.as_micros(),
        until_micros: period.until.as_micros(),
    });
    v1::MaintenanceResponse { periods: periods.collect() }
}

pub(super) async fn step_down(
    app: &App,
    node: &str,
    undo: bool,
) -> Result<v1::StepDownResponse, RequestError> {
    let member = app.node.cluster().step_down(node, undo).await?;
    Ok(v1::StepDownResponse { node: Some(name(&member)), stepped_down: !undo })
}

pub(super) async fn recover(
    app: &App,
    request: v1::RecoverRequest,
) -> Result<v1::RecoverResponse, RequestError> {
    let mut options = RecoverOptions::default();
    options.lost = request.lost;
    options.is_confirmed = request.confirm;
    options.allows_empty = request.empty;
    let recovery = app.node.cluster().recover(options).await?;
    let shards = recovery.shards.iter().map(|shard| v1::RecoveredShard {
        shard: shard.shard.to_string(),
        source: shard.source.as_ref().map(name),
        complete_until_micros: shard.complete_until.map(Timestamp::as_micros),
    });
    Ok(v1::RecoverResponse {
        recovered: request.confirm,
        lost: recovery.lost.iter().map(name).collect(),
        shards: shards.collect(),
        backup: recovery.backup.map(|backup| v1::RecoveryBackup {
            number: backup.number,
            taken_at_micros: backup.taken_at.as_micros(),
            newer_than: backup.newer_than.iter().map(ToString::to_string).collect(),
        }),
        backup_failure: recovery.backup_failure,
        aborted_transactions: recovery.aborted_transactions,
    })
}

pub(super) async fn check(
    app: &App,
    request: v1::CheckRequest,
) -> Result<v1::CheckResponse, RequestError> {
    let check = app.node.cluster().check(parse_shard(&request.shard)?, request.repair).await?;
    let replicas = check.replicas.iter().map(|replica| v1::CheckedReplica {
        node: Some(name(&replica.node)),
        verdict: replica.verdict.name().to_owned(),
        reason: match &replica.verdict {
            Verdict::Unreadable { reason } => Some(reason.clone()),
            _ => None,
        },
        rows: replica.rows,
        bytes: replica.bytes,
        rebuilding: replica.is_quarantined,
    });
    Ok(v1::CheckResponse {
        shard: check.shard.to_string(),
        equal: check.is_equal(),
        replicas: replicas.collect(),
        differing_tables: check.differing_tables,
        tables_missing_entries: check.tables_missing_entries,
    })
}

pub(super) fn parse_shard(name: &str) -> Result<ShardId, RequestError> {
    let shard = match name {
        "meta" => Some(ShardId::META),
        _ => name.strip_prefix('s').and_then(|number| number.parse().ok()).map(ShardId::new),
    };
    shard.ok_or_else(|| RequestError::InvalidArgument {
        argument: "shard",
        reason: format!("{name:?} is not the name of a shard, such as s3 or meta"),
    })
}

fn name(member: &Member) -> v1::NodeName {
    v1::NodeName { id: member.node.to_cluster_name(), peer: member.peer.clone() }
}
