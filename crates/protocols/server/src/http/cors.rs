//! Cross-origin resource sharing (CORS) with the origins that the operator lists.
//!
//! A listed page must bring its own credentials. The node never sends
//! `Access-Control-Allow-Credentials` and never approves the session header, so the page can use
//! neither the console's cookie nor a password that the browser has saved.

mod origin;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

pub use self::origin::{Origin, OriginError};
use super::access::session;
use super::rest::Problem;

const METHODS: &str = "GET, HEAD, POST, PUT, DELETE";
/// The time for which a browser may reuse the response to a preflight.
const PREFLIGHT_SECONDS: &str = "600";

/// Whether the page that sent a request may read the response.
pub(super) enum Sharing {
    /// No origins are listed.
    Disabled,
    /// The request has no origin, or one that is not listed.
    Denied,
    /// The request has this origin, which is listed.
    Allowed(HeaderValue),
}

/// Whether a browser is asking for permission to send a request. A preflight has no credentials.
pub(super) fn is_preflight(request: &Request) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ORIGIN)
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

impl Sharing {
    pub(super) fn of(listed: &[Origin], request: &HeaderMap) -> Self {
        if listed.is_empty() {
            return Self::Disabled;
        }
        let is_listed = |given: &&HeaderValue| listed.iter().any(|origin| **given == origin.0);
        request.get(header::ORIGIN).filter(is_listed).cloned().map_or(Self::Denied, Self::Allowed)
    }

    /// Responds to a preflight. The path is ignored, so that the response does not reveal which
    /// methods exist, and so that a page can read the error for a mistyped path.
    pub(super) fn preflight(&self, request: &HeaderMap) -> Response {
        let text = |name| request.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        if !matches!(self, Self::Allowed(_)) {
            let origin = text(header::ORIGIN);
            tracing::debug!(origin, "rejected a preflight: the origin is not in --cors-origins");
            return Problem::unlisted_origin(origin).into_response();
        }
        // A header can be named `*`, which a browser would remember as an approval of all headers.
        let is_approved = |name: &&str| *name != "*" && !name.eq_ignore_ascii_case(session::HEADER);
        let requested = text(header::ACCESS_CONTROL_REQUEST_HEADERS).split(',').map(str::trim);
        let approved = requested.filter(is_approved).collect::<Vec<_>>().join(", ");
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, METHODS),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, approved.as_str()),
            (header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS),
            (header::VARY, "access-control-request-headers"),
        ];
        (StatusCode::NO_CONTENT, headers).into_response()
    }

    /// Adds the CORS headers to a response of any status.
    pub(super) fn mark(self, response: &mut HeaderMap) {
        if !matches!(self, Self::Disabled) {
            response.append(header::VARY, HeaderValue::from_static("origin"));
        }
        if let Self::Allowed(origin) = self {
            response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            // Browsers never expose `Set-Cookie`.
            response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
        }
    }
}
