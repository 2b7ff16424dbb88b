//! The REST route for SQL queries, which returns one JSON document or a stream of NDJSON, CSV or
//! Arrow.

use axum::body::Body;
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Version, header};
use axum::response::{IntoResponse, Response};
use breccia_sql::format::Format;
use breccia_sql::{Asked, Buffer, SqlError};
use breccia_types::RequestError;
use breccia_types::reduce::{Gaps, Misfits};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, unfold};
use http_body::Frame;
use http_body_util::StreamBody;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::extract::{JsonBody, Reading, accepts};
use super::problem::Problem;
use super::reduce::CoverageBody;
use super::scan::{NDJSON, line};
use crate::http::deadline::Deadline;
use crate::http::limits::QUERY_JSON_BYTES_MAX;
use crate::http::reduction;
use crate::http::sql::{Column, End, Event, Query, busy_message, run};
use crate::status::BUSY;

const CSV: &str = "text/csv";
const ARROW: &str = "application/vnd.apache.arrow.stream";
/// Reports the coverage of a stream. It is a trailer, and also a header if rows may be missing.
const COVERAGE: &str = "breccia-coverage";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryBody {
    sql: String,
    #[serde(default)]
    strict: bool,
    #[serde(default)]
    allow_partial: bool,
}

#[derive(Debug, Serialize)]
struct ColumnBody {
    name: String,
    r#type: String,
}

type Events = BoxStream<'static, Result<Event, SqlError>>;

pub(super) async fn query(
    Reading(app): Reading,
    version: Version,
    headers: HeaderMap,
    extensions: Extensions,
    JsonBody(body): JsonBody<QueryBody>,
) -> Response {
    let formats = [(NDJSON, Format::Ndjson), (CSV, Format::Csv), (ARROW, Format::Arrow)];
    let chosen = formats.into_iter().find(|(media_type, _)| accepts(&headers, media_type));
    let deadline = Deadline::of(&extensions);
    let query = Query {
        sql: body.sql,
        format: chosen.map_or(Format::Ndjson, |(_, format)| format),
        asked: Asked {
            misfits: if body.strict { Misfits::Refuse } else { Misfits::Count },
            gaps: if body.allow_partial { Gaps::Allow } else { Gaps::Refuse },
            within: reduction::within(deadline.of_step()),
        },
        deadline,
    };
    let buffer = app.sql.buffer(query.asked.within);
    let events = run(&app.sql, app.node.clone(), query).boxed();
    let coverage = if !body.allow_partial {
        CoverageIn::Trailer
    } else if version >= Version::HTTP_2 || headers.get(header::TE).is_some_and(names_trailers) {
        CoverageIn::Either
    } else {
        CoverageIn::Header
    };
    let response = match chosen {
        Some((media_type, _)) => streamed(events, buffer, media_type, coverage).await,
        None => document(events, buffer).await,
    };
    response.unwrap_or_else(failure)
}

