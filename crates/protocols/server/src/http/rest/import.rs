//! The REST route for imports, which have one row per line of the body.

mod line;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use breccia_schema::Key;
use breccia_types::export::is_definition;
use breccia_types::kv::Expiry;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use breccia_types::table::RowKind;
use breccia_types::{RequestError, TableOptions};
use bytes::Bytes;
use futures::StreamExt;
use serde::{Deserialize, Serialize};

use self::line::RowLine;
use super::extract::{Params, PathParts, invalid, require_type};
use super::lines::{Line, Lines};
use super::octets::Octets;
use super::problem::{OnlyOnce, Problem};
use super::scan::NDJSON;
use crate::http::admission::HeldBody;
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::importer::{ImportOptions, ImportOutcome, Importer, RejectedRow, RowOrigin};

const MEDIA_TYPES: [&str; 3] = [NDJSON, "application/jsonl", "application/x-jsonlines"];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportParams {
    #[serde(default)]
    mode: Mode,
    /// Allows an import into a service's table that already has rows.
    #[serde(default)]
    overwrite: bool,
    /// Responds with an error if any row was rejected, unless it is false.
    strict: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    #[default]
    Put,
    Merge,
    IfAbsent,
}

/// The outcome of an import.
#[derive(Debug, Serialize)]
pub(super) struct SummaryBody {
    rows_written: u64,
    /// Present only in an import of absent rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    rows_skipped: Option<u64>,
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

impl SummaryBody {
    fn new(summary: ImportOutcome, mode: Mode) -> Self {
        Self {
            rows_written: summary.rows_written,
            rows_skipped: (mode == Mode::IfAbsent).then_some(summary.rows_skipped),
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
    let table = app.node.catalog().table_now(&table).await?;
    let deadline = Deadline::of(request.extensions());
    let body = HeldBody::of(request.extensions());
    let options_of_table = table.options.clone();
    let kind = table.options.kind.row_kind();
    let monoid = (kind == RowKind::Monoid).then(|| table.options.kind.to_string());
    let derives_keys =
        app.node.catalog().schema_of(table.id).is_some_and(|schema| schema.key != Key::Opaque);
    let options = ImportOptions {
        may_overwrite: params.overwrite,
        if_absent: params.mode == Mode::IfAbsent,
        is_json: true,
        lease: None,
    };
    let importer = Importer::start(&app, table, options, body).await?;
    let intake = RestImport {
        importer,
        mode: params.mode,
        options: options_of_table,
        monoid,
        derives_keys,
        line: 0,
        unfinished_exports: 0,
        default_expiry: None,
    };
    let summary = deadline.limit(intake.run(request.into_body())).await??;
    let summary = SummaryBody::new(summary, params.mode);
    if let Some(first) = summary.failures.first().filter(|_| params.strict != Some(false)) {
        let detail = format!(
            "{} rows were written and {} were rejected, the first in line {}: {}",
            summary.rows_written, summary.rows_failed, first.line, first.message
        );
        let summary = serde_json::to_value(summary).map_err(RequestError::internal)?;
        return Err(Problem::rows_rejected(detail, summary));
    }
    Ok(Json(summary))
}

/// An import in progress, with the number of lines read so far.
struct RestImport {
    importer: Importer,
    mode: Mode,
    options: TableOptions,
    /// The kind of the table with its parameters, if it is a monoid table.
    monoid: Option<String>,
    /// Whether the table's schema supplies the key of a row that has none.
    derives_keys: bool,
    line: u64,
    /// The number of definitions that have been read, less that of end markers.
    unfinished_exports: i64,
    /// The expiry of a row that has none in the current export.
    default_expiry: Option<Expiry>,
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
        if self.unfinished_exports > 0 {
            let origin = RowOrigin { position: self.line + 1, line: self.line + 1 };
            let reason = "the export is cut off, because it has a definition but no end marker";
            self.importer
                .add(origin, Bytes::new(), Err(invalid("body", reason.to_owned())))
                .await?;
        }
        self.importer.finish().await
    }

    async fn take(&mut self, line: Line) -> Result<(), RequestError> {
        self.line += 1;
        let origin = RowOrigin { position: self.line, line: self.line };
        let row = match &line {
            Line::Whole(text) if text.iter().all(u8::is_ascii_whitespace) => return Ok(()),
            Line::Whole(text) if is_definition(text) => {
                let frame: serde_json::Value = serde_json::from_slice(text)
                    .map_err(|error| invalid("line", error.to_string()))?;
                let is_end = frame.get("breccia_export").is_some_and(|it| it == "end");
                self.unfinished_exports += if is_end { -1 } else { 1 };
                self.default_expiry = is_exempt(&frame, &self.options).then_some(Expiry::Never);
                return check_export(&frame, self.monoid.as_deref());
            }
            Line::Whole(text) => {
                serde_json::from_slice::<RowLine<'_>>(text).map_err(|error| error.to_string())
            }
            Line::TooLong => Err(format!("it is longer than {HTTP_BODY_BYTES_MAX} bytes")),
        };
        let row = row.map_err(|reason| invalid("line", reason));
        let (key, command) = match row.and_then(|row| Ok((row.key(self.derives_keys)?, row))) {
            Ok((key, row)) => {
                (key.clone(), row.into_command(key, self.mode, &self.options, self.default_expiry))
            }
            Err(error) => (Bytes::new(), Err(error)),
        };
        drop(line);
        self.importer.add(origin, key, command).await
    }
}

/// Whether the rows of an export that have no expiry time were exempt from a time to live, and must
/// also be exempt from that of the table.
fn is_exempt(definition: &serde_json::Value, table: &TableOptions) -> bool {
    table.ttl.is_some()
        && table.kind.row_kind() == RowKind::Plain
        && definition.pointer("/options/kind").is_some_and(|kind| kind == "plain")
        && definition.pointer("/options/ttl").is_some_and(|ttl| !ttl.is_null())
}

/// Rejects the export of another monoid, whose states could be mistaken for the table's own.
fn check_export(definition: &serde_json::Value, monoid: Option<&str>) -> Result<(), RequestError> {
    let exported = definition.pointer("/options/kind").and_then(serde_json::Value::as_str);
    match monoid.zip(exported) {
        Some((own, exported)) if exported.starts_with("monoid:") && own != exported => {
            Err(invalid("body", format!("the exported table is {exported}, but this one is {own}")))
        }
        _ => Ok(()),
    }
}
