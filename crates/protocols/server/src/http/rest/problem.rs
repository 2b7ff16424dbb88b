//! Errors as RFC 9457 problem details.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use breccia_types::{Actor, RequestError};
use serde::Serialize;

use crate::http::admission::Overload;
#[cfg(feature = "sql")]
use crate::http::statements::StatementFailure;
use crate::status::{BUSY, BUSY_CODE, actor_name, codes_of};

const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/problem+json");
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// What went wrong, and who must act.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    status: StatusCode,
    code: &'static str,
    title: &'static str,
    detail: String,
    actor: Actor,
    /// The gRPC code with which a service function rejected the call.
    grpc: Option<tonic::Code>,
    sqlstate: Option<Box<str>>,
    /// The outcome of an import that has rejected rows.
    summary: Option<Box<serde_json::Value>>,
}

/// A problem as JSON.
#[derive(Debug, Serialize)]
pub(crate) struct ProblemBody {
    r#type: String,
    title: &'static str,
    status: u16,
    detail: String,
    code: &'static str,
    actor: &'static str,
    instance: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sqlstate: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<Box<serde_json::Value>>,
}

impl Problem {
    /// There is no row with this key.
    pub(crate) fn no_such_row() -> Self {
        Self::fix(
            StatusCode::NOT_FOUND,
            "no-such-row",
            "No such row",
            "there is no row with this key".to_owned(),
        )
    }

    /// The row does not satisfy `If-Match` or `If-None-Match`.
    pub(super) fn precondition_failed() -> Self {
        Self::fix(
            StatusCode::PRECONDITION_FAILED,
            "precondition-failed",
            "Precondition failed",
            "the row does not satisfy If-Match or If-None-Match, so nothing was changed; read the \
             row again to get its current ETag"
                .to_owned(),
        )
    }

    /// An import has rejected some of its rows.
    pub(super) fn rows_rejected(detail: String, summary: serde_json::Value) -> Self {
        let status = StatusCode::UNPROCESSABLE_ENTITY;
        let summary = Some(Box::new(summary));
        Self { summary, ..Self::fix(status, "rows-rejected", "Rows rejected", detail) }
    }

    /// No route matches this path.
    pub(crate) fn no_such_route(path: &str) -> Self {
        let hint = match path.contains("/rows/") {
            true => "encode a slash in a key as %2F",
            false if cfg!(not(feature = "sql")) && matches!(path, "/v1/sql" | "/v1/statements") => {
                "this node was built without the Cargo feature `sql`"
            }
            false if cfg!(not(feature = "functions")) && path.starts_with("/v1/functions") => {
                "this node was built without the Cargo feature `functions`"
            }
            false => "/openapi.json lists all routes",
        };
        let detail = format!("no route matches {path}; {hint}");
        Self::fix(StatusCode::NOT_FOUND, "no-such-route", "No such route", detail)
    }

    /// The route does not allow this HTTP method.
    pub(crate) fn method_not_allowed(method: &str) -> Self {
        Self::fix(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "Method not allowed",
            format!("{method} is not allowed on this path; the Allow header lists its methods"),
        )
    }

    /// A service has no such method.
    pub(crate) fn unknown_method(detail: String) -> Self {
        Self::fix(StatusCode::NOT_FOUND, "unknown-method", "No such method", detail)
    }

    /// A function of a service returned an error of its own.
    pub(crate) fn refused(status: StatusCode, grpc: tonic::Code, detail: String) -> Self {
        Self { grpc: Some(grpc), ..Self::fix(status, "refused", "Refused", detail) }
    }

    /// A service function failed.
    pub(crate) fn service_failed(detail: String) -> Self {
        let (status, title) = (StatusCode::INTERNAL_SERVER_ERROR, "Service failed");
        Self {
            status,
            code: "service-failed",
            title,
            detail,
            actor: Actor::Operator,
            grpc: None,
            sqlstate: None,
            summary: None,
        }
    }

    /// The route does not accept the body's content type.
    pub(crate) fn unsupported_media_type(expected: &str) -> Self {
        Self::fix(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported-media-type",
            "Unsupported media type",
            format!("send the header Content-Type: {expected}"),
        )
    }

    /// A browser has submitted a form for a page of another origin.
    pub(crate) fn cross_origin() -> Self {
        Self::fix(
            StatusCode::FORBIDDEN,
            "cross-origin",
            "Cross-origin form",
            "forms from pages of another origin are rejected; list the page's origin in \
             --cors-origins, and send the header Content-Type: application/json"
                .to_owned(),
        )
    }

    /// A browser has sent a preflight for a page whose origin the operator has not listed.
    pub(crate) fn unlisted_origin(origin: &str) -> Self {
        let detail = format!("the origin {origin:.300} is not listed in the node's --cors-origins");
        Self::fix(StatusCode::FORBIDDEN, "cross-origin", "Origin not allowed", detail)
    }

    /// The body exceeds the size limit.
    pub(crate) fn body_too_long(bytes_max: usize) -> Self {
        Self::fix(
            StatusCode::PAYLOAD_TOO_LARGE,
            "body-too-long",
            "Body too long",
            format!("the body exceeds {bytes_max} bytes; send several requests, or use an import"),
        )
    }

