//! The REST routes of change feeds.

use std::time::Duration;

use axum::Json;
use axum::http::{Extensions, HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use breccia_shard::RowFormats;
use breccia_types::changes::{Change, ChangePage, Event, Part, Start};
use breccia_types::{RequestError, Table, Timestamp};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use super::extract::{JsonBody, Params, PathParts, accepts, invalid};
use super::octets::{KeyEncoding, Octets};
use super::problem::Problem;
use super::rows::RowBody;
use super::scan::{NDJSON, line, ndjson};
use super::tables::TableBody;
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::changes;
use crate::http::deadline::Deadline;

/// The longest wait for changes, which leaves a margin to the default deadline of a request.
const WAIT_MS_MAX: u64 = 25_000;

/// The query parameters of a GET, or the body of a POST.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangesParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    prefix: Option<String>,
    part: Option<String>,
    cursor: Option<String>,
    since_micros: Option<i64>,
    #[serde(default)]
    initial: bool,
    #[serde(default)]
    whole_transactions: bool,
    #[serde(default)]
    wait_ms: u64,
}

#[derive(Debug, Serialize)]
struct PageBody {
    changes: Vec<ChangeBody>,
    cursor: String,
    /// The position before the changes, in the single page that answers a request without a cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    start_cursor: Option<String>,
    caught_up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    complete_until_micros: Option<i64>,
}

#[derive(Debug, Serialize)]
struct ChangeBody {
    at_micros: i64,
    #[serde(flatten)]
    event: EventBody,
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum EventBody {
    Put {
        slot: u16,
        #[serde(flatten)]
        row: RowBody,
    },
    Delete {
        slot: u16,
        key: Octets,
        #[serde(skip_serializing_if = "Option::is_none")]
        version_micros: Option<i64>,
    },
    DeleteRange {
        first_slot: u16,
        last_slot: u16,
        from: Octets,
        #[serde(skip_serializing_if = "Option::is_none")]
        to: Option<Octets>,
    },
}

pub(super) async fn get(
    app: App,
    PathParts(table): PathParts<String>,
    Params(params): Params<ChangesParams>,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, Problem> {
    Ok(read(&app, &table, params, (&headers, &extensions)).await?)
}

/// Like [`get`], for a cursor that is too long for a URL.
pub(super) async fn post(
    app: App,
    PathParts(table): PathParts<String>,
    headers: HeaderMap,
    extensions: Extensions,
    JsonBody(params): JsonBody<ChangesParams>,
) -> Result<Response, Problem> {
    Ok(read(&app, &table, params, (&headers, &extensions)).await?)
}

async fn read(
    app: &App,
    table: &str,
    params: ChangesParams,
    (headers, extensions): (&HeaderMap, &Extensions),
) -> Result<Response, RequestError> {
    let start = match (params.cursor, params.since_micros, params.initial) {
        (None, None, false) => Start::Now,
        (Some(cursor), None, false) => Start::After(cursor),
        (None, Some(micros), false) => Start::Since(Timestamp::from_micros(micros)),
        (None, None, true) => Start::Initial,
        _ => {
            return Err(invalid(
                "cursor",
                "specify only one of cursor, since_micros and initial".into(),
            ));
        }
    };
    if params.wait_ms > WAIT_MS_MAX {
        return Err(invalid("wait_ms", format!("it must be at most {WAIT_MS_MAX}")));
    }
    let prefix = params.key_encoding.decode(params.prefix.unwrap_or_default())?;
    let part = params.part.map_or(Ok(Part::ALL), |part| part.parse())?;
    let is_resumed = matches!(start, Start::After(_));
    let mut reader = app.node.feeds().open(table, prefix, part, start).await?;
    if params.whole_transactions {
        reader.whole_transactions()?;
    }
    let formats = app.node.row_formats().clone();
    if !accepts(headers, NDJSON) {
        let start_cursor = (!is_resumed).then(|| reader.cursor());
        let page = changes::page(app, &mut reader, Duration::from_millis(params.wait_ms)).await?;
        let body = PageBody::new((&formats, reader.table()), page)?;
        return Ok(Json(PageBody { start_cursor, ..body }).into_response());
    }
    let bounds = (Deadline::of(extensions), RequestMemory::account_of(extensions, app));
    let mut lines = changes::stream(app, reader, bounds, move |table, page| {
        Ok(line(&PageBody::new((&formats, table), page)?)?.into())
    });
    // An expired cursor gets a status of its own.
    let first = lines.try_next().await?;
    let mut response = ndjson(stream::iter(first.map(Ok)).chain(lines).boxed());
    // Stops nginx from buffering the stream.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

impl PageBody {
    fn new(on: (&RowFormats, &Table), page: ChangePage) -> Result<Self, RequestError> {
        let changes = page.changes.into_iter().map(|change| ChangeBody::new(on, change));
        Ok(Self {
            changes: changes.collect::<Result<_, _>>()?,
            cursor: page.cursor,
            start_cursor: None,
            caught_up: page.is_caught_up,
            complete_until_micros: page.complete_until.map(Timestamp::as_micros),
        })
    }
}

impl ChangeBody {
    fn new((formats, table): (&RowFormats, &Table), change: Change) -> Result<Self, RequestError> {
        let event = match change.event {
            Event::Put { slot, row } => {
                EventBody::Put { slot: slot.get(), row: RowBody::new((formats, table), row)? }
            }
            Event::Delete { slot, key, version } => EventBody::Delete {
                slot: slot.get(),
                key: Octets(formats.show_key(table, key)),
                version_micros: version.map(Timestamp::as_micros),
            },
            Event::DeleteRange { slots, from, to } => EventBody::DeleteRange {
                first_slot: *slots.start(),
                last_slot: *slots.end(),
                from: Octets(from),
                to: to.map(Octets),
            },
        };
        Ok(Self { at_micros: change.at.as_micros(), event })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FeedBody {
    retention_ms: u64,
}

pub(super) async fn set_feed(
    app: App,
    PathParts(name): PathParts<String>,
    JsonBody(body): JsonBody<FeedBody>,
) -> Result<Json<TableBody>, Problem> {
    app.node.feeds().set_retention(&name, Some(Duration::from_millis(body.retention_ms))).await?;
    Ok(Json(TableBody::of(&app.node, &*app.node.table(&name).await?)))
}

pub(super) async fn remove_feed(
    app: App,
    PathParts(name): PathParts<String>,
) -> Result<Json<TableBody>, Problem> {
    app.node.feeds().set_retention(&name, None).await?;
    Ok(Json(TableBody::of(&app.node, &*app.node.table(&name).await?)))
}
