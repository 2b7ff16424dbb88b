//! The gRPC service `Import`.

use std::sync::Arc;

use breccia_api::v1::import_response::Event;
use breccia_api::v1::import_row::Content as Wire;
use breccia_api::v1::import_server::Import;
use breccia_api::{OVERWRITE_METADATA, TABLE_ID_METADATA, v1};
use breccia_types::limits::DIRECT_IMPORT_LEASE;
use breccia_types::{RequestError, Table, TableId, Timestamp};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::{Messages, busy, status_of, wire};
use crate::http::admission::HeldBody;
use crate::http::app::App;
use crate::http::command::{Content, RowCommand};
use crate::http::deadline::Deadline;
use crate::http::importer::{ImportOptions, ImportOutcome, Importer, RowOrigin};
use crate::http::limits::{
    IMPORT_DIRECT_ROWS_MAX, IMPORT_PROGRESS_INTERVAL, IMPORT_SILENCE_MAX,
    STREAM_MESSAGES_WAITING_MAX,
};

type Events = mpsc::Sender<Result<v1::ImportResponse, Status>>;

impl Import for App {
    type ImportStream = Messages<v1::ImportResponse>;

    methods! {
        import [Write]: Streaming<v1::ImportRequest> => Messages<v1::ImportResponse>,
    }
}

