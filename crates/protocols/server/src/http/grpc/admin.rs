//! The gRPC services `Admin`, `Inventory`, `Operations`, `Maintenance`, `Leadership` and `Splits`.

use breccia_api::v1;
use breccia_api::v1::admin_server::Admin;
use breccia_api::v1::inventory_server::Inventory;
use breccia_api::v1::leadership_server::Leadership;
use breccia_api::v1::maintenance_server::Maintenance;
use breccia_api::v1::operations_server::Operations;
use breccia_api::v1::splits_server::Splits;
use breccia_node::{MaintenanceTarget, RouteTable, Weight};
use breccia_types::{MemberStatus, Partition, RequestError};
use tonic::Request;

use crate::http::app::App;
use crate::http::{admin, maintenance, splits};

type Result<T> = std::result::Result<T, RequestError>;

impl Admin for App {
    methods! {
        status [Observe]: v1::StatusRequest => v1::NodeStatus,
        nodes []: v1::NodesRequest => v1::NodesResponse,
        shards []: v1::ShardsRequest => v1::ShardsResponse,
        routes []: v1::RoutesRequest => v1::RoutesResponse,
        doctor [Observe]: v1::DoctorRequest => v1::DoctorResponse,
        drain [Operate]: v1::DrainRequest => v1::DrainResponse,
        configure [Observe]: v1::ConfigureRequest => v1::ConfigureResponse,
    }
}

impl Inventory for App {
    methods! {
        node_details [Observe]: v1::NodeDetailsRequest => v1::NodeDetailsResponse,
        indexes []: v1::IndexesRequest => v1::IndexesResponse,
    }
}

impl Operations for App {
    methods! {
        upgrade [Observe]: v1::UpgradeRequest => v1::UpgradeResponse,
    }
}

impl Maintenance for App {
    methods! {
        plan [Observe]: v1::PlanRequest => v1::PlanResponse,
        safe_to_stop [Observe]: v1::SafeToStopRequest => v1::SafeToStopResponse,
        safe_to_stop_zone [Observe]: v1::SafeToStopZoneRequest => v1::SafeToStopResponse,
        start_maintenance [Operate]: v1::StartMaintenanceRequest => v1::MaintenanceResponse,
        end_maintenance [Operate]: v1::EndMaintenanceRequest => v1::MaintenanceResponse,
        list_maintenance [Observe]: v1::ListMaintenanceRequest => v1::MaintenanceResponse,
        recover [Admin]: v1::RecoverRequest => v1::RecoverResponse,
        check [Operate]: v1::CheckRequest => v1::CheckResponse,
    }
}

impl Leadership for App {
    methods! {
        step_down [Operate]: v1::StepDownRequest => v1::StepDownResponse,
    }
}

impl Splits for App {
    methods! {
        split [Operate]: v1::SplitRequest => v1::SplitResponse,
        split_status [Observe]: v1::SplitStatusRequest => v1::SplitStatusResponse,
        set_split_policy [Operate]: v1::SplitPolicyRequest => v1::SplitStatusResponse,
    }
}

async fn split(app: App, request: Request<v1::SplitRequest>) -> Result<v1::SplitResponse> {
    splits::split(&app, request.into_inner()).await
}

async fn split_status(
    app: App,
    _: Request<v1::SplitStatusRequest>,
) -> Result<v1::SplitStatusResponse> {
    splits::status(&app).await
}

async fn set_split_policy(
    app: App,
    request: Request<v1::SplitPolicyRequest>,
) -> Result<v1::SplitStatusResponse> {
    splits::set_policy(&app, request.into_inner()).await
}

async fn status(app: App, _: Request<v1::StatusRequest>) -> Result<v1::NodeStatus> {
    admin::status(&app).await
}

async fn nodes(app: App, _: Request<v1::NodesRequest>) -> Result<v1::NodesResponse> {
    admin::nodes(&app).await
}

async fn shards(app: App, _: Request<v1::ShardsRequest>) -> Result<v1::ShardsResponse> {
    admin::shards(&app).await
}

async fn routes(app: App, request: Request<v1::RoutesRequest>) -> Result<v1::RoutesResponse> {
    let table = RouteTable::current(&app.node).await?;
    let digest = table.digest;
    if digest == request.get_ref().known_digest {
        return Ok(v1::RoutesResponse { digest, ..Default::default() });
    }
    let shards = table.shards.iter().map(|shard| v1::ShardRoute {
        slot_first: u32::from(*shard.slots.start()),
        slot_last: u32::from(*shard.slots.end()),
        leader: shard.leader,
        replicas: shard.replicas.clone(),
    });
    Ok(v1::RoutesResponse {
        digest,
        addresses: table.addresses.clone(),
        shards: shards.collect(),
        cluster: table.cluster.clone(),
    })
}

