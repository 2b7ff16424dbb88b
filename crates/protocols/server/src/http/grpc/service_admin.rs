//! The gRPC services `ServiceAdmin` and `ServiceCalls`.

use breccia_api::v1;
use breccia_api::v1::service_admin_server::ServiceAdmin;
use breccia_api::v1::service_calls_server::ServiceCalls;
use breccia_toolkit::{CallFilter, HistoryFilter, Release};
use breccia_types::RequestError;
use serde::de::DeserializeOwned;
use tonic::Request;

use crate::http::app::App;
use crate::http::service_admin;

type Result<T> = std::result::Result<T, RequestError>;

impl ServiceAdmin for App {
    methods! {
        list_calls [Admin]: v1::ListCallsRequest => v1::ListCallsResponse,
        retry_calls [Admin]: v1::RetryCallsRequest => v1::ChangeCallsResponse,
        drop_calls [Admin]: v1::DropCallsRequest => v1::ChangeCallsResponse,
        resume_effects [Admin]: v1::ResumeEffectsRequest => v1::ResumeEffectsResponse,
        check_release [Operate]: v1::CheckReleaseRequest => v1::CheckReleaseResponse,
        accept_conflict [Admin]: v1::AcceptConflictRequest => v1::AcceptConflictResponse,
        get_table_owner [Write]: v1::TableOwnerRequest => v1::TableOwnerResponse,
        drop_service_table [Manage]: v1::DropServiceTableRequest => v1::DropServiceTableResponse,
    }
}

impl ServiceCalls for App {
    methods! {
        describe_calls [Admin]: v1::ListCallsRequest => v1::DescribeCallsResponse,
        get_call_history [Admin]: v1::CallHistoryRequest => v1::CallHistoryResponse,
        retry_method [Admin]: v1::RetryCallsRequest => v1::RetryMethodResponse,
        force_drop_calls [Admin]: v1::DropCallsRequest => v1::ChangeCallsResponse,
        list_method_faults [Observe]: v1::MethodFaultsRequest => v1::MethodFaultsResponse,
    }
}

async fn list_calls(
    app: App,
    request: Request<v1::ListCallsRequest>,
) -> Result<v1::ListCallsResponse> {
    let v1::DescribeCallsResponse { calls, total, failed_shards } =
        describe_calls(app, request).await?;
    let calls = calls.into_iter().filter_map(|described| described.call).collect();
    Ok(v1::ListCallsResponse { calls, total, failed_shards })
}

async fn describe_calls(
    app: App,
    request: Request<v1::ListCallsRequest>,
) -> Result<v1::DescribeCallsResponse> {
    let asked = request.into_inner();
    let limit = asked.limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
    service_admin::list_calls(&app, CallFilter { limit, ..filter(asked.filter)? }).await
}

async fn get_call_history(
    app: App,
    request: Request<v1::CallHistoryRequest>,
) -> Result<v1::CallHistoryResponse> {
    let v1::CallHistoryRequest { id, service, method, key, kind, outcome, trace_id, limit } =
        request.into_inner();
    let kind = kind.map(|name| variant("kind", name)).transpose()?;
    let outcome = outcome.map(|name| variant("outcome", name)).transpose()?;
    let limit = limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let filter = HistoryFilter { id, service, method, key, kind, outcome, trace_id, limit };
    service_admin::call_history(&app, filter).await
}

async fn list_method_faults(
    app: App,
    _: Request<v1::MethodFaultsRequest>,
) -> Result<v1::MethodFaultsResponse> {
    Ok(service_admin::method_faults(&app).await)
}

async fn retry_calls(
    app: App,
    request: Request<v1::RetryCallsRequest>,
) -> Result<v1::ChangeCallsResponse> {
    Ok(retry_method(app, request).await?.calls.unwrap_or_default())
}

async fn retry_method(
    app: App,
    request: Request<v1::RetryCallsRequest>,
) -> Result<v1::RetryMethodResponse> {
    service_admin::retry_calls(&app, filter(request.into_inner().filter)?).await
}

async fn drop_calls(
    app: App,
    request: Request<v1::DropCallsRequest>,
) -> Result<v1::ChangeCallsResponse> {
    let asked = request.into_inner();
    service_admin::drop_calls(&app, filter(asked.filter)?, asked.refuse, false).await
}

async fn force_drop_calls(
    app: App,
    request: Request<v1::DropCallsRequest>,
) -> Result<v1::ChangeCallsResponse> {
    let asked = request.into_inner();
    service_admin::drop_calls(&app, filter(asked.filter)?, asked.refuse, true).await
}

async fn resume_effects(
    app: App,
    _: Request<v1::ResumeEffectsRequest>,
) -> Result<v1::ResumeEffectsResponse> {
    service_admin::resume_effects(&app).await
}

async fn check_release(
    app: App,
    request: Request<v1::CheckReleaseRequest>,
) -> Result<v1::CheckReleaseResponse> {
    service_admin::check_release(&app, release(&request.get_ref().release)?).await
}

async fn accept_conflict(
    app: App,
    request: Request<v1::AcceptConflictRequest>,
) -> Result<v1::AcceptConflictResponse> {
    let asked = request.into_inner();
    service_admin::accept_conflict(&app, release(&asked.release)?, asked.conflict).await
}

async fn get_table_owner(
    app: App,
    request: Request<v1::TableOwnerRequest>,
) -> Result<v1::TableOwnerResponse> {
    let table = app.node.catalog().table_now(&request.get_ref().table).await?;
    Ok(v1::TableOwnerResponse { service: app.node.services().service_of(&table) })
}

async fn drop_service_table(
    app: App,
    request: Request<v1::DropServiceTableRequest>,
) -> Result<v1::DropServiceTableResponse> {
    let asked = request.get_ref();
    app.node.services().drop_service_table(&asked.service, &asked.table).await?;
    Ok(v1::DropServiceTableResponse {})
}

fn filter(given: Option<v1::CallFilter>) -> Result<CallFilter> {
    let v1::CallFilter { id, service, method, key, kind, state, dead, all } =
        given.unwrap_or_default();
    let kind = kind.map(|name| variant("kind", name)).transpose()?;
    let state = state.map(|name| variant("state", name)).transpose()?;
    Ok(CallFilter { id, service, method, key, kind, state, dead, all, limit: None })
}

/// Parses the name that a call's kind or state has in JSON.
fn variant<T: DeserializeOwned>(argument: &'static str, name: String) -> Result<T> {
    serde_json::from_value(name.into())
        .map_err(|error| RequestError::InvalidArgument { argument, reason: error.to_string() })
}

fn release(document: &str) -> Result<Release> {
    serde_json::from_str(document).map_err(|error| RequestError::InvalidArgument {
        argument: "release",
        reason: format!("it is not the output of `service describe`: {error}"),
    })
}
