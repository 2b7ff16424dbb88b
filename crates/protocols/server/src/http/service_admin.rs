//! Stored calls and schema checks, as the messages that gRPC sends and REST writes as JSON.
//!
//! The routes check the caller's permission. Every change is recorded in the audit log here.

use breccia_api::v1;
use breccia_node::{Finding, MethodFault};
use breccia_toolkit::{
    CallFilter, ChangedCalls, Conflict, FailedShard, FinishedCall, HistoryFilter, PendingCall,
    Release, WorkflowStep,
};
use breccia_types::{RequestError, ShardId};
use futures::FutureExt;
use serde::Serialize;
use serde_json::Value;

use super::app::App;

pub(super) async fn list_calls(
    app: &App,
    filter: CallFilter,
) -> Result<v1::DescribeCallsResponse, RequestError> {
    let pending = app.services.pending_calls(filter).await?;
    Ok(v1::DescribeCallsResponse {
        calls: pending.calls.into_iter().map(described_call).collect(),
        total: pending.total,
        failed_shards: failed_shards(pending.failed_shards),
    })
}

pub(super) async fn call_history(
    app: &App,
    filter: HistoryFilter,
) -> Result<v1::CallHistoryResponse, RequestError> {
    let history = app.services.call_history(filter).await?;
    Ok(v1::CallHistoryResponse {
        calls: history.calls.into_iter().map(finished_call).collect(),
        total: history.total,
        failed_shards: failed_shards(history.failed_shards),
    })
}

pub(super) async fn method_faults(app: &App) -> v1::MethodFaultsResponse {
    let found = app.node.reports().method_faults().await;
    let faults = found.faults.into_iter().map(|MethodFault { service, method, state, finding }| {
        let Finding { subject, message, advice, .. } = finding;
        v1::MethodFault { service, method, state: state.to_owned(), subject, message, advice }
    });
    let missing = found.missing.into_iter().map(|(part, reason)| v1::MissingPart { part, reason });
    v1::MethodFaultsResponse { faults: faults.collect(), missing: missing.collect() }
}

pub(super) async fn retry_calls(
    app: &App,
    filter: CallFilter,
) -> Result<v1::RetryMethodResponse, RequestError> {
    let (action, services) = (format!("retry {}", selection(&filter)), app.services.clone());
    let retrying = async move { services.retry_calls(filter).await };
    let retried = app.node.access().audited(action, retrying.boxed()).await?;
    let enabled_methods = retried.enabled_methods.clone();
    Ok(v1::RetryMethodResponse { calls: Some(changed_calls(retried)), enabled_methods })
}

pub(super) async fn drop_calls(
    app: &App,
    filter: CallFilter,
    refuse: bool,
    force: bool,
) -> Result<v1::ChangeCallsResponse, RequestError> {
    let verb = if refuse { "drop and refuse" } else { "drop" };
    let how = if force { "forcibly " } else { "" };
    let (action, services) = (format!("{how}{verb} {}", selection(&filter)), app.services.clone());
    let dropping = async move {
        match force {
            true => services.force_drop_calls(filter, refuse).await,
            false => services.drop_calls(filter, refuse).await,
        }
    };
    app.node.access().audited(action, dropping.boxed()).await.map(changed_calls)
}

pub(super) async fn resume_effects(app: &App) -> Result<v1::ResumeEffectsResponse, RequestError> {
    let services = app.services.clone();
    let resuming = async move { services.resume_effects().await };
    let resumed = app.node.access().audited("resume effects".to_owned(), resuming.boxed()).await?;
    Ok(v1::ResumeEffectsResponse {
        shards: resumed.shards,
        effects: resumed.effects,
        failed_shards: failed_shards(resumed.failed_shards),
    })
}

pub(super) async fn check_release(
    app: &App,
    release: Release,
) -> Result<v1::CheckReleaseResponse, RequestError> {
    let conflicts = app.services.check_release(&release).await?;
    Ok(v1::CheckReleaseResponse { conflicts: conflicts.into_iter().map(conflict).collect() })
}