async fn import(
    app: App,
    request: Request<Streaming<v1::ImportRequest>>,
) -> Result<Messages<v1::ImportResponse>, RequestError> {
    let deadline = Deadline::of(request.extensions());
    let body = HeldBody::of(request.extensions());
    let (events, receiver) = mpsc::channel(STREAM_MESSAGES_WAITING_MAX);
    let may_overwrite = match request.metadata().get(OVERWRITE_METADATA) {
        None => false,
        Some(value) if value == "allow" => true,
        Some(_) => {
            return Err(wire::invalid(OVERWRITE_METADATA, "the only valid value is `allow`"));
        }
    };
    let table_id = request.metadata().get(TABLE_ID_METADATA).map(|value| {
        let id = value.to_str().ok().and_then(|text| text.parse().ok());
        id.map(TableId::new).ok_or_else(|| wire::invalid(TABLE_ID_METADATA, "it must be a number"))
    });
    let (options, messages) = ((may_overwrite, table_id.transpose()?), request.into_inner());
    // The lease of a direct import starts before the client can have the response headers.
    let lease = Instant::now() + DIRECT_IMPORT_LEASE;
    tokio::spawn(async move {
        let import = deadline.limit(run(app, messages, options, lease, body.clone(), &events));
        let result = tokio::select! {
            result = import => result.map_err(|error| status_of(&error)).flatten(),
            // The client has disconnected.
            () = events.closed() => return,
        };
        let result = result.map_err(|status| body.overload().map_or(status, busy));
        let last = result.map(|summary| event(Event::Summary(summary)));
        let _gone = events.send(last).await;
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

async fn run(
    app: App,
    mut messages: Streaming<v1::ImportRequest>,
    (may_overwrite, table_id): (bool, Option<TableId>),
    lease: Instant,
    body: HeldBody,
    events: &Events,
) -> Result<v1::ImportSummary, Status> {
    let refuse = |error: RequestError| status_of(&error);
    let late = |_| refuse(RequestError::DeadlineExceeded);
    let first = timeout(IMPORT_SILENCE_MAX, messages.message()).await.map_err(late)??;
    let Some(mut first) = first else { return Ok(v1::ImportSummary::default()) };
    let is_direct = accept_direct(&app, &mut first).map_err(refuse)?;
    let if_absent = !first.table_if_absent.is_empty();
    let mode = mode_of(&first).map_err(refuse)?;
    let name = if if_absent { &first.table_if_absent } else { &first.table };
    let table = app.node.catalog().table_now(name).await.map_err(refuse)?;
    if let Some(id) = table_id.filter(|id| *id != table.id) {
        return Err(refuse(RequestError::TableDropped { id }));
    }
    let options = ImportOptions {
        may_overwrite,
        if_absent,
        is_json: false,
        lease: is_direct.then_some(lease),
    };
    let importer = Importer::start(&app, Arc::clone(&table), options, body);
    let importer = importer.await.map_err(refuse)?;
    let mut intake = GrpcImport { importer, table, mode, if_absent, is_direct, rows: 0 };
    let mut told = Instant::now();
    let mut unsent: Option<v1::ImportProgress> = None;
    let mut awaited_rows = 0;
    let mut message = Some(first);
    while let Some(present) = message {
        intake.take(present).await.map_err(refuse)?;
        if unsent.is_none() && told.elapsed() >= IMPORT_PROGRESS_INTERVAL {
            told = Instant::now();
            awaited_rows = intake.importer.added_rows();
            unsent = Some(progress(intake.importer.summary()));
        }
        // Batches end in any order, but a client may resume after the rows that an event counts.
        let settled = intake.importer.settled_rows();
        if let Some(counts) = unsent.take_if(|_| awaited_rows <= settled) {
            // A client that is not reading misses this event, which the next one supersedes.
            let _skipped = events.try_send(Ok(event(Event::Progress(counts))));
        }
        message = intake.importer.wait(messages.message()).await.map_err(refuse)??;
    }
    intake.importer.finish().await.map(summary).map_err(refuse)
}

/// Returns whether an import is direct, and if so, moves its table name to the usual field.
fn accept_direct(app: &App, first: &mut v1::ImportRequest) -> Result<bool, RequestError> {
    let Some(direct) = first.direct.take() else { return Ok(false) };
    if !first.table.is_empty() || !first.table_if_absent.is_empty() {
        return Err(wire::invalid("direct", "it replaces table and table_if_absent"));
    }
    if !app.node.cluster().is_in_cluster(&direct.cluster) {
        return Err(wire::invalid("direct", "this node belongs to another cluster"));
    }
    if direct.if_absent {
        first.table_if_absent = direct.table;
    } else {
        first.table = direct.table;
    }
    Ok(true)
}

/// Rejects a mode of a later version, which must not be taken for the default.
fn mode_of(first: &v1::ImportRequest) -> Result<v1::ImportMode, RequestError> {
    match v1::ImportMode::try_from(first.mode) {
        Ok(v1::ImportMode::Merge) if !first.table_if_absent.is_empty() => {
            Err(wire::invalid("mode", "an import of absent rows cannot merge"))
        }
        Ok(mode) => Ok(mode),
        Err(_) => Err(wire::invalid("mode", "this node does not know it")),
    }
}

/// An import in progress, with the number of rows received so far.
struct GrpcImport {
    importer: Importer,
    table: Arc<Table>,
    mode: v1::ImportMode,
    if_absent: bool,
    is_direct: bool,
    rows: u64,
}

impl GrpcImport {
    async fn take(&mut self, message: v1::ImportRequest) -> Result<(), RequestError> {
        let name = if self.if_absent { &message.table_if_absent } else { &message.table };
        let other = if self.if_absent { &message.table } else { &message.table_if_absent };
        if !other.is_empty() {
            return Err(wire::invalid("table", "an import has table or table_if_absent, not both"));
        }
        if !name.is_empty() && *name != self.table.name {
            return Err(wire::invalid(
                "table",
                "all messages of an import must name the same table",
            ));
        }
        if message.direct.is_some() {
            return Err(wire::invalid("direct", "only the first message may have it"));
        }
        if self.is_direct && self.rows + message.rows.len() as u64 > IMPORT_DIRECT_ROWS_MAX {
            return Err(wire::invalid("rows", "they are too many for one direct import"));
        }
        for row in message.rows {
            let origin = RowOrigin { position: self.rows, line: row.line };
            self.rows += 1;
            let key = row.key.clone();
            self.importer.add(origin, key, command(row, self.mode)).await?;
        }
        self.importer.make_room().await
    }
}

fn command(row: v1::ImportRow, mode: v1::ImportMode) -> Result<RowCommand, RequestError> {
    let (key, version) = (row.key, row.version_micros.map(Timestamp::from_micros));
    let is_merge = mode == v1::ImportMode::Merge;
    let content = match row.content {
        Some(Wire::Value(value)) => Content::Value(value),
        Some(Wire::EncodedState(state)) => Content::EncodedState(state),
        Some(Wire::Deleted(true)) if !is_merge => return Ok(RowCommand::Delete { key, version }),
        Some(Wire::Deleted(true)) => {
            return Err(wire::invalid("deleted", "a deletion cannot be merged"));
        }
        Some(Wire::Deleted(false)) => {
            return Err(wire::invalid("deleted", "it must be true if it is set"));
        }
        None => return Err(wire::missing("content")),
    };
    if is_merge {
        return Ok(RowCommand::Merge { key, content });
    }
    Ok(RowCommand::Put { key, content, expiry: wire::expiry(row.expiry)?, version })
}

const fn event(event: Event) -> v1::ImportResponse {
    v1::ImportResponse { event: Some(event) }
}

const fn progress(summary: &ImportOutcome) -> v1::ImportProgress {
    v1::ImportProgress {
        rows_written: summary.rows_written,
        rows_skipped: summary.rows_skipped,
        rows_failed: summary.rows_failed,
    }
}

fn summary(summary: ImportOutcome) -> v1::ImportSummary {
    let failures = summary.failures.into_iter().map(|failure| v1::ImportFailure {
        row: failure.origin.position,
        line: failure.origin.line,
        key: failure.key,
        code: failure.error.code().to_owned(),
        message: failure.error.to_string(),
    });
    v1::ImportSummary {
        rows_written: summary.rows_written,
        rows_skipped: summary.rows_skipped,
        rows_failed: summary.rows_failed,
        bytes_written: summary.bytes_written,
        failures: failures.collect(),
        rows_returned: summary.returned,
    }
}
