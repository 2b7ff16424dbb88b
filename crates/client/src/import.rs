//! Imports, which write many rows without atomicity.

use std::time::Duration;

use breccia_api::v1::import_response::Event;
use breccia_api::v1::import_row::Content;
use breccia_api::{OVERWRITE_METADATA, TABLE_ID_METADATA, v1};
use breccia_types::kv::Expiry;
use breccia_types::{TableId, Timestamp};
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Streaming;
use tonic::metadata::AsciiMetadataValue;

use crate::code::Code;
use crate::direct::LEASE_MARGIN;
use crate::error::Error;
use crate::events::until_last;
use crate::request::{Caller, Operation, Request};
use crate::retry::{READ_DEADLINE_MAX, Repetition, broken_off};

pub use breccia_api::v1::{ImportFailure, ImportProgress, ImportSummary};

/// A row to import.
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct ImportRow(pub(crate) v1::ImportRow);

impl ImportRow {
    /// Creates a row with a value. For a monoid table, the value is an operand as text.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::with(key, Content::Value(value.into()))
    }

    /// Creates a row of a monoid table from an encoded state, as in
    /// [`Row::value`](crate::Row::value).
    pub fn put_state(key: impl Into<Bytes>, state: impl Into<Bytes>) -> Self {
        Self::with(key, Content::EncodedState(state.into()))
    }

    /// Creates a deletion. In a versioned table, the row is deleted from this version on.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::with(key, Content::Deleted(true))
    }

    fn with(key: impl Into<Bytes>, content: Content) -> Self {
        Self(v1::ImportRow { key: key.into(), content: Some(content), ..Default::default() })
    }

    /// Sets when the row expires. By default, the table's time to live applies. Only for plain
    /// tables and, with [`Expiry::At`], for monoid tables that have a time to live.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.0.expiry = Some(expiry.into());
        self
    }

    /// Sets the timestamp of the version in a versioned table. The default is the current time.
    pub const fn version(mut self, instant: Timestamp) -> Self {
        self.0.version_micros = Some(instant.as_micros());
        self
    }

    /// Sets the row's place in the input, such as a line number, which [`ImportFailure`] reports if
    /// the row is rejected.
    pub const fn line(mut self, line: u64) -> Self {
        self.0.line = line;
        self
    }
}

#[doc(hidden)]
impl AsRef<v1::ImportRow> for ImportRow {
    fn as_ref(&self) -> &v1::ImportRow {
        &self.0
    }
}

/// Writes many rows, each separately. Returns the number of rows written, and the rows that were
/// rejected.
#[derive(Debug, Clone)]
pub struct Import<S> {
    pub(crate) table: String,
    pub(crate) mode: v1::ImportMode,
    pub(crate) may_overwrite: bool,
    pub(crate) if_absent: bool,
    /// The id that the table must have. It is always set for a staged copy.
    pub(crate) staged: Option<TableId>,
    pub(crate) progress: Option<watch::Sender<ImportProgress>>,
    pub(crate) lease: Option<Duration>,
    pub(crate) rows: S,
}

impl<S> Request<Import<S>> {
    /// Merges each row into the existing row of a monoid table, instead of replacing it.
    pub const fn merge(mut self) -> Self {
        self.operation.mode = v1::ImportMode::Merge;
        self
    }

    /// Writes only the rows whose keys are absent, and counts the others in
    /// [`ImportSummary::rows_skipped`]. A concurrent write is never overwritten. Deletions, and rows
    /// with a version in a versioned table, are rejected.
    pub const fn if_absent(mut self) -> Self {
        self.operation.if_absent = true;
        self
    }

    /// Publishes the numbers of written and rejected rows about twice a second, while rows are
    /// being sent. To stop at a rejected row, end the stream of rows when `rows_failed` rises.
    pub fn progress(mut self, progress: watch::Sender<ImportProgress>) -> Self {
        self.operation.progress = Some(progress);
        self
    }

