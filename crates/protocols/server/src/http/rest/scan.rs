//! The REST routes for key ranges: scans, as JSON pages or an NDJSON stream, and range deletion.

use axum::Json;
use axum::body::Body;
use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use breccia_node::Named;
use breccia_node::handles::ScansHandle;
use breccia_shard::RowFormats;
use breccia_toolkit::Exact;
use breccia_types::kv::{Cursor, Direction, Page, Scan};
use breccia_types::{RequestError, Table, Timestamp};
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, iter, try_unfold};
use serde::{Deserialize, Serialize};

use super::extract::{Idempotency, Params, PathParts, Reading, accepts, invalid};
use super::octets::{KeyEncoding, decode_base64url, encode_base64url};
use super::problem::{Problem, ProblemBody};
use super::rows::RowBody;
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::command;
use crate::http::deadline::Deadline;
use crate::http::scanner::{ScanBounds, Scanner};

/// The media type of newline-delimited JSON.
pub(super) const NDJSON: &str = "application/x-ndjson";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScanParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    prefix: Option<String>,
    from: Option<String>,
    to: Option<String>,
    limit: Option<u64>,
    #[serde(default)]
    reverse: bool,
    as_of_micros: Option<i64>,
    cursor: Option<String>,
    /// Returns the rows of a service's table in a form that an import restores exactly.
    #[serde(default)]
    exact: bool,
    /// Truncates the values of a page to this length.
    value_bytes_max: Option<usize>,
}

impl ScanParams {
    fn into_scan(self) -> Result<Scan, RequestError> {
        let encoding = self.key_encoding;
        let decode = |text: Option<String>| text.map(|text| encoding.decode(text)).transpose();
        let cursor = self.cursor.map(|text| match decode_base64url("cursor", &text) {
            Ok(bytes) => Cursor::decode(&bytes),
            Err(_) => Err(RequestError::InvalidCursor),
        });
        let (goes_on_in, cursor) = cursor.transpose()?.unzip();
        Ok(Scan {
            prefix: decode(self.prefix)?.unwrap_or_default(),
            from: decode(self.from)?,
            to: decode(self.to)?,
            direction: if self.reverse { Direction::Reverse } else { Direction::Forward },
            as_of: self.as_of_micros.map(Timestamp::from_micros),
            limit: 0,
            cursor,
            goes_on_in,
        })
    }
}

