//! Reads the trace context of a call to a service.

use axum::http::HeaderMap;
use breccia_api::TRACE_METADATA;
use breccia_types::Trace;

use super::app::{App, AppState};

/// Returns an app whose calls to services belong to the trace of a request. A `traceparent` header
/// that is malformed or repeated is ignored.
pub(super) fn traced(app: App, headers: &HeaderMap) -> App {
    let mut values = headers.get_all(TRACE_METADATA).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return app };
    let Some(trace) = Trace::parse(value.as_bytes()) else { return app };
    App::new(AppState { services: app.services.traced(trace), ..AppState::clone(&app) })
}
