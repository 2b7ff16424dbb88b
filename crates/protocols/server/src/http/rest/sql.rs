//! The REST route for SQL queries, which returns one JSON document or a stream of NDJSON, CSV or
//! Arrow.

mod streaming;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Extensions, HeaderMap, HeaderValue, Version, header};
use axum::response::{IntoResponse, Response};
use breccia_postgres::QueryOptions;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Error, SqlState};
use breccia_sql::Buffer;
use breccia_sql::format::Format;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::streaming::StreamOptions;
use super::extract::{JsonBody, accepts};
use super::problem::Problem;
use super::reduce::CoverageBody;
use super::scan::NDJSON;
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::limits::QUERY_JSON_BYTES_MAX;
use crate::http::sql::{End, Event, Events, Query, run};
use crate::http::statements::StatementFailure;
use crate::http::{consistency, parameters};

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

pub(super) async fn query(
    State(app): State<App>,
    version: Version,
    headers: HeaderMap,
    extensions: Extensions,
    JsonBody(body): JsonBody<QueryBody>,
) -> Result<Response, Problem> {
    let consistency = headers.get(consistency::HEADER).map(HeaderValue::as_bytes);
    let app = app.of(&extensions).reading(consistency)?;
    let csv = if body.csv == CsvParam::Spreadsheet { Format::Spreadsheet } else { Format::Csv };
    let formats = [(NDJSON, Format::Ndjson), (CSV, csv), (ARROW, Format::Arrow)];
    let chosen = formats.into_iter().find(|(media_type, _)| accepts(&headers, media_type));
    let parameters = parameters::messages(body.parameters.as_deref().map_or("[]", RawValue::get))?;
    let query = Query {
        sql: body.sql,
        arguments: parameters::of_query(parameters)?,
        format: chosen.map_or(Format::Ndjson, |(_, format)| format),
        options: QueryOptions {
            skips_unfit_rows: body.skip_unfit_rows,
            allows_partial: body.allow_partial,
            ..QueryOptions::default()
        },
        deadline: Deadline::of(&extensions),
        account: RequestMemory::account_of(&extensions, &app),
    };
    let stream = chosen.map(|(media_type, _)| StreamOptions {
        media_type,
        allows_partial: body.allow_partial,
        has_trailers: version >= Version::HTTP_2
            || headers.get(header::TE).is_some_and(names_trailers),
        has_summary: body.summary,
        has_columns: body.columns && media_type == NDJSON,
    });
    let buffer = app.sql.buffer(query.within());
    let events = run(app, query);
    let response = match stream {
        Some(options) => options.respond(events, buffer).await,
        None => document(events, buffer).await,
    };
    response.map_err(|error| problem(&error))
}

/// Responds with one JSON object with `columns`, `rows`, `coverage` and `bytes_gathered`. The
/// object is sent only when it is complete, so that an error gets its own status.
async fn document(mut events: Events, mut rows: Buffer) -> Result<Response, Error> {
    let mut columns = Vec::new();
    let End { coverage, bytes_gathered, .. } = loop {
        let event = events.next().await;
        match event.ok_or_else(|| Error::internal("the result ended without its last event"))?? {
            Event::Columns(named) => columns = named,
            Event::Rows(lines) if rows.bytes() + lines.len() > QUERY_JSON_BYTES_MAX => {
                let message = format!(
                    "the result is larger than {QUERY_JSON_BYTES_MAX} bytes; select fewer rows, \
                     or send the header Accept: {NDJSON}"
                );
                return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
            }
            Event::Rows(lines) if !lines.is_empty() => {
                rows.push(array_items(lines, rows.bytes() == 0)).await?;
            }
            Event::Rows(_) | Event::Progress(_) => {}
            Event::End(end) => break end,
        }
    };
    let head = format!(r#"{{"columns":{},"rows":["#, columns_array(columns)?);
    let coverage = serde_json::to_string(&CoverageBody::new(&coverage)).map_err(Error::internal)?;
    let tail = format!(r#"],"coverage":{coverage},"bytes_gathered":{bytes_gathered}}}"#);
    let length = HeaderValue::from(head.len() + rows.bytes() + tail.len());
    let [head, tail] = [head, tail].map(|text| stream::iter([Ok(Bytes::from(text))]));
    let body = Body::from_stream(head.chain(rows.into_stream()).chain(tail));
    let json = HeaderValue::from_static(JSON);
    Ok(([(header::CONTENT_TYPE, json), (header::CONTENT_LENGTH, length)], body).into_response())
}

/// The names and types of a result's columns, as JSON.
fn columns_array(columns: Vec<Output>) -> Result<String, Error> {
    let body = |Output { name, ty, .. }| ColumnBody { name, r#type: ty.to_string() };
    let columns: Vec<_> = columns.into_iter().map(body).collect();
    serde_json::to_string(&columns).map_err(Error::internal)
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

fn problem(error: &Error) -> Problem {
    StatementFailure::of_query(error).into()
}

fn names_trailers(value: &HeaderValue) -> bool {
    value.to_str().is_ok_and(|value| value.to_ascii_lowercase().contains("trailers"))
}
