//! Routes for an application's own services. Each method has one path for both gRPC and JSON.

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use breccia_types::{RequestError, Right};

use super::app::App;
use super::{access, grpc, rest};

/// The routes of all services.
pub(crate) fn router(app: &App) -> Router {
    let services: BTreeSet<_> = app.services.methods().map(|(service, _)| service).collect();
    let known = app.services.methods().map(|(service, method)| format!("/{service}/{method}"));
    let others = services.into_iter().map(|service| format!("/{service}/{{method}}"));
    let routes = known.chain(others).fold(Router::new(), |routes, path| {
        // Each method has its own route, because metrics count requests by route.
        routes.route(&path, post(answer))
    });
    routes.method_not_allowed_fallback(rest::method_not_allowed).with_state(app.clone())
}

/// Checks that the caller may call a method. The service's functions are not restricted further.
///
/// # Errors
/// As [`breccia_node::Node::check_right`].
pub(crate) fn check(app: &App, (service, method): (&str, &str)) -> Result<(), RequestError> {
    let reads = app.services.shape((service, method)).reads;
    app.node.check_right_on(if reads { Right::Read } else { Right::Write }, service)
}

async fn answer(app: App, request: Request) -> Response {
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let Some((service, method)) = path.split_once('/') else {
        return rest::Problem::no_such_route(&path).into_response();
    };
    if let Err(error) = check(&app, (service, method)) {
        return access::refuse(&request, error);
    }
    match grpc::is_grpc(request.headers()) {
        true => grpc::answer_service(app, (service, method), request).await,
        false => rest::answer_service(app, (service, method), request).await.into_response(),
    }
}
