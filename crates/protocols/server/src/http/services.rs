//! Routes for an application's own services. Each method has one path for both gRPC and JSON.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use breccia_types::{RequestError, Right};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::sleep;

use super::app::App;
use super::deadline::Deadline;
use super::{access, grpc, rest, trace};

/// The interval at which the permissions of an idle watch are checked.
const WATCH_CHECKED_EVERY: Duration = Duration::from_secs(5);

/// The routes of all services.
pub(crate) fn router(app: &App) -> Router {
    let services: BTreeSet<_> = app.services.methods().map(|(service, _)| service).collect();
    let public = app.services.methods().filter(|method| !app.services.is_internal(*method));
    let known = public.map(|(service, method)| {
        let is_watch = app.services.is_watch((service, method));
        let handlers = if is_watch { post(answer).get(answer) } else { post(answer) };
        (format!("/{service}/{method}"), handlers)
    });
    let unknown = |service| (format!("/{service}/{{method}}"), post(answer).get(answer));
    let others = services.into_iter().map(unknown);
    let routes = known.chain(others).fold(Router::new(), |routes, (path, handlers)| {
        // Each method has its own route, because metrics count requests by route.
        routes.route(&path, handlers)
    });
    routes.method_not_allowed_fallback(rest::method_not_allowed).with_state(app.clone())
}

/// Checks that the caller may call a method. The service's functions are not restricted further.
///
/// # Errors
/// As [`breccia_node::Node::check_right`].
pub(crate) fn check(app: &App, (service, method): (&str, &str)) -> Result<(), RequestError> {
    let reads = app.services.shape((service, method)).reads;
    app.node.access().check_right_on_code(if reads { Right::Read } else { Right::Write }, service)
}

/// Ends a stream of responses with an error once the caller may no longer call its method.
///
/// A watch has no end of its own and may be idle for any length of time. It is therefore checked
/// periodically, and also ends at the client's deadline and when the server shuts down.
pub(crate) fn guarded<T: Send + 'static>(
    app: App,
    (service, method): (&str, &str),
    deadline: Deadline,
    replies: BoxStream<'static, T>,
) -> BoxStream<'static, Result<T, RequestError>> {
    let (service, method) = (service.to_owned(), method.to_owned());
    if !app.services.is_watch((&service, &method)) {
        return replies.map(move |reply| check(&app, (&service, &method)).map(|()| reply)).boxed();
    }
    let watch = Some((app, service, method, replies));
    let replies = stream::unfold(watch, move |watch| async move {
        let (app, service, method, mut replies) = watch?;
        let reply = tokio::select! {
            biased;
            error = interruption(&app, (&service, &method), deadline) => Err(error),
            reply = replies.next() => Ok(reply?),
        };
        let reply = reply.and_then(|reply| check(&app, (&service, &method)).map(|()| reply));
        let rest = reply.is_ok().then_some((app, service, method, replies));
        Some((reply, rest))
    });
    replies.boxed()
}

/// Waits until a watch must end, and returns the reason.
async fn interruption(app: &App, method: (&str, &str), deadline: Deadline) -> RequestError {
    let late = async {
        match deadline.time_left() {
            Some(Duration::ZERO) => {}
            Some(left) => sleep(left).await,
            None => pending().await,
        }
    };
    let forbidden = async {
        loop {
            sleep(WATCH_CHECKED_EVERY).await;
            if let Err(error) = check(app, method) {
                return error;
            }
        }
    };
    tokio::select! {
        () = app.closing.cancelled() => RequestError::ShuttingDown,
        () = late => RequestError::DeadlineExceeded,
        error = forbidden => error,
    }
}

async fn answer(app: App, request: Request) -> Response {
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let Some((service, method)) = path.split_once('/') else {
        return rest::Problem::no_such_route(&path).into_response();
    };
    if let Err(error) = check(&app, (service, method)) {
        return access::refuse(&request, error);
    }
    let app = trace::traced(app, request.headers());
    match grpc::is_grpc(request.headers()) {
        _ if request.method() != Method::POST => {
            rest::watch_service(app, (service, method), request).await.into_response()
        }
        true => grpc::answer_service(app, (service, method), request).await,
        false => rest::answer_service(app, (service, method), request).await.into_response(),
    }
}
