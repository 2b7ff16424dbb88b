//! Extractors for the parts of a REST request, which report invalid input as a `Problem`.

use axum::body::{Body, to_bytes};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use breccia_types::{RequestError, RequestId};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::problem::{OnlyOnce, Problem};
use crate::http::app::App;
use crate::http::consistency;
use crate::http::deadline::TIMEOUT_PARAMETER;

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const JSON: &str = "application/json";

/// The path parameters.
pub(super) struct PathParts<T>(pub(super) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParts<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Path::from_request_parts(parts, state).await {
            Ok(Path(values)) => Ok(Self(values)),
            Err(rejection) => Err(invalid("path", rejection.body_text()).into()),
        }
    }
}

/// The query parameters. Unknown parameters are rejected, so that a misspelled one is not silently
/// ignored.
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let own = parts.uri.query().map(own_query).transpose()?;
        match Query::try_from_uri(own.as_ref().unwrap_or(&parts.uri)) {
            Ok(Query(values)) => Ok(Self(values)),
            Err(rejection) => Err(invalid("query", rejection.body_text()).into()),
        }
    }
}

/// Removes `timeout_ms`, which every route accepts, from the query string.
fn own_query(query: &str) -> Result<Uri, Problem> {
    let pairs = query.split('&');
    let is_own = |pair: &&str| pair.split('=').next() != Some(TIMEOUT_PARAMETER);
    let own: Vec<&str> = pairs.filter(is_own).filter(|pair| !pair.is_empty()).collect();
    let text = format!("/?{}", own.join("&"));
    text.parse().map_err(|_| invalid("query", "it cannot be parsed".to_owned()).into())
}

/// The app, with reads at the consistency that the client requested.
pub(super) struct Reading(pub(super) App);

impl FromRequestParts<App> for Reading {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Problem> {
        let asked = parts.headers.get(consistency::HEADER);
        Ok(Self(app.of(&parts.extensions).reading(asked.map(|value| value.as_bytes()))?))
    }
}

/// The request id, from the header `Idempotency-Key`.
pub(super) struct Idempotency(pub(super) Option<RequestId>);

impl<S: Send + Sync> FromRequestParts<S> for Idempotency {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let name = parts.headers.get(IDEMPOTENCY_KEY).map(|value| value.as_bytes());
        let unquoted = |name: &[u8]| match name {
            [b'"', name @ .., b'"'] => name.to_vec(),
            name => name.to_vec(),
        };
        match name.map(unquoted) {
            Some(name) if name.is_empty() => {
                Err(invalid("Idempotency-Key", "it is empty".to_owned()).into())
            }
            Some(name) => Ok(Self(Some(RequestId::named(&name)))),
            None => {
                if let Some(once) = parts.extensions.get::<OnlyOnce>() {
                    once.set();
                }
                Ok(Self(None))
            }
        }
    }
}

/// A JSON body. The content type is required, because a page of another origin cannot send it
/// without a CORS preflight.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        require_type(request.headers(), &[JSON])?;
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        match serde_json::from_slice(&bytes) {
            Ok(value) => Ok(Self(value)),
            Err(error) => Err(invalid("body", without_type_name(&error)).into()),
        }
    }
}

/// Formats an error without the name of the Rust struct that was expected.
fn without_type_name(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let Some((found, rest)) = message.rsplit_once("expected struct ") else { return message };
    let rest = rest.trim_start_matches(char::is_alphanumeric);
    format!("{found}expected a JSON object{rest}; /openapi.json lists its fields")
}

/// A raw body of at most `HTTP_BODY_BYTES_MAX` bytes.
pub(super) struct RawBody(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let length = request.headers().get(header::CONTENT_LENGTH);
        let length = length.and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
        if length.is_some_and(|length| length > HTTP_BODY_BYTES_MAX) {
            return Err(Problem::body_too_long(HTTP_BODY_BYTES_MAX));
        }
        read_all(request.into_body()).await.map(Self)
    }
}

async fn read_all(body: Body) -> Result<Bytes, Problem> {
    to_bytes(body, HTTP_BODY_BYTES_MAX).await.map_err(|error| {
        let is_limit = length_limit_reached(&error);
        match is_limit {
            true => Problem::body_too_long(HTTP_BODY_BYTES_MAX),
            false => invalid("body", format!("it is incomplete: {error}")).into(),
        }
    })
}

fn length_limit_reached(error: &axum::Error) -> bool {
    let source = std::error::Error::source(error);
    source.is_some_and(|source| source.to_string().contains("length limit"))
}

/// Rejects a body unless it has one of the expected content types.
pub(super) fn require_type(headers: &HeaderMap, expected: &[&str]) -> Result<(), Problem> {
    let given = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let given = given.and_then(|value| value.split(';').next()).unwrap_or_default().trim();
    if expected.iter().any(|media_type| given.eq_ignore_ascii_case(media_type)) {
        return Ok(());
    }
    Err(Problem::unsupported_media_type(expected.first().copied().unwrap_or(JSON)))
}

/// Whether the `Accept` header names a media type, and does not prefer JSON to it.
pub(super) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let wanted = weight(headers, &[media_type]);
    wanted > 0.0 && wanted >= weight(headers, &[JSON, "application/*", "*/*"])
}

/// The quality of the first of these ranges that the `Accept` header names, or 0 if it names none.
fn weight(headers: &HeaderMap, ranges: &[&str]) -> f32 {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let given = values.flat_map(|value| value.split(',')).map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
        (name, weight.map_or(1.0, |weight| weight.parse().unwrap_or(1.0)))
    });
    let given: Vec<(&str, f32)> = given.collect();
    let of = |range: &&str| given.iter().find(|(name, _)| name.eq_ignore_ascii_case(range));
    ranges.iter().find_map(of).map_or(0.0, |(_, weight)| *weight)
}

/// Returns the error for an invalid argument.
pub(super) const fn invalid(argument: &'static str, reason: String) -> RequestError {
    RequestError::InvalidArgument { argument, reason }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn another_media_type_than_json_comes_if_it_is_wanted_as_much() {
        for (accept, is_accepted) in [
            ("text/csv", true),
            ("TEXT/CSV; charset=utf-8", true),
            ("text/csv, */*", true),
            ("text/csv;q=0.9, application/json;q=0.5", true),
            ("application/json, text/csv;q=0.1", false),
            ("*/*, text/csv;q=0.1", false),
            ("text/csv;q=0", false),
            ("application/json", false),
            ("*/*", false),
        ] {
            let headers = [(header::ACCEPT, HeaderValue::from_static(accept))];
            assert_eq!(
                accepts(&headers.into_iter().collect(), "text/csv"),
                is_accepted,
                "{accept}"
            );
        }
    }
}
