//! The REST route that lists the versions of a row.

use axum::Json;
use breccia_node::Named;
use breccia_types::Timestamp;
use breccia_types::kv::{History, Version};
use serde::{Deserialize, Serialize};

use super::extract::{Params, PathParts, Reading};
use super::octets::{KeyEncoding, Octets};
use super::problem::Problem;
use crate::http::versions::version_page;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryParams {
    #[serde(default)]
    key_encoding: KeyEncoding,
    from_micros: Option<i64>,
    to_micros: Option<i64>,
    #[serde(default)]
    limit: usize,
    /// Truncates the values to this length.
    value_bytes_max: Option<usize>,
}

#[derive(Debug, Serialize)]
pub(super) struct HistoryBody {
    versions: Vec<VersionBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_to_micros: Option<i64>,
}

/// A version of a row. A version without a value is a deletion.
#[derive(Debug, Serialize)]
struct VersionBody {
    version_micros: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Octets>,
    /// The whole length of a value that was truncated.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_bytes: Option<usize>,
}

impl VersionBody {
    fn new(version: Version, bytes_max: Option<usize>) -> Self {
        let mut value = version.value.map(Octets);
        let value_bytes = value.as_mut().and_then(|value| value.truncate(bytes_max));
        Self { version_micros: version.version.as_micros(), value, value_bytes }
    }
}

pub(super) async fn history(
    Reading(app): Reading,
    PathParts((table, key)): PathParts<(String, String)>,
    Params(params): Params<HistoryParams>,
) -> Result<Json<HistoryBody>, Problem> {
    let history = History {
        key: params.key_encoding.decode(key)?,
        from: params.from_micros.map_or(Timestamp::MIN, Timestamp::from_micros),
        to: params.to_micros.map_or(Timestamp::MAX, Timestamp::from_micros),
        limit: params.limit,
    };
    let (node, history) = (&app.node, &history);
    let page = node
        .on_table(&table, async |on: Named| version_page(node, &on.table, history.clone()).await);
    let page = page.await?;
    Ok(Json(HistoryBody {
        versions: page
            .versions
            .into_iter()
            .map(|it| VersionBody::new(it, params.value_bytes_max))
            .collect(),
        next_to_micros: page.next_to.map(Timestamp::as_micros),
    }))
}
