//! The gRPC service `Statistics`.

use breccia_api::v1;
use breccia_api::v1::statistics_server::Statistics;
use breccia_types::RequestError;
use tonic::Request;

use crate::http::app::App;
use crate::http::{clients, statistics};

type Result<T> = std::result::Result<T, RequestError>;

impl Statistics for App {
    methods! {
        stats [Observe]: v1::StatsRequest => v1::StatsResponse,
        compact [Operate]: v1::CompactRequest => v1::CompactResponse,
        slow [Observe]: v1::SlowRequestsRequest => v1::SlowRequestsResponse,
        busy [Observe]: v1::BusyKeysRequest => v1::BusyKeysResponse,
        connections [Observe]: v1::ConnectionsRequest => v1::ConnectionsResponse,
        interrupt [Operate]: v1::InterruptRequest => v1::InterruptResponse,
    }
}

async fn stats(app: App, request: Request<v1::StatsRequest>) -> Result<v1::StatsResponse> {
    statistics::stats(&app, request.into_inner()).await
}

async fn compact(app: App, request: Request<v1::CompactRequest>) -> Result<v1::CompactResponse> {
    statistics::compact(&app, request.into_inner()).await
}

async fn slow(
    app: App,
    request: Request<v1::SlowRequestsRequest>,
) -> Result<v1::SlowRequestsResponse> {
    statistics::slow(&app, request.into_inner()).await
}

async fn busy(app: App, request: Request<v1::BusyKeysRequest>) -> Result<v1::BusyKeysResponse> {
    statistics::busy(&app, request.into_inner()).await
}

async fn connections(
    app: App,
    _: Request<v1::ConnectionsRequest>,
) -> Result<v1::ConnectionsResponse> {
    clients::list(&app).await
}

async fn interrupt(
    app: App,
    request: Request<v1::InterruptRequest>,
) -> Result<v1::InterruptResponse> {
    clients::interrupt(&app, request.into_inner()).await
}