pub(super) async fn accept_conflict(
    app: &App,
    release: Release,
    name: String,
) -> Result<v1::AcceptConflictResponse, RequestError> {
    let (action, services) = (format!("accept the conflict {name:.200}"), app.services.clone());
    let accepting = async move { services.accept_conflict(&release, &name).await };
    let accepted = app.node.access().audited(action, accepting.boxed()).await?;
    Ok(v1::AcceptConflictResponse { accepted: Some(conflict(accepted)) })
}

/// Describes a filter for the audit log, which must not contain keys.
fn selection(filter: &CallFilter) -> String {
    let (kind, state) = (filter.kind.map(name_of), filter.state.map(name_of));
    let named = [
        ("id", &filter.id),
        ("service", &filter.service),
        ("method", &filter.method),
        ("kind", &kind),
        ("state", &state),
    ];
    let mut conditions: Vec<_> = named
        .into_iter()
        .filter_map(|(name, value)| value.as_ref().map(|value| format!("{name} {value:.200}")))
        .collect();
    conditions.extend(filter.key.is_some().then(|| "one key".to_owned()));
    conditions.extend(filter.dead.then(|| "dead or parked".to_owned()));
    match conditions.is_empty() {
        true => "all calls".to_owned(),
        false => format!("calls: {}", conditions.join(", ")),
    }
}

/// The name that a call's kind or state has in JSON.
fn name_of(variant: impl Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(Value::String(name)) => name,
        _ => String::new(),
    }
}

fn described_call(mut call: PendingCall) -> v1::DescribedCall {
    let workflow = call.workflow.take().map(|workflow| {
        let WorkflowStep { id, step, steps, is_undo, joined, next, .. } = workflow;
        v1::WorkflowStep { id, step, steps, is_undo, joined, next }
    });
    v1::DescribedCall { trace_id: call.trace_id.take(), workflow, call: Some(stored_call(call)) }
}

fn finished_call(call: FinishedCall) -> v1::FinishedCall {
    v1::FinishedCall {
        id: call.id,
        kind: name_of(call.kind),
        outcome: name_of(call.outcome),
        service: call.service,
        method: call.method,
        key: call.key,
        sender: call.sender,
        timer: call.timer,
        created_micros: call.created_micros,
        ended_micros: call.ended_micros,
        attempts: call.attempts,
        error: call.error,
        trace_id: call.trace_id,
    }
}

fn stored_call(call: PendingCall) -> v1::StoredCall {
    v1::StoredCall {
        id: call.id,
        kind: name_of(call.kind),
        state: name_of(call.state),
        shard: ShardId::new(call.shard).to_string(),
        service: call.service,
        method: call.method,
        key: call.key,
        sender: call.sender,
        timer: call.timer,
        due_micros: call.due_micros,
        failures: call.failures,
        error: call.error,
        or_else: call.or_else,
        request: call.request.map(|request| request.to_string()),
    }
}

fn changed_calls(calls: ChangedCalls) -> v1::ChangeCallsResponse {
    v1::ChangeCallsResponse {
        changed: calls.changed,
        skipped: calls.skipped,
        remaining: calls.remaining,
        reason: calls.reason,
        failed_shards: failed_shards(calls.failed_shards),
    }
}

fn failed_shards(shards: Vec<FailedShard>) -> Vec<v1::FailedShard> {
    let convert = |failed: FailedShard| v1::FailedShard {
        shard: ShardId::new(failed.shard).to_string(),
        reason: failed.reason,
    };
    shards.into_iter().map(convert).collect()
}

fn conflict(conflict: Conflict) -> v1::SchemaConflict {
    let Conflict { name, service, problem, remedy, can_accept, .. } = conflict;
    v1::SchemaConflict { name, service, problem, remedy, can_accept }
}
