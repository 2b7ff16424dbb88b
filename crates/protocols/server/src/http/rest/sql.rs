//! The REST route for SQL queries, which returns one JSON document or a stream of NDJSON, CSV or
//! Arrow.

mod streaming;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Version, header};
use axum::response::{IntoResponse, Response};
use breccia_sql::format::Format;
use breccia_sql::{Asked, Buffer, SqlError};
use breccia_types::RequestError;
use breccia_types::reduce::{Gaps, Misfits};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use self::streaming::StreamOptions;
use super::extract::{JsonBody, accepts};
use super::problem::Problem;
use super::reduce::CoverageBody;
use super::scan::NDJSON;
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::limits::QUERY_JSON_BYTES_MAX;
use crate::http::sql::{Column, End, Event, Query, ShortResult, busy_message, run};
use crate::http::{consistency, parameters, reduction};
use crate::status::BUSY;

/// The header that marks a response from the short path.
const PATH: &str = "breccia-path";
const JSON: &str = "application/json";
const CSV: &str = "text/csv";
const ARROW: &str = "application/vnd.apache.arrow.stream";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueryBody {
    sql: String,
    /// Kept as text, so that numbers are not rounded.
    parameters: Option<Box<RawValue>>,
    #[serde(default)]
    skip_unfit_rows: bool,
    /// Has no effect, because every query is strict unless it asks to skip rows.
    #[serde(default, rename = "strict")]
    _strict: bool,
    #[serde(default)]
    allow_partial: bool,
    #[serde(default)]
    summary: bool,
    #[serde(default)]
    columns: bool,
    #[serde(default)]
    csv: CsvParam,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CsvParam {
    #[default]
    Exact,
    Spreadsheet,
}

#[derive(Debug, Serialize)]
struct ColumnBody {
    name: String,
    r#type: String,
}

type Events = BoxStream<'static, Result<Event, SqlError>>;

pub(super) async fn query(
    State(app): State<App>,
    version: Version,
    headers: HeaderMap,
    extensions: Extensions,
    JsonBody(body): JsonBody<QueryBody>,
) -> Result<Response, Problem> {
    let consistency = headers.get(consistency::HEADER).map(HeaderValue::as_bytes);
    let app = app.of(&extensions).querying(consistency)?;
    let csv = if body.csv == CsvParam::Spreadsheet { Format::Spreadsheet } else { Format::Csv };
    let formats = [(NDJSON, Format::Ndjson), (CSV, csv), (ARROW, Format::Arrow)];
    let chosen = formats.into_iter().find(|(media_type, _)| accepts(&headers, media_type));
    let deadline = Deadline::of(&extensions);
    let mut query = Query {
        sql: body.sql,
        parameters: parameters::from_json(body.parameters.as_deref().map_or("[]", RawValue::get))?,
        format: chosen.map_or(Format::Ndjson, |(_, format)| format),
        asked: Asked {
            misfits: Misfits::skipped_if(body.skip_unfit_rows),
            gaps: if body.allow_partial { Gaps::Allow } else { Gaps::Refuse },
            within: reduction::within(deadline.of_step()),
        },
        deadline,
    };
    let stream = chosen.map(|(media_type, _)| StreamOptions {
        media_type,
        allows_partial: body.allow_partial,
        has_trailers: version >= Version::HTTP_2
            || headers.get(header::TE).is_some_and(names_trailers),
        has_summary: body.summary,
        has_columns: body.columns && media_type == NDJSON,
    });
    let within = query.asked.within;
    if let Some(result) = ShortResult::of(&app.sql, app.node.clone(), &mut query).await {
        let response = match stream {
            Some(it) => it.respond(result.into_events().boxed(), app.sql.buffer(within)).await,
            None => short_document(result),
        };
        let path = [(HeaderName::from_static(PATH), HeaderValue::from_static("short"))];
        return Ok((path, response.unwrap_or_else(failure)).into_response());
    }
    let buffer = app.sql.buffer(within);
    let events = run(&app.sql, app.node.clone(), query).boxed();
    let response = match stream {
        Some(options) => options.respond(events, buffer).await,
        None => document(events, buffer).await,
    };
    Ok(response.unwrap_or_else(failure))
}

/// Responds with the same object as [`document`], in one piece.
fn short_document(ShortResult { columns, rows, end }: ShortResult) -> Result<Response, SqlError> {
    let head = document_head(columns)?;
    let items = array_items(rows.into(), true);
    let tail = document_tail(&end)?;
    let body = Body::from([head.as_bytes(), &items[..], tail.as_bytes()].concat());
    Ok(([(header::CONTENT_TYPE, HeaderValue::from_static(JSON))], body).into_response())
}

/// Responds with one JSON object with `columns`, `rows`, `coverage`, `bytes_gathered` and any
/// `notes`. The object is sent only when it is complete, so that an error gets its own status.
async fn document(mut events: Events, mut rows: Buffer) -> Result<Response, SqlError> {
    let mut columns = Vec::new();
    let end = loop {
        let event = events.next().await;
        match event
            .ok_or_else(|| RequestError::internal("the result ended without its last event"))??
        {
            Event::Columns { columns: named, .. } => columns = named,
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
    let head = document_head(columns)?;
    let tail = document_tail(&end)?;
    let length = HeaderValue::from(head.len() + rows.bytes() + tail.len());
    let [head, tail] = [head, tail].map(|text| stream::iter([Ok(Bytes::from(text))]));
    let body = Body::from_stream(head.chain(rows.into_stream()).chain(tail));
    let json = HeaderValue::from_static(JSON);
    Ok(([(header::CONTENT_TYPE, json), (header::CONTENT_LENGTH, length)], body).into_response())
}

/// The text before the rows of a document.
fn document_head(columns: Vec<Column>) -> Result<String, RequestError> {
    Ok(format!(r#"{{"columns":{},"rows":["#, columns_array(columns)?))
}

/// The names and types of a result's columns, as JSON.
fn columns_array(columns: Vec<Column>) -> Result<String, RequestError> {
    let body = |Column { name, data_type }| ColumnBody { name, r#type: data_type };
    let columns: Vec<_> = columns.into_iter().map(body).collect();
    serde_json::to_string(&columns).map_err(RequestError::internal)
}

/// The text after the rows of a document.
fn document_tail(end: &End) -> Result<String, RequestError> {
    let End { coverage, bytes_gathered, notes, .. } = end;
    let coverage = serde_json::to_string(&CoverageBody::new(coverage));
    let coverage = coverage.map_err(RequestError::internal)?;
    let notes =
        if notes.is_empty() { String::new() } else { format!(r#","notes":{}"#, json!(notes)) };
    Ok(format!(r#"],"coverage":{coverage},"bytes_gathered":{bytes_gathered}{notes}}}"#))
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

fn names_trailers(value: &HeaderValue) -> bool {
    value.to_str().is_ok_and(|value| value.to_ascii_lowercase().contains("trailers"))
}
