//! The steps that every request passes through before its handler. They form one layer, because
//! each layer allocates, and clones the layers below it, for every request.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use super::app::App;
use super::metrics::measure;
use super::{access, admission, deadline, rest};

/// Measures a request, renders its errors, enforces its deadline, authenticates it and reserves its
/// memory.
pub(super) async fn handle(State(app): State<App>, request: Request, next: Next) -> Response {
    let app = &app;
    let admit = |request| admission::admit(app, request, next);
    let sign_in = |request| access::sign_in(app, request, admit);
    let limit = |request| deadline::enforce(request, sign_in);
    measure(app, request, |request| rest::render_problems(request, limit)).await
}