/// Responds with one JSON object with `columns`, `rows`, `coverage` and `bytes_gathered`. The
/// object is sent only when it is complete, so that an error gets its own status.
async fn document(mut events: Events, mut rows: Buffer) -> Result<Response, SqlError> {
    let mut columns = Vec::new();
    let End { coverage, bytes_gathered, .. } = loop {
        let event = events.next().await;
        match event
            .ok_or_else(|| RequestError::internal("the result ended without its last event"))??
        {
            Event::Columns(named) => {
                let body = |Column { name, data_type }| ColumnBody { name, r#type: data_type };
                columns = named.into_iter().map(body).collect();
            }
            Event::Rows(lines) if rows.bytes() + lines.len() > QUERY_JSON_BYTES_MAX => {
                let reason = format!(
                    "the result is larger than {QUERY_JSON_BYTES_MAX} bytes; select fewer rows, \
                     or send the header Accept: {NDJSON}"
                );
                return Err(RequestError::InvalidQuery { reason }.into());
            }
            Event::Rows(lines) if !lines.is_empty() => {
                rows.push(array_items(lines, rows.bytes() == 0)).await?;
            }
            Event::Rows(_) | Event::Progress(_) => {}
            Event::End(end) => break end,
        }
    };
    let columns = serde_json::to_string(&columns).map_err(RequestError::internal)?;
    let coverage = serde_json::to_string(&CoverageBody::new(&coverage));
    let coverage = coverage.map_err(RequestError::internal)?;
    let head = format!(r#"{{"columns":{columns},"rows":["#);
    let tail = format!(r#"],"coverage":{coverage},"bytes_gathered":{bytes_gathered}}}"#);
    let length = HeaderValue::from(head.len() + rows.bytes() + tail.len());
    let [head, tail] = [head, tail].map(|text| stream::iter([Ok(Bytes::from(text))]));
    let body = Body::from_stream(head.chain(rows.into_stream()).chain(tail));
    let json = HeaderValue::from_static("application/json");
    Ok(([(header::CONTENT_TYPE, json), (header::CONTENT_LENGTH, length)], body).into_response())
}

/// Converts lines of JSON to array items, with a leading comma unless they are the first.
fn array_items(lines: Bytes, are_first: bool) -> Bytes {
    let mut items = Vec::from(lines);
    items.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b',');
    if are_first {
        items.pop();
    } else {
        items.rotate_right(1);
    }
    items.into()
}

fn failure(error: SqlError) -> Response {
    if busy_message(&error).is_none() {
        return Problem::from(RequestError::from(error)).into_response();
    }
    let headers = [(header::CONTENT_TYPE, "application/problem+json"), (header::RETRY_AFTER, "1")];
    (BUSY.http, headers, problem(error, "/v1/sql").to_string()).into_response()
}

/// The problem details of an error, with the query's own message if it is `busy`.
fn problem(error: SqlError, instance: &str) -> Value {
    let message = busy_message(&error);
    let mut body = json!(Problem::from(RequestError::from(error)).into_body(instance.to_owned()));
    if let Some((detail, message)) = body.get_mut("detail").zip(message) {
        *detail = message.into();
    }
    body
}

/// Where a client finds out that rows are missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CoverageIn {
    /// Partial results are not allowed, so no rows can be missing.
    Trailer,
    /// The client reads trailers as well as headers.
    Either,
    /// Over HTTP/1, trailers are sent only to clients that request them.
    Header,
}

fn names_trailers(value: &HeaderValue) -> bool {
    value.to_str().is_ok_and(|value| value.to_ascii_lowercase().contains("trailers"))
}

/// The state of a streamed result.
enum QueryStreamState {
    Events(Events),
    /// The last line was an error: the stream must not end as if it were complete.
    Broken,
}

/// Aborts a stream that failed. An NDJSON stream first gets a last line `{"error": ...}`.
#[derive(Debug, thiserror::Error)]
#[error("the query failed")]
struct QueryFailed;

async fn streamed(
    mut events: Events,
    mut held: Buffer,
    media_type: &'static str,
    coverage_in: CoverageIn,
) -> Result<Response, SqlError> {
    // An error before the first rows is reported like any other problem. A result that may be
    // partial is buffered until it ends, if it fits in memory.
    let held_max = if coverage_in == CoverageIn::Trailer { 0 } else { QUERY_JSON_BYTES_MAX };
    let (mut last, mut coverage) = (None, None);
    while last.is_none()
        && let Some(event) = events.next().await.transpose()?
    {
        match event {
            Event::Columns(_) | Event::Progress(_) => {}
            Event::Rows(rows) if held.bytes() + rows.len() < held_max => held.push(rows).await?,
            Event::Rows(_) => last = Some(event),
            Event::End(ref end) => (coverage, last) = (coverage_of(end), Some(event)),
        }
    }
    let is_told = coverage.is_some() || coverage_in != CoverageIn::Header;
    let held = held.into_stream().map(|rows| rows.map(Event::Rows));
    let events = held.chain(stream::iter(last.map(Ok))).chain(events).boxed();
    let frames = unfold(Some(QueryStreamState::Events(events)), move |left| async move {
        let QueryStreamState::Events(mut events) = left? else {
            return Some((Err(QueryFailed), None));
        };
        loop {
            let event = match events.next().await? {
                Ok(Event::End(end)) if !is_told => {
                    complete(end).map(Event::End).map_err(Into::into)
                }
                event => event,
            };
            let frame = match event {
                Ok(Event::Columns(_) | Event::Progress(_)) => continue,
                Ok(Event::Rows(rows)) => Frame::data(rows),
                Ok(Event::End(end)) => Frame::trailers(trailers(&end)),
                Err(error) if media_type == NDJSON => {
                    let line = line(&json!({ "error": problem(error, "") })).unwrap_or_default();
                    return Some((
                        Ok(Frame::data(Bytes::from(line))),
                        Some(QueryStreamState::Broken),
                    ));
                }
                Err(_) => return Some((Err(QueryFailed), None)),
            };
            return Some((Ok(frame), Some(QueryStreamState::Events(events))));
        }
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(header::TRAILER, HeaderValue::from_static(COVERAGE));
    if let Some(coverage) = coverage.filter(|_| coverage_in != CoverageIn::Trailer) {
        headers.insert(COVERAGE, coverage);
    }
    Ok(response)
}

/// Fails a stream if rows are missing. This is for clients that would not notice otherwise.
fn complete(end: End) -> Result<End, RequestError> {
    match end.coverage.missing.first() {
        None => Ok(end),
        Some(missing) => Err(RequestError::ShardUnavailable {
            shard: missing.shard,
            reason: format!(
                "{}; the result is so large that missing shards can only be reported in a trailer; \
                 to receive all rows of the other shards, send the header TE: trailers",
                missing.reason
            ),
        }),
    }
}

fn coverage_of(end: &End) -> Option<HeaderValue> {
    let coverage = serde_json::to_string(&CoverageBody::new(&end.coverage)).unwrap_or_default();
    HeaderValue::from_str(&coverage).ok()
}

fn trailers(end: &End) -> HeaderMap {
    let coverage = coverage_of(end);
    coverage.map(|value| (HeaderName::from_static(COVERAGE), value)).into_iter().collect()
}