    /// The node cannot accept all requests at the moment.
    pub(crate) fn not_ready(detail: String) -> Self {
        Self {
            status: StatusCode::SERVICE_UNAVAILABLE,
            code: "not-ready",
            title: "Not ready",
            detail,
            actor: Actor::Operator,
            grpc: None,
            sqlstate: None,
            summary: None,
        }
    }

    /// Whether the same read may succeed a little later.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 429 | 502..=504)
    }

    /// Converts the problem to its JSON body. `instance` is the path of the request.
    pub(crate) fn into_body(self, instance: String) -> ProblemBody {
        ProblemBody {
            r#type: format!("urn:breccia:error:{}", self.code),
            title: self.title,
            status: self.status.as_u16(),
            detail: self.detail,
            code: self.code,
            actor: actor_name(self.actor),
            instance,
            grpc: self.grpc.map(|code| format!("{code:?}")),
            sqlstate: self.sqlstate,
            summary: self.summary,
        }
    }

    const fn fix(
        status: StatusCode,
        code: &'static str,
        title: &'static str,
        detail: String,
    ) -> Self {
        Self {
            status,
            code,
            title,
            detail,
            actor: Actor::Fix,
            grpc: None,
            sqlstate: None,
            summary: None,
        }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let codes = codes_of(&error);
        Self {
            status: codes.http,
            code: error.code(),
            title: codes.title,
            detail: error.to_string(),
            actor: error.actor(),
            grpc: None,
            sqlstate: None,
            summary: None,
        }
    }
}

#[cfg(feature = "sql")]
impl From<StatementFailure> for Problem {
    fn from(failure: StatementFailure) -> Self {
        let StatementFailure { state, message, codes, code, actor } = failure;
        let sqlstate = Some(state.as_str().into());
        Self { actor, sqlstate, ..Self::fix(codes.http, code, codes.title, message) }
    }
}

impl From<Overload> for Problem {
    fn from(overload: Overload) -> Self {
        Self {
            status: BUSY.http,
            code: BUSY_CODE,
            title: BUSY.title,
            detail: overload.to_string(),
            actor: Actor::Retry,
            grpc: None,
            sqlstate: None,
            summary: None,
        }
    }
}

/// The response carries the problem as an extension, because only [`render_problems`] knows the
/// request path for the body.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Marks a request that must not be retried while its outcome is unknown, because it is a write
/// without a request id. The handler sets the mark.
#[derive(Debug, Clone, Default)]
pub(super) struct OnlyOnce(Arc<AtomicBool>);

impl OnlyOnce {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Removes the mark from a request that turns out to write nothing.
    pub(super) fn clear(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// Clients and proxies retry automatically after 502, 503 and 504. A write that a retry could
    /// apply twice therefore gets 409 instead.
    fn apply(&self, problem: Problem) -> Problem {
        let is_unknown = matches!(problem.code, "deadline-exceeded" | "outcome-unknown");
        if !is_unknown || !self.0.load(Ordering::Relaxed) {
            return problem;
        }
        let detail = format!(
            "{}; check whether the write was applied before you retry, or send an \
             Idempotency-Key with each write",
            problem.detail
        );
        Problem { status: StatusCode::CONFLICT, actor: Actor::Fix, detail, ..problem }
    }
}

/// Writes the bodies of problems. The response keeps its problem as an extension.
pub(crate) async fn render_problems<F: Future<Output = Response>>(
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let uri = request.uri().clone();
    let once = OnlyOnce::default();
    request.extensions_mut().insert(once.clone());
    let mut response = next(request).await;
    let Some(problem) = response.extensions_mut().remove::<Problem>() else {
        return response;
    };
    let problem = once.apply(problem);
    let (mut parts, _) = response.into_parts();
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.status = problem.status;
    parts.extensions.insert(problem.clone());
    let is_retry = problem.actor == Actor::Retry;
    let mut rendered = (parts, Json(problem.into_body(uri.path().to_owned()))).into_response();
    rendered.headers_mut().insert(header::CONTENT_TYPE, MEDIA_TYPE);
    if is_retry {
        rendered.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS);
    }
    rendered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_of_unknown_outcome_has_no_status_at_which_clients_send_it_again() {
        let shard = breccia_types::ShardId::new(1);
        for error in [RequestError::DeadlineExceeded, RequestError::OutcomeUnknown { shard }] {
            let once = OnlyOnce::default();
            let problem = Problem::from(error);
            assert!(problem.status.is_server_error());
            assert_eq!(once.apply(problem.clone()), problem, "it may be sent again");
            once.set();
            let told = once.apply(problem.clone());
            assert_eq!((told.status, told.actor), (StatusCode::CONFLICT, Actor::Fix));
            assert_eq!(told.code, problem.code);
        }
        let once = OnlyOnce::default();
        once.set();
        let busy = Problem::from(RequestError::Busy { shard });
        assert_eq!(once.apply(busy.clone()), busy, "nothing was done");
    }
}
