//! Watches as server-sent events.
//!
//! A browser's `EventSource` cannot set headers or read an error response. It gives up after any
//! status but 200, and reconnects whenever a stream ends. Errors are therefore sent as events. The
//! event of a permanent error has an ID, which the browser repeats when it reconnects; that request
//! gets 204, which closes the source.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, Request};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use tokio::time::timeout;

use super::extract::accepts;
use super::problem::Problem;

pub(super) const MEDIA_TYPE: &str = "text/event-stream";
/// The query parameter that stands in for the `Authorization` header, as in RFC 6750.
pub(super) const TOKEN_PARAMETER: &str = "access_token";

/// The last header stops nginx from buffering the stream.
const HEADERS: [(&str, &str); 3] =
    [("content-type", MEDIA_TYPE), ("cache-control", "no-store"), ("x-accel-buffering", "no")];
/// Sets the delay before the client reconnects, in milliseconds.
const PREAMBLE: &str = "retry: 1000\n\n";
/// A comment, which keeps proxies from closing an idle stream and reveals a vanished client.
const KEEP_ALIVE: &str = ": keep-alive\n\n";
const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(15);
/// The ID of the event of a permanent error.
const FINAL_ID: &str = "end";

/// A request for a watch from a client that expects errors as events.
pub(crate) struct EventSource {
    path: String,
    /// Whether the client is reconnecting after a permanent error.
    pub(crate) has_ended: bool,
}

impl EventSource {
    pub(crate) fn of(request: &Request) -> Option<Self> {
        (may_be_watch(request) && accepts(request.headers(), MEDIA_TYPE)).then(|| Self {
            path: request.uri().path().to_owned(),
            has_ended: request.headers().get("last-event-id").is_some_and(|id| id == FINAL_ID),
        })
    }

    /// The response that stops a client from reconnecting.
    pub(crate) fn close() -> Response {
        (StatusCode::NO_CONTENT, [("cache-control", "no-store")]).into_response()
    }

    /// Turns an error response into a stream with one event.
    pub(crate) fn deliver(self, mut response: Response) -> Response {
        let Some(problem) = response.extensions_mut().remove::<Problem>() else { return response };
        (HEADERS, format!("{PREAMBLE}{}", problem_event(problem, self.path))).into_response()
    }
}

/// The token in the query string of a watch. Other routes do not accept one.
pub(crate) fn access_token(request: &Request) -> Option<String> {
    let mut pairs = may_be_watch(request).then(|| parameters(request.uri()))?.into_iter();
    pairs.find_map(|(name, token)| (name == TOKEN_PARAMETER).then_some(token))
}

/// The decoded names and values of a query string.
pub(super) fn parameters(uri: &Uri) -> Vec<(String, String)> {
    Query::try_from_uri(uri).map(|Query(pairs)| pairs).unwrap_or_default()
}

/// Whether a request has the form `GET /SERVICE/METHOD`. The services are not consulted: a starting
/// node has none yet, and a client without credentials must not learn which ones exist.
fn may_be_watch(request: &Request) -> bool {
    let segments = || request.uri().path().strip_prefix('/')?.split_once('/');
    request.method() == Method::GET
        && segments().is_some_and(|(first, _)| !["v1", "health", "console"].contains(&first))
}

/// Streams the states of the watch at `path`. Each state is one line of JSON.
pub(super) fn respond(
    path: String,
    states: BoxStream<'static, Result<String, Problem>>,
) -> Response {
    (HEADERS, Body::from_stream(encode(path, states).map(Ok::<_, Infallible>))).into_response()
}

/// Produces an event only when the connection has room for it, so nothing accumulates for a client
/// that does not read.
fn encode(
    path: String,
    states: BoxStream<'static, Result<String, Problem>>,
) -> impl Stream<Item = String> {
    let events = stream::unfold(Some((path, states)), |watch| async move {
        let (path, mut states) = watch?;
        let event = match timeout(KEEP_ALIVE_AFTER, states.next()).await {
            Err(_idle) => KEEP_ALIVE.to_owned(),
            Ok(Some(Ok(state))) => format!("data: {state}\n\n"),
            Ok(Some(Err(problem))) => return Some((problem_event(problem, path), None)),
            Ok(None) => return None,
        };
        Some((event, Some((path, states))))
    });
    stream::iter([PREAMBLE.to_owned()]).chain(events)
}

/// The event is not named `error`, because browsers use that name for a lost connection.
fn problem_event(problem: Problem, path: String) -> String {
    let id = if problem.is_transient() { String::new() } else { format!("id: {FINAL_ID}\n") };
    format!("event: problem\n{id}data: {}\n\n", serde_json::json!(problem.into_body(path)))
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_watch_sends_comments_and_loses_no_state() {
        let late = stream::once(sleep(Duration::from_secs(40))).map(|()| Ok("{}".to_owned()));
        let start = Instant::now();
        let timed = |event| format!("{} {event}", start.elapsed().as_secs());
        assert_eq!(
            encode(String::new(), late.boxed()).map(timed).collect::<String>().await,
            "0 retry: 1000\n\n15 : keep-alive\n\n30 : keep-alive\n\n40 data: {}\n\n"
        );
    }
}
