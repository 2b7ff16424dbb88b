//! Server reflection. Breccia's own services are public knowledge, so they are described to every
//! client. An application's services are described only to clients that may use the cluster.

use axum::Router;
use axum::extract::Request;
use axum::routing::any;
use breccia_api::FILE_DESCRIPTOR_SET;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic_health::pb::FILE_DESCRIPTOR_SET as HEALTH_DESCRIPTOR_SET;
use tonic_reflection::server::{Builder, Error};

use crate::http::app::App;

/// The routes of both versions of the protocol.
pub(super) fn router(app: &App) -> Router {
    let descriptors: Vec<&[u8]> = app.services.descriptors().collect();
    let (public, full) = match (describing(&[]), describing(&descriptors)) {
        (Ok(public), Ok(full)) => (public, full),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "server reflection is disabled: cannot read the descriptors");
            return Router::new();
        }
    };
    let answer = any(move |app: App, request: Request| {
        let mut chosen = if app.node.check_signed_in().is_ok() { full } else { public };
        // A router is always ready.
        chosen.call(request)
    });
    Router::new()
        .route("/grpc.reflection.v1.ServerReflection/{*rest}", answer.clone())
        .route("/grpc.reflection.v1alpha.ServerReflection/{*rest}", answer)
        .with_state(app.clone())
}

/// Describes Breccia's own services, and those of these descriptor sets.
fn describing(more: &[&[u8]]) -> Result<Router, Error> {
    let builder = || {
        let sets = [FILE_DESCRIPTOR_SET, HEALTH_DESCRIPTOR_SET].into_iter();
        let sets = sets.chain(more.iter().copied());
        sets.fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
    };
    let routes = Routes::new(builder().build_v1()?).add_service(builder().build_v1alpha()?);
    Ok(routes.into_axum_router())
}
