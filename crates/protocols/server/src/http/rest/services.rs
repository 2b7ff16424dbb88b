//! JSON calls to an application's own services.

use std::io;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use breccia_toolkit::{CallError, Caller, JsonError};
use futures::stream::StreamExt;
use tonic::Code;

use super::extract::{Idempotency, RawBody, invalid, require_type};
use super::problem::{OnlyOnce, Problem};
use super::{events, preconditions, query};
use crate::http::app::App;
use crate::http::consistency;
use crate::http::deadline::Deadline;
use crate::http::services::guarded;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const JSON_LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// Handles one call.
pub(crate) async fn answer(
    app: App,
    (service, method): (&str, &str),
    request: Request,
) -> Result<Response, Problem> {
    require_type(request.headers(), &["application/json", "application/x-ndjson"])?;
    let (mut parts, body) = request.into_parts();
    let Idempotency(id) = Idempotency::from_request_parts(&mut parts, &app).await?;
    let shape = app.services.shape((service, method));
    if shape.writes {
        preconditions::reject(&parts.headers)?;
    } else if let Some(once) = parts.extensions.get::<OnlyOnce>() {
        once.clear();
    }
    let asked = parts.headers.get(consistency::HEADER);
    let consistency = asked.map(|asked| consistency::parse(asked.as_bytes())).transpose()?;
    let deadline = Deadline::of(&parts.extensions);
    let within = deadline.time_left();
    let RawBody(body) = RawBody::from_request(Request::from_parts(parts, body), &app).await?;
    let caller = Caller { id, within, consistency };
    if shape.gives_stream {
        let replies = app.services.call_json_stream((service, method), &body, caller).await?;
        let lines = guarded(app, (service, method), deadline, replies).map(|reply| {
            reply.map_err(io::Error::other)?.map(|line| line + "\n").map_err(io::Error::other)
        });
        // An error after the first reply aborts the body, so the client sees that it is incomplete.
        return Ok(([(header::CONTENT_TYPE, JSON_LINES)], Body::from_stream(lines)).into_response());
    }
    let reply = app.services.call_json((service, method), &body, caller).await?;
    Ok(([(header::CONTENT_TYPE, JSON)], reply).into_response())
}

/// Serves a watch as server-sent events. The query string holds the request.
pub(crate) async fn watch(
    app: App,
    name @ (service, method): (&str, &str),
    request: Request,
) -> Result<Response, Problem> {
    let (parts, _) = request.into_parts();
    let message = app.services.describe(service, method)?.input();
    let body = query::to_json(&message, events::parameters(&parts.uri))?;
    let deadline = Deadline::of(&parts.extensions);
    let caller = Caller { within: deadline.time_left(), ..Caller::default() };
    let states = match app.services.call_json_stream(name, body.as_bytes(), caller).await {
        Err(error @ JsonError::Request { .. }) => Err(invalid("query", error.to_string()))?,
        states => states?,
    };
    let states = guarded(app, name, deadline, states).map(|state| Ok(state??));
    Ok(events::respond(parts.uri.path().to_owned(), states.boxed()))
}

impl From<JsonError> for Problem {
    fn from(error: JsonError) -> Self {
        let detail = error.to_string();
        match error {
            JsonError::Call(CallError::Node(error)) => error.into(),
            JsonError::Call(CallError::Refused(status)) => {
                Self::refused(http_of(status.code()), status.code(), detail)
            }
            JsonError::Call(CallError::Unknown { .. }) => Self::unknown_method(detail),
            JsonError::Call(_) => Self::service_failed(detail),
            _ => invalid("body", detail).into(),
        }
    }
}

/// Maps a gRPC code to an HTTP status, as gRPC gateways do.
const fn http_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
