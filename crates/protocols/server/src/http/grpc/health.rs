//! The gRPC service `grpc.health.v1.Health`. Each check queries the node, so it is never out of
//! date.

use std::pin::Pin;

use breccia_api::v1::access_server::SERVICE_NAME as ACCESS;
use breccia_api::v1::admin_server::SERVICE_NAME as ADMIN;
use breccia_api::v1::import_server::SERVICE_NAME as IMPORT;
use breccia_api::v1::key_value_server::SERVICE_NAME as KEY_VALUE;
use breccia_api::v1::operations_server::SERVICE_NAME as OPERATIONS;
use breccia_api::v1::tables_server::SERVICE_NAME as TABLES;
use futures::stream::{Stream, StreamExt};
use tokio::time::interval;
use tokio_stream::wrappers::IntervalStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::http::app::App;
use crate::http::limits::HEALTH_WATCH_INTERVAL;

/// The name that stands for `/health/ready`.
const READY: &str = "ready";

/// The built-in services. The empty name stands for all of them.
const SERVICES: &[&str] = &[
    "",
    READY,
    KEY_VALUE,
    TABLES,
    IMPORT,
    ACCESS,
    ADMIN,
    OPERATIONS,
    #[cfg(feature = "functions")]
    breccia_api::v1::functions_server::SERVICE_NAME,
    #[cfg(feature = "sql")]
    breccia_api::v1::sql_server::SERVICE_NAME,
    #[cfg(feature = "sql")]
    breccia_api::v1::parameterized_sql_server::SERVICE_NAME,
];

type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

/// Reports the same as `/health/serving`, so that one unavailable shard does not take every node
/// out of a load balancer.
#[tonic::async_trait]
impl Health for App {
    type WatchStream = WatchStream;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match status(self, &service) {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found(super::shortened(format!("unknown service {service:?}"))))
            }
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<WatchStream>, Status> {
        let service = request.into_inner().service;
        let app = self.clone();
        let closing = self.closing.clone().cancelled_owned();
        let mut last = None;
        let changes = IntervalStream::new(interval(HEALTH_WATCH_INTERVAL)).filter_map(move |_| {
            let now = status(&app, &service);
            let changed = last.replace(now) != Some(now);
            let response = HealthCheckResponse { status: now.into() };
            std::future::ready(changed.then_some(Ok(response)))
        });
        Ok(Response::new(Box::pin(changes.take_until(closing))))
    }
}

fn status(app: &App, service: &str) -> ServingStatus {
    let is_known =
        SERVICES.contains(&service) || app.services.methods().any(|(name, _)| name == service);
    if !is_known {
        return ServingStatus::ServiceUnknown;
    }
    let is_healthy = if service == READY {
        app.node.is_ready()
    } else {
        app.node.reports().check_serving().is_ok()
    };
    if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing }
}
