//! The REST routes that read, write and delete one row.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use breccia_node::{Named, Node};
use breccia_schema::Presenter;
use breccia_shard::RowFormats;
use breccia_shard::kv::condition::tag_of;
use breccia_types::condition::{Condition, RowTag};
use breccia_types::kv::{self, Expiry, KvReply};
use breccia_types::table::RowKind;
use breccia_types::{RequestError, RequestId, Table, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::extract::{
    Idempotency, JsonBody, Params, PathParts, RawBody, Reading, accepts, invalid,
};
use super::octets::{KeyEncoding, Octets};
use super::preconditions::{Precondition, Representation, is_not_modified};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::command::{self, Content, RowCommand};

const OCTET_STREAM: &str = "application/octet-stream";
const VERSION_HEADER: HeaderName = HeaderName::from_static("breccia-version-micros");
const EXPIRES_HEADER: HeaderName = HeaderName::from_static("breccia-expires-at-micros");

/// A row as JSON.
#[derive(Debug, Serialize)]
pub(super) struct RowBody {
    key: Octets,
    value: Octets,
    #[serde(skip_serializing_if = "Option::is_none")]
    version_micros: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_micros: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    presented: Option<Value>,
    /// The whole length of a value that was truncated.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_bytes: Option<usize>,
}

impl RowBody {
    pub(super) fn new(
        (forms, table): (&RowFormats, &Table),
        row: kv::Row,
    ) -> Result<Self, RequestError> {
        Self::of_shown(table, forms.show(table, row))
    }

    fn of_shown(table: &Table, row: kv::Row) -> Result<Self, RequestError> {
        Ok(Self {
            presented: table.options.kind.presented(&row.value)?,
            key: Octets(row.key),
            value: Octets(row.value),
            version_micros: row.version.map(Timestamp::as_micros),
            expires_at_micros: row.expires_at.map(Timestamp::as_micros),
            value_bytes: None,
        })
    }

    /// Truncates the value if it is longer than `bytes_max`.
    pub(super) fn truncated(mut self, bytes_max: Option<usize>) -> Self {
        self.value_bytes = self.value.truncate(bytes_max);
        self
    }
}

/// Parses the expiry fields of a body or query string. At most one of them may be given.
pub(super) fn expiry(
    ttl_ms: Option<u64>,
    expires_at_micros: Option<i64>,
) -> Result<Option<Expiry>, RequestError> {
    match (ttl_ms, expires_at_micros) {
        (None, None) => Ok(None),
        (Some(0), None) => Err(invalid("ttl_ms", "it must be greater than 0".to_owned())),
        (Some(millis), None) => Ok(Some(Expiry::After(Duration::from_millis(millis)))),
        (None, Some(micros)) => Ok(Some(Expiry::At(Timestamp::from_micros(micros)))),
        (Some(_), Some(_)) => {
            Err(invalid("ttl_ms", "specify ttl_ms or expires_at_micros, not both".to_owned()))
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    as_of_micros: Option<i64>,
    /// Truncates the value in a JSON response to this length.
    value_bytes_max: Option<usize>,
}

pub(super) async fn get(
    Reading(app): Reading,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<GetParams>,
    request: Request,
) -> Result<Response, Problem> {
    // The extractor for headers would copy them.
    let headers = request.into_parts().0.headers;
    let key = params.key_encoding.decode(key)?;
    let as_of = params.as_of_micros.map(Timestamp::from_micros);
    let (node, key) = (&app.node, &key);
    let found = node.on_table(&table, async |Named { table, .. }: Named| {
        let row = match as_of {
            None => node.get(&table, key).await?,
            Some(as_of) => node.get_as_of(&table, key, as_of).await?,
        };
        Ok(row.map(|row| (table, row)))
    });
    let (table, row) = found.await?.ok_or_else(Problem::no_such_row)?;
    let is_raw = accepts(&headers, OCTET_STREAM);
    let representation = if is_raw { Representation::Raw } else { Representation::Json };
    let row = if is_raw { row } else { node.row_formats().show(&table, row) };
    let tag = tag_of(table.options.kind.row_kind(), &row);
    let response = if is_not_modified(&headers, representation, tag)? {
        StatusCode::NOT_MODIFIED.into_response()
    } else if is_raw {
        raw(row)
    } else {
        Json(RowBody::of_shown(&table, row)?.truncated(params.value_bytes_max)).into_response()
    };
    let mut response = tagged(response, representation, tag);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

fn tagged(mut response: Response, representation: Representation, tag: Option<RowTag>) -> Response {
    if let Some(etag) = tag.and_then(|tag| representation.etag(tag)) {
        response.headers_mut().insert(header::ETAG, etag);
    }
    response
}

/// Responds with the raw value, and with the row's timestamps as headers.
fn raw(row: kv::Row) -> Response {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(OCTET_STREAM));
    let instants = [(VERSION_HEADER, row.version), (EXPIRES_HEADER, row.expires_at)];
    for (name, instant) in instants {
        if let Some(instant) = instant {
            headers.insert(name, HeaderValue::from(instant.as_micros()));
        }
    }
    (headers, row.value).into_response()
}

/// How to interpret the body of a put.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ContentKind {
    #[default]
    Value,
    EncodedState,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PutParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    ttl_ms: Option<u64>,
    expires_at_micros: Option<i64>,
    version_micros: Option<i64>,
    #[serde(default)]
    content: ContentKind,
}

/// The reply to a put or a merge.
#[derive(Debug, Serialize)]
pub(super) struct WrittenBody {
    version_micros: i64,
}

pub(super) async fn put(
    app: App,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<PutParams>,
    Idempotency(request_id): Idempotency,
    Precondition(condition): Precondition,
    RawBody(body): RawBody,
) -> Result<Response, Problem> {
    let key = params.key_encoding.decode(key)?;
    let expiry = expiry(params.ttl_ms, params.expires_at_micros)?;
    let put = RowCommand::Put {
        key: key.clone(),
        content: match params.content {
            ContentKind::Value => Content::Value(body.clone()),
            ContentKind::EncodedState => Content::EncodedState(body.clone()),
        },
        expiry,
        version: params.version_micros.map(Timestamp::from_micros),
    };
    let (reply, table) = write(&app.node, &table, put, condition, request_id).await?;
    let written_at = command::done(reply, &table)?;
    let kind = table.options.kind.row_kind();
    let expires_at = match expiry.unwrap_or_else(|| table.default_expiry()) {
        Expiry::Never => None,
        Expiry::After(ttl) => Some(written_at.saturating_add(ttl)),
        Expiry::At(at) => Some(at),
    };
    let version = (kind == RowKind::Versioned).then_some(written_at);
    let presenter = app.node.catalog().schema_of(table.id).as_deref().and_then(Presenter::of);
    let value = presenter.and_then(|it| it.show_put(&body).ok()).map_or(body, Bytes::from);
    let row = kv::Row { key, value, expires_at, version };
    // A version that the client has dated is not necessarily the newest one.
    let tag = tag_of(kind, &row).filter(|_| params.version_micros.is_none());
    let response = Json(WrittenBody { version_micros: written_at.as_micros() }).into_response();
    // The client has sent the raw value, so that is the representation that it knows.
    Ok(tagged(response, Representation::Raw, tag))
}

/// Applies a command if its row satisfies the condition. Returns the reply and the table.
async fn write(
    node: &Node,
    table: &str,
    command: RowCommand,
    condition: Option<Condition>,
    request_id: Option<RequestId>,
) -> Result<(KvReply, Arc<Table>), Problem> {
    let command = &command;
    let condition = &condition;
    let writing = node.on_table(table, async |on: Named| {
        let mut write = command.clone().into_write(&on.table)?;
        if let Some(condition) = condition.clone() {
            write = write.only_if(condition);
        }
        let reply = node.write(&on.table, write, on.request_id(request_id)).await?;
        Ok((reply, on.table))
    });
    writing.await.map_err(|error| match error {
        RequestError::GuardFailed { .. } => Problem::precondition_failed(),
        error => error.into(),
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    version_micros: Option<i64>,
}

/// The reply to a deletion.
#[derive(Debug, Serialize)]
pub(super) struct DeletedBody {
    existed: bool,
}

pub(super) async fn delete(
    app: App,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<DeleteParams>,
    Idempotency(request_id): Idempotency,
    Precondition(condition): Precondition,
) -> Result<Json<DeletedBody>, Problem> {
    let delete = RowCommand::Delete {
        key: params.key_encoding.decode(key)?,
        version: params.version_micros.map(Timestamp::from_micros),
    };
    let (reply, table) = write(&app.node, &table, delete, condition, request_id).await?;
    let existed = command::deleted(reply, &table)?;
    Ok(Json(DeletedBody { existed }))
}

/// The query parameters of routes whose only option is the key encoding.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SwapBody {
    expected: Option<Octets>,
    new: Option<Octets>,
    ttl_ms: Option<u64>,
    expires_at_micros: Option<i64>,
}

impl SwapBody {
    fn into_command(self, key: Bytes) -> Result<RowCommand, RequestError> {
        Ok(RowCommand::CompareAndSet {
            key,
            expected: self.expected.map(|octets| octets.0),
            new: self.new.map(|octets| octets.0),
            expiry: expiry(self.ttl_ms, self.expires_at_micros)?,
        })
    }
}

/// The reply to a compare-and-set.
#[derive(Debug, Serialize)]
pub(super) struct SwappedBody {
    swapped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    actual: Option<Octets>,
}

pub(super) async fn compare_and_set(
    app: App,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<KeyParams>,
    Idempotency(request_id): Idempotency,
    Precondition(condition): Precondition,
    JsonBody(body): JsonBody<SwapBody>,
) -> Result<Json<SwappedBody>, Problem> {
    let swap = body.into_command(params.key_encoding.decode(key)?)?;
    let (reply, table) = write(&app.node, &table, swap, condition, request_id).await?;
    let swap = command::swapped(reply, &table)?;
    Ok(Json(SwappedBody { swapped: swap.swapped, actual: swap.actual.map(Octets) }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = r#"an object such as {"operand":"1"}"#)]
pub(super) struct MergeBody {
    operand: Option<Octets>,
    encoded_state: Option<Octets>,
}

pub(super) async fn merge(
    app: App,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<KeyParams>,
    Idempotency(request_id): Idempotency,
    Precondition(condition): Precondition,
    JsonBody(body): JsonBody<MergeBody>,
) -> Result<Json<WrittenBody>, Problem> {
    let merge = RowCommand::Merge {
        key: params.key_encoding.decode(key)?,
        content: content("operand", body.operand, body.encoded_state)?,
    };
    let (reply, table) = write(&app.node, &table, merge, condition, request_id).await?;
    let version = command::done(reply, &table)?;
    Ok(Json(WrittenBody { version_micros: version.as_micros() }))
}

/// Requires exactly one of a value (or operand) and an encoded state.
pub(super) fn content(
    name: &'static str,
    value: Option<Octets>,
    encoded_state: Option<Octets>,
) -> Result<Content, RequestError> {
    match (value, encoded_state) {
        (Some(value), None) => Ok(Content::Value(value.0)),
        (None, Some(state)) => Ok(Content::EncodedState(state.0)),
        _ => Err(invalid(name, format!("specify exactly one of {name} and encoded_state"))),
    }
}