async fn doctor(app: App, _: Request<v1::DoctorRequest>) -> Result<v1::DoctorResponse> {
    admin::doctor(&app).await
}

async fn drain(app: App, request: Request<v1::DrainRequest>) -> Result<v1::DrainResponse> {
    let asked = request.into_inner();
    let status = if asked.stay { MemberStatus::Active } else { MemberStatus::Draining };
    let member = app.node.cluster().mark(&asked.node, status).await?;
    Ok(v1::DrainResponse { node: member.node.to_cluster_name() })
}

async fn configure(
    app: App,
    request: Request<v1::ConfigureRequest>,
) -> Result<v1::ConfigureResponse> {
    if let Some(replicas) = request.get_ref().replicas {
        app.node.cluster().set_replicas(u8::try_from(replicas).unwrap_or(u8::MAX)).await?;
    }
    if let Some(is_enabled) = request.get_ref().balance_load {
        app.node.cluster().set_load_balancing(is_enabled).await?;
    }
    let balance_load = Some(app.node.cluster().balances_load());
    let replicas = app.node.cluster().replicas_wanted().map(u32::from);
    Ok(v1::ConfigureResponse { replicas: replicas.unwrap_or_default(), balance_load })
}

async fn node_details(
    app: App,
    _: Request<v1::NodeDetailsRequest>,
) -> Result<v1::NodeDetailsResponse> {
    let nodes = app.node.reports().node_details().await.into_iter().map(|details| v1::NodeDetail {
        id: details.node.to_cluster_name(),
        release: details.release,
        weight: details.weight.map(Weight::get),
        stepped_down: details.has_stepped_down,
    });
    Ok(v1::NodeDetailsResponse { nodes: nodes.collect() })
}

async fn indexes(app: App, _: Request<v1::IndexesRequest>) -> Result<v1::IndexesResponse> {
    let mut tables = app.node.tables().await?;
    tables.retain(|table| table.options.partition == Partition::SECOND_COMPONENT);
    Ok(v1::IndexesResponse { names: tables.iter().map(|table| table.name.clone()).collect() })
}

async fn upgrade(app: App, request: Request<v1::UpgradeRequest>) -> Result<v1::UpgradeResponse> {
    Ok(admin::upgrade(match request.get_ref().finish {
        true => app.node.cluster().finish_upgrade().await?,
        false => app.node.cluster().upgrade_status().await?,
    }))
}

async fn plan(app: App, request: Request<v1::PlanRequest>) -> Result<v1::PlanResponse> {
    maintenance::plan(&app, request.into_inner()).await
}

async fn safe_to_stop(
    app: App,
    request: Request<v1::SafeToStopRequest>,
) -> Result<v1::SafeToStopResponse> {
    maintenance::safe_to_stop(&app, &request.get_ref().node).await
}

async fn safe_to_stop_zone(
    app: App,
    request: Request<v1::SafeToStopZoneRequest>,
) -> Result<v1::SafeToStopResponse> {
    maintenance::safe_to_stop_zone(&app, &request.get_ref().zone).await
}

async fn start_maintenance(
    app: App,
    request: Request<v1::StartMaintenanceRequest>,
) -> Result<v1::MaintenanceResponse> {
    let v1::StartMaintenanceRequest { node, zone, seconds } = request.into_inner();
    maintenance::start_period(&app, maintenance_target(node, zone)?, seconds).await
}

async fn end_maintenance(
    app: App,
    request: Request<v1::EndMaintenanceRequest>,
) -> Result<v1::MaintenanceResponse> {
    let v1::EndMaintenanceRequest { node, zone } = request.into_inner();
    maintenance::end_period(&app, maintenance_target(node, zone)?).await
}

async fn list_maintenance(
    app: App,
    _: Request<v1::ListMaintenanceRequest>,
) -> Result<v1::MaintenanceResponse> {
    maintenance::list_periods(&app).await
}

fn maintenance_target(node: String, zone: String) -> Result<MaintenanceTarget> {
    if node.is_empty() == zone.is_empty() {
        return Err(RequestError::rejected("name either a node or a zone"));
    }
    Ok(if zone.is_empty() { MaintenanceTarget::Node(node) } else { MaintenanceTarget::Zone(zone) })
}

async fn step_down(
    app: App,
    request: Request<v1::StepDownRequest>,
) -> Result<v1::StepDownResponse> {
    maintenance::step_down(&app, &request.get_ref().node, request.get_ref().undo).await
}

async fn recover(app: App, request: Request<v1::RecoverRequest>) -> Result<v1::RecoverResponse> {
    maintenance::recover(&app, request.into_inner()).await
}

async fn check(app: App, request: Request<v1::CheckRequest>) -> Result<v1::CheckResponse> {
    maintenance::check(&app, request.into_inner()).await
}