    /// Lets the node write for only this long. If the call breaks, it returns once that time has
    /// passed, so that the rows can be sent again although the node may only be suspended.
    #[doc(hidden)]
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.operation.lease = Some(lease);
        self
    }

    /// Fails unless the table still has this id. A staged copy is always checked against the id
    /// that it was opened with.
    pub fn table_id(mut self, id: TableId) -> Self {
        self.operation.staged.get_or_insert(id);
        self
    }

    /// Allows an import into a service's table that already has rows. Imported rows replace those
    /// with the same keys, and the others remain. Other tables never need this option.
    pub const fn overwrite(mut self) -> Self {
        self.operation.may_overwrite = true;
        self
    }

    /// Accepts versions that are more than 366 days in the future, which an export may contain. By
    /// default, such rows are rejected.
    pub const fn allow_future_versions(mut self) -> Self {
        self.caller.allows_future_versions = true;
        self
    }
}

impl<S: Stream<Item = Vec<ImportRow>> + Send + 'static> Operation for Import<S> {
    type Answer = ImportSummary;

    async fn run(self, caller: Caller) -> Result<ImportSummary, Error> {
        let mut first =
            v1::ImportRequest { table: self.table, mode: self.mode.into(), ..Default::default() };
        let rows = self.rows.map(|rows| v1::ImportRequest {
            rows: rows.into_iter().map(|row| row.0).collect(),
            ..Default::default()
        });
        // Rows cannot be resent once they are taken from the stream, so first find a node that
        // responds.
        let table = v1::DescribeTableRequest { name: first.table.clone() };
        let node = caller.ask(Repetition::Harmless, table, |node, request| async move {
            Ok(node.tables().describe(request).await?.map(|_| node))
        });
        let node = node.await?;
        if self.if_absent {
            first.table_if_absent = std::mem::take(&mut first.table);
        }
        // The response headers prove that the node has started to count the lease.
        let lease = self.lease;
        let (on_headers, headers) = oneshot::channel::<()>();
        let rows = async move { (lease.is_none() || headers.await.is_ok()).then_some(rows) };
        let rows = stream::once(rows).flat_map(stream::iter).flatten();
        let messages = stream::once(async { first }).chain(rows);
        let mut request = caller.asking(None, Repetition::Harmful).request(messages);
        if self.may_overwrite {
            let allow = AsciiMetadataValue::from_static("allow");
            request.metadata_mut().insert(OVERWRITE_METADATA, allow);
        }
        if let Some(id) = self.staged {
            request.metadata_mut().insert(TABLE_ID_METADATA, id.get().into());
        }
        let given = caller.given_deadline().filter(|given| *given < READ_DEADLINE_MAX);
        if let Some(deadline) = given.into_iter().chain(lease).min() {
            request.set_timeout(deadline);
        }
        let mut lease_end = None;
        let progress = self.progress;
        let importing = async {
            let events = node.import().import(request).await.map_err(broken_off)?.into_inner();
            lease_end = lease.map(|lease| Instant::now() + lease + LEASE_MARGIN);
            // If the call has ended, its events say why.
            let _ = on_headers.send(());
            summary_of(events, progress).await
        };
        let ended = match caller.given_deadline() {
            None => importing.await,
            Some(deadline) => timeout(deadline, importing)
                .await
                .unwrap_or(Err(Error::DeadlineExceeded { deadline, last: None })),
        };
        let may_still_write = |error: &Error| {
            matches!(error, Error::Unreachable { .. })
                || matches!(error.code(), Some(Code::DeadlineExceeded | Code::Other))
        };
        if let Some(end) = lease_end.filter(|_| ended.as_ref().is_err_and(may_still_write)) {
            sleep_until(end).await;
        }
        // Some of the rows may have been written.
        ended.map_err(|cause| Error::OutcomeUnknown { request_id: None, cause: Box::new(cause) })
    }
}

/// Reads the events of an import up to its summary.
pub(crate) async fn summary_of(
    events: Streaming<v1::ImportResponse>,
    progress: Option<watch::Sender<ImportProgress>>,
) -> Result<ImportSummary, Error> {
    let is_last = |event: &Event| matches!(event, Event::Summary(_));
    let mut events = until_last(events, |message| message.event, is_last);
    while let Some(event) = events.try_next().await? {
        match (event, &progress) {
            (Event::Summary(summary), _) => return Ok(summary),
            (Event::Progress(counts), Some(progress)) => _ = progress.send_replace(counts),
            (Event::Progress(_), None) => {}
        }
    }
    Err(Error::Unreadable { what: "an import without a summary" })
}
