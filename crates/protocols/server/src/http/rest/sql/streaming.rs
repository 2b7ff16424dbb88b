//! Streams a result as NDJSON, CSV or Arrow, and reports how it ended.
//!
//! Skipped rows, missing shards and errors are known only at the end, and most HTTP clients cannot
//! read trailers. So the start of a result is held back, which lets a short one report them in its
//! status and headers. For results of any length, a client can request a summary in the body.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::Error;
use breccia_sql::Buffer;
use breccia_sql::postgres::error_of;
use breccia_types::RequestError;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::{ARROW, CoverageBody, NDJSON, columns_array, problem};
use crate::http::limits::QUERY_JSON_BYTES_MAX;
use crate::http::sql::{End, Event, Events};

/// The trailer with the coverage. It is also a header if the whole result was held back.
const COVERAGE: &str = "breccia-coverage";
/// Bytes of a result that are held back, unless it may be partial.
const HELD_BYTES_MAX: usize = 1 << 20;
/// How long the first rows are held back, unless the result may be partial.
const HELD_TIME_MAX: Duration = Duration::from_secs(2);

/// What a client has requested of a stream.
#[derive(Clone, Copy)]
pub(super) struct StreamOptions {
    pub(super) media_type: &'static str,
    pub(super) allows_partial: bool,
    /// Over HTTP/1, trailers are sent only to clients that request them.
    pub(super) has_trailers: bool,
    /// Whether the body ends with a line of JSON that has the coverage or the error.
    pub(super) has_summary: bool,
    /// Whether the body begins with a line of JSON that has the columns.
    pub(super) has_columns: bool,
}

/// Aborts a stream that failed, so that it does not look complete.
#[derive(Debug, thiserror::Error)]
#[error("the query failed")]
struct QueryFailed;

type Frames = Vec<Result<Frame<Bytes>, QueryFailed>>;

impl StreamOptions {
    pub(super) async fn respond(
        self,
        mut events: Events,
        mut held: Buffer,
    ) -> Result<Response, Error> {
        let columns = planned(&mut events).await?;
        if self.has_columns {
            held.push(format!("{{\"columns\":{}}}\n", columns_array(columns)?).into()).await?;
        }
        let next = self.hold(&mut events, &mut held).await?;
        let mut headers = match &next {
            Some(Event::End(end)) => coverage_of(end),
            _ => HeaderMap::new(),
        };
        let is_reported = !headers.is_empty() || self.has_trailers || self.has_summary;
        let held = held.into_stream().map(|rows| rows.map(Event::Rows));
        let events = held.chain(stream::iter(next.map(Ok))).chain(events).boxed();
        let frames = stream::unfold(Some(events), move |events| async move {
            let mut events = events?;
            Some(match events.next().await? {
                Ok(Event::Columns(_) | Event::Progress(_)) => (Vec::new(), Some(events)),
                Ok(Event::Rows(rows)) => (vec![Ok(Frame::data(rows))], Some(events)),
                Ok(Event::End(end)) => match missing_shard(&end).filter(|_| !is_reported) {
                    None => (self.end(&end), None),
                    Some(error) => (self.failure(&error_of(error.into())), None),
                },
                Err(error) => (self.failure(&error), None),
            })
        });
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.media_type));
        headers.insert(header::TRAILER, HeaderValue::from_static(COVERAGE));
        let mut response = Response::new(Body::new(StreamBody::new(frames.flat_map(stream::iter))));
        *response.headers_mut() = headers;
        Ok(response)
    }

    /// Moves the first rows into `held`, and returns the event after them if it has arrived.
    async fn hold(self, events: &mut Events, held: &mut Buffer) -> Result<Option<Event>, Error> {
        let (bytes_max, time_max) = match self {
            Self { has_summary: true, .. } => (0, None),
            Self { allows_partial: true, .. } => (QUERY_JSON_BYTES_MAX, None),
            _ => (HELD_BYTES_MAX, Some(HELD_TIME_MAX)),
        };
        let mut until = None;
        loop {
            let event = match until {
                Some(until) => timeout_at(until, events.next()).await.ok().flatten(),
                None => events.next().await,
            };
            match event.transpose()? {
                Some(Event::Columns(_) | Event::Progress(_)) => {}
                Some(Event::Rows(rows)) if held.bytes() + rows.len() < bytes_max => {
                    held.push(rows).await?;
                    until = until.or_else(|| time_max.map(|time| Instant::now() + time));
                }
                next => return Ok(next),
            }
        }
    }

    fn end(self, end: &End) -> Frames {
        let summary = || self.last_line(&json!({ "coverage": CoverageBody::new(&end.coverage) }));
        let summary = self.has_summary.then(summary).into_iter();
        summary.chain([Frame::trailers(coverage_of(end))]).map(Ok).collect()
    }

    fn failure(self, error: &Error) -> Frames {
        let line = self.last_line(&json!({ "error": problem(error).into_body(String::new()) }));
        match self {
            // Many clients discard the body of an aborted response.
            Self { has_summary: true, .. } => vec![Ok(line)],
            Self { media_type: NDJSON, .. } => vec![Ok(line), Err(QueryFailed)],
            _ => vec![Err(QueryFailed)],
        }
    }

    fn last_line(self, content: &Value) -> Frame<Bytes> {
        let separator = if self.media_type == ARROW { "\n" } else { "" };
        Frame::data(format!("{separator}{content}\n").into())
    }
}

/// Waits until the query has started, and returns its columns.
async fn planned(events: &mut Events) -> Result<Vec<Output>, Error> {
    while let Some(event) = events.next().await {
        // Only progress is reported before the columns.
        if let Event::Columns(columns) = event? {
            return Ok(columns);
        }
    }
    Ok(Vec::new())
}

/// The error for a partial result whose client would not notice that rows are missing.
fn missing_shard(end: &End) -> Option<RequestError> {
    end.coverage.missing.first().map(|missing| RequestError::ShardUnavailable {
        shard: missing.shard,
        reason: format!(
            "{}; the result is too large to report missing shards in a header; to receive all rows \
             of the other shards, set `summary` or send the header TE: trailers",
            missing.reason
        ),
    })
}

fn coverage_of(end: &End) -> HeaderMap {
    let coverage = serde_json::to_string(&CoverageBody::new(&end.coverage)).unwrap_or_default();
    let value = HeaderValue::from_str(&coverage).ok();
    value.map(|value| (HeaderName::from_static(COVERAGE), value)).into_iter().collect()
}
