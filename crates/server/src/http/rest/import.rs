//! The REST route for imports, which have one row per line of the body.

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use breccia_types::{RequestError, Timestamp};
use bytes::Bytes;
use futures::StreamExt;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use super::extract::{Params, PathParts, invalid, require_type};
use super::lines::{Line, Lines};
use super::octets::Octets;
use super::problem::{OnlyOnce, Problem};
use super::rows::{content, expiry};
use super::scan::NDJSON;
use crate::http::admission::HeldBody;
use crate::http::app::App;
use crate::http::command::RowCommand;
use crate::http::deadline::Deadline;
use crate::http::importer::{ImportOutcome, Importer, RejectedRow, RowOrigin};

const MEDIA_TYPES: [&str; 3] = [NDJSON, "application/jsonl", "application/x-jsonlines"];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportParams {
    #[serde(default)]
    mode: Mode,
    /// Allows an import into a service's table that already has rows.
    #[serde(default)]
    overwrite: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    #[default]
    Put,
    Merge,
}

/// One line of an import.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RowLine {
    key: Octets,
    value: Option<Octets>,
    encoded_state: Option<Octets>,
    ttl_ms: Option<u64>,
    expires_at_micros: Option<i64>,
    version_micros: Option<i64>,
    /// Deletes the row. In a versioned table, the row has no value from this version on.
    #[serde(default)]
    deleted: bool,
    /// Whether the line has a `presented` field. Scans of monoid tables write that field, and their
    /// `value` is then an encoded state.
    #[serde(default, rename = "presented", deserialize_with = "is_there")]
    is_presented: bool,
}

/// Returns true for a field with any value.
fn is_there<'de, D: Deserializer<'de>>(member: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(member).map(|_| true)
}

impl RowLine {
    fn into_command(self, mode: Mode) -> Result<RowCommand, RequestError> {
        let key = self.key.0;
        let version = self.version_micros.map(Timestamp::from_micros);
        if self.deleted {
            if matches!(mode, Mode::Merge) {
                return Err(invalid("deleted", "a deletion cannot be merged".to_owned()));
            }
            let has_more = self.value.is_some()
                || self.encoded_state.is_some()
                || self.ttl_ms.is_some()
                || self.expires_at_micros.is_some();
            if has_more {
                return Err(invalid(
                    "deleted",
                    "a deletion may have only a key and a version".to_owned(),
                ));
            }
            return Ok(RowCommand::Delete { key, version });
        }
        let (value, state) = match (self.is_presented, self.encoded_state) {
            (true, None) => (None, self.value),
            (_, state) => (self.value, state),
        };
        let content = content("value", value, state)?;
        Ok(match mode {
            Mode::Merge => RowCommand::Merge { key, content },
            Mode::Put => RowCommand::Put {
                key,
                content,
                expiry: expiry(self.ttl_ms, self.expires_at_micros)?,
                version,
            },
        })
    }
}

/// The outcome of an import.
#[derive(Debug, Serialize)]
pub(super) struct SummaryBody {
    rows_written: u64,
    rows_failed: u64,
    bytes_written: u64,
    failures: Vec<FailureBody>,
}

#[derive(Debug, Serialize)]
struct FailureBody {
    line: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Octets>,
    code: &'static str,
    message: String,
}

impl From<RejectedRow> for FailureBody {
    fn from(failure: RejectedRow) -> Self {
        Self {
            line: failure.origin.line,
            key: (!failure.key.is_empty()).then_some(Octets(failure.key)),
            code: failure.error.code(),
            message: failure.error.to_string(),
        }
    }
}

impl From<ImportOutcome> for SummaryBody {
    fn from(summary: ImportOutcome) -> Self {
        Self {
            rows_written: summary.rows_written,
            rows_failed: summary.rows_failed,
            bytes_written: summary.bytes_written,
            failures: summary.failures.into_iter().map(FailureBody::from).collect(),
        }
    }
}

pub(super) async fn import(
    app: App,
    PathParts(table): PathParts<String>,
    Params(params): Params<ImportParams>,
    request: Request,
) -> Result<Json<SummaryBody>, Problem> {
    require_type(request.headers(), &MEDIA_TYPES)?;
    if let Some(once) = request.extensions().get::<OnlyOnce>() {
        once.set();
    }
    let table = app.node.table_now(&table).await?;
    let deadline = Deadline::of(request.extensions());
    let body = HeldBody::of(request.extensions());
    let importer = Importer::start(&app, table, params.overwrite, body).await?;
    let intake = RestImport { importer, mode: params.mode, line: 0 };
    let summary = deadline.limit(intake.run(request.into_body())).await??;
    Ok(Json(summary.into()))
}

/// An import in progress, with the number of lines read so far.
struct RestImport {
    importer: Importer,
    mode: Mode,
    line: u64,
}

impl RestImport {
    async fn run(mut self, body: Body) -> Result<ImportOutcome, RequestError> {
        let mut body = body.into_data_stream();
        let mut lines = Lines::new(HTTP_BODY_BYTES_MAX);
        while let Some(piece) = self.importer.wait(body.next()).await? {
            let broken = |error| invalid("body", format!("it is incomplete: {error}"));
            lines.push(&piece.map_err(broken)?);
            while let Some(line) = lines.next_line() {
                self.take(line).await?;
                self.importer.make_room().await?;
            }
        }
        if let Some(line) = lines.finish() {
            self.take(line).await?;
        }
        self.importer.finish().await
    }

    async fn take(&mut self, line: Line) -> Result<(), RequestError> {
        self.line += 1;
        let origin = RowOrigin { position: self.line, line: self.line };
        let row = match line {
            Line::Whole(text) if text.iter().all(u8::is_ascii_whitespace) => return Ok(()),
            Line::Whole(text) => {
                serde_json::from_slice::<RowLine>(&text).map_err(|error| error.to_string())
            }
            Line::TooLong => Err(format!("it is longer than {HTTP_BODY_BYTES_MAX} bytes")),
        };
        let (key, command) = match row {
            Ok(row) => (row.key.0.clone(), row.into_command(self.mode)),
            Err(reason) => (Bytes::new(), Err(invalid("line", reason))),
        };
        self.importer.add(origin, key, command).await
    }
}