#[derive(Debug, Serialize)]
pub(super) struct PageBody {
    rows: Vec<RowBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

pub(super) async fn scan(
    Reading(app): Reading,
    PathParts(table): PathParts<String>,
    Params(params): Params<ScanParams>,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, Problem> {
    if params.limit == Some(0) {
        return Err(invalid("limit", "it must be greater than 0".to_owned()).into());
    }
    let (limit, value_bytes_max) = (params.limit, params.value_bytes_max);
    let formats = &match params.exact {
        true => {
            let table = app.node.catalog().table_now(&table).await?;
            app.services.exact_formats(&table, Exact::Rows).await?
        }
        false => app.node.row_formats().clone(),
    };
    let mut scan = params.into_scan()?;
    if accepts(&headers, NDJSON) {
        if value_bytes_max.is_some() {
            let reason = "it applies only to pages, and not to a stream".to_owned();
            return Err(invalid("value_bytes_max", reason).into());
        }
        let bounds = ScanBounds {
            rows_max: limit,
            deadline: Deadline::of(&extensions),
            account: RequestMemory::account_of(&extensions, &app),
        };
        let table = app.node.table(&table).await?;
        let scanner = Scanner::new(app.node.clone(), ScansHandle::scan_slots, table, scan, bounds);
        return Ok(stream(scanner.with_formats(formats.clone())));
    }
    scan.limit = limit.map_or(0, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let (node, scan) = (&app.node, &scan);
    let body = node.on_table(&table, async |on: Named| {
        let page = node.scan(&on.table, scan.clone()).await?;
        let rows = page.rows.into_iter().map(|row| RowBody::new((formats, &on.table), row));
        let rows = rows.map(|row| row.map(|row| row.truncated(value_bytes_max)));
        let rows = rows.collect::<Result<_, _>>()?;
        let cursor = page.cursor.map(|cursor| encode_base64url(&cursor.encode(on.table.id)));
        Ok(PageBody { rows, cursor })
    });
    match body.await {
        Err(RequestError::TableDropped { id }) => {
            Err(RequestError::ScanOutdated { id, name: table }.into())
        }
        body => Ok(Json(body?).into_response()),
    }
}

/// The last line of a stream that failed.
#[derive(Debug, Serialize)]
pub(super) struct ErrorLine {
    pub(super) error: ProblemBody,
}

/// Aborts a stream after its last line, `{"error": ...}`.
#[derive(Debug, thiserror::Error)]
#[error("the stream failed")]
struct StreamFailed;

fn stream(scanner: Scanner) -> Response {
    let lines = try_unfold(scanner, |mut scanner| async move {
        Ok(next_lines(&mut scanner).await?.map(|lines| (lines, scanner)))
    });
    ndjson(lines.boxed())
}

/// Responds with a stream of lines, which must end after an error. The error becomes the last line,
/// and the response is then aborted, so that it does not look complete.
pub(super) fn ndjson(lines: BoxStream<'static, Result<Bytes, RequestError>>) -> Response {
    let chunks = lines.flat_map(|lines| {
        let (lines, failure) = match lines {
            Ok(lines) => (lines, None),
            Err(error) => {
                let error = Problem::from(error).into_body(String::new());
                (line(&ErrorLine { error }).unwrap_or_default().into(), Some(Err(StreamFailed)))
            }
        };
        iter([Ok(lines)].into_iter().chain(failure))
    });
    let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON))];
    (content_type, Body::from_stream(chunks)).into_response()
}

async fn next_lines(scanner: &mut Scanner) -> Result<Option<Bytes>, RequestError> {
    let Some(page) = scanner.next_page().await? else {
        return Ok(None);
    };
    page_lines((scanner.row_formats(), scanner.table()), page).map(Some)
}

fn page_lines(on: (&RowFormats, &Table), page: Page) -> Result<Bytes, RequestError> {
    let mut lines = Vec::new();
    for row in page.rows {
        serde_json::to_writer(&mut lines, &RowBody::new(on, row)?)
            .map_err(RequestError::internal)?;
        lines.push(b'\n');
    }
    Ok(lines.into())
}

/// Serializes a value as one line of JSON.
pub(super) fn line<T: Serialize>(value: &T) -> Result<Vec<u8>, RequestError> {
    let mut line = serde_json::to_vec(value).map_err(RequestError::internal)?;
    line.push(b'\n');
    Ok(line)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RangeParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    from: Option<String>,
    to: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct RangeDeletedBody {}

/// Deletes a range of keys. At least one bound is required, because it would otherwise be too easy
/// to empty a table by mistake.
pub(super) async fn delete_range(
    app: App,
    PathParts(table): PathParts<String>,
    Params(params): Params<RangeParams>,
    Idempotency(request_id): Idempotency,
) -> Result<Json<RangeDeletedBody>, Problem> {
    if params.from.is_none() && params.to.is_none() {
        let reason = "specify from, to or both; to delete all rows, drop the table".to_owned();
        return Err(invalid("from", reason).into());
    }
    let decode = |text: String| params.key_encoding.decode(text);
    let from = params.from.map(decode).transpose()?.unwrap_or_default();
    let to = params.to.map(decode).transpose()?;
    let (node, range) = (&app.node, &(from, to));
    let deleted = node.on_table(&table, async |on: Named| {
        let request_id = on.request_id(request_id);
        command::delete_range(node, &on.table, range.clone(), request_id).await
    });
    deleted.await?;
    Ok(Json(RangeDeletedBody {}))
}
