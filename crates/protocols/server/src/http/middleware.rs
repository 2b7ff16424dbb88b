//! The steps that every request passes through before its handler. They form one layer, because
//! each layer allocates, and clones the layers below it, for every request.

use std::future::ready;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use futures::future::Either;

use super::access::Rights;
use super::app::App;
use super::cors::{self, Origin, Sharing};
use super::metrics::measure;
use super::rest::EventSource;
use super::{access, admission, deadline, rest};

/// Measures a request, renders its errors, enforces its deadline, authenticates it, reserves its
/// memory and checks its permission.
pub(super) async fn handle(
    State((app, rights)): State<(App, Rights)>,
    request: Request,
    next: Next,
) -> Response {
    let app = &app;
    let permit = |request: Request| match access::permit(app, &rights, &request) {
        Ok(()) => Either::Left(next.run(request)),
        Err(error) => Either::Right(ready(access::refuse(&request, error))),
    };
    let admit = |request| admission::admit(app, request, permit);
    let sign_in = |request| access::sign_in(app, request, admit);
    let limit = |request| deadline::enforce(request, sign_in);
    let render = |request| rest::render_problems(request, limit);
    adapt_to_browsers(&app.cors_origins, request, |request| measure(app, request, render)).await
}

/// Handles CORS, and delivers errors to an `EventSource`. This is the outermost step, so that it
/// covers the errors of all other steps, and so that metrics count the real status of an error.
pub(super) async fn adapt_to_browsers<F: Future<Output = Response>>(
    cors_origins: &[Origin],
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let sharing = Sharing::of(cors_origins, request.headers());
    let source = EventSource::of(&request);
    let mut response = if cors::is_preflight(&request) {
        rest::render_problems(request, |request| ready(sharing.preflight(request.headers()))).await
    } else if source.as_ref().is_some_and(|source| source.has_ended) {
        EventSource::close()
    } else {
        next(request).await
    };
    if let Some(source) = source {
        response = source.deliver(response);
    }
    sharing.mark(response.headers_mut());
    response
}
