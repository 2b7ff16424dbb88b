//! The REST route that lists the members of a Redis collection.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use breccia_node::{MemberPage, Named};
use breccia_types::RequestError;
use bytes::Bytes;
use serde::Deserialize;

use super::extract::{Params, PathParts, Reading};
use super::octets::{KeyEncoding, decode_base64url, encode_base64url};
use super::problem::Problem;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MembersParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    #[serde(default)]
    cursor: String,
    #[serde(default)]
    limit: usize,
}

pub(super) async fn members(
    Reading(app): Reading,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<MembersParams>,
) -> Result<Response, Problem> {
    let key = params.key_encoding.decode(key)?;
    let cursor = decode_base64url("cursor", &params.cursor).or(Err(RequestError::InvalidCursor))?;
    let (node, key, cursor, limit) = (&app.node, &key, &cursor, params.limit);
    let page = node.on_table(&table, async |on: Named| {
        node.redis().collection_members(&on.table, key, cursor, limit).await
    });
    let page = page.await?.ok_or_else(Problem::no_such_row)?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body_of(page)).into_response())
}

/// Adds the cursor to a part without parsing the part, which could round its scores.
fn body_of(MemberPage { part, cursor }: MemberPage) -> Bytes {
    match (part.strip_suffix(b"}"), cursor) {
        (Some(open), Some(cursor)) => {
            let end = format!(r#","cursor":"{}"}}"#, encode_base64url(&cursor));
            [open, end.as_bytes()].concat().into()
        }
        _ => part,
    }
}
