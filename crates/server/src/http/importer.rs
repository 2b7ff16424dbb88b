//! Writes the rows of an import in bounded batches as they arrive, and counts the outcomes.

mod redis;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::Node;
use breccia_toolkit::{ImportedRow, ServiceImport};
use breccia_types::kv::KvWrite;
use breccia_types::redis::Database;
use breccia_types::table::RowKind;
use breccia_types::{Actor, RequestError, Right, Table};
use bytes::Bytes;
use futures::FutureExt;
use tokio::time::timeout;

use super::admission::HeldBody;
use super::app::App;
use super::command::RowCommand;
use super::limits::{
    IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS_MAX, IMPORT_BUSY_RETRIES_MAX,
    IMPORT_FAILURES_REPORTED_MAX, IMPORT_PAUSE, IMPORT_SILENCE_MAX,
};

const BUSY_PAUSE_FIRST: Duration = Duration::from_millis(20);

/// An import into one table.
pub(crate) struct Importer {
    node: Node,
    table: Arc<Table>,
    /// Writes the rows if the table belongs to a service.
    service: Option<ServiceImport>,
    waiting: Vec<PendingRow>,
    /// The number and size of the rows received since the body's memory was last released.
    held_rows: usize,
    held_bytes: usize,
    body: HeldBody,
    /// How many of the body's held bytes belong to complete lines or messages.
    complete_bytes: usize,
    summary: ImportOutcome,
}

/// The place of a row in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowOrigin {
    /// The row's position in the import.
    pub(crate) position: u64,
    /// The row's line number. A gRPC client supplies it; for REST, the server counts the lines.
    pub(crate) line: u64,
}

/// A row that has not been written yet.
struct PendingRow {
    origin: RowOrigin,
    key: Bytes,
    write: KvWrite,
    /// The call that performs `write`, if the table belongs to a service.
    call: Option<ImportedRow>,
}

/// The outcome of an import.
#[derive(Debug, Clone, Default)]
pub(crate) struct ImportOutcome {
    pub(crate) rows_written: u64,
    pub(crate) rows_failed: u64,
    pub(crate) bytes_written: u64,
    pub(crate) failures: Vec<RejectedRow>,
}

/// A row that was rejected.
#[derive(Debug, Clone)]
pub(crate) struct RejectedRow {
    pub(crate) origin: RowOrigin,
    pub(crate) key: Bytes,
    pub(crate) error: RequestError,
}

impl Importer {
    /// Starts an import whose rows come from the request that holds `body`.
    ///
    /// # Errors
    /// For a service's table: if the caller lacks the permission `admin`, or as
    /// [`Calls::import`](breccia_toolkit::Calls::import).
    pub(crate) async fn start(
        app: &App,
        table: Arc<Table>,
        may_overwrite: bool,
        body: HeldBody,
    ) -> Result<Self, RequestError> {
        let node = app.node.clone();
        let mut service = None;
        if let Some(owner) = node.service_of(&table) {
            node.check_right(Right::Admin)?;
            let manner = if may_overwrite { ", overwriting its rows" } else { "" };
            let action = format!("start an import into table {} of {owner}{manner}", table.name);
            let (services, table) = (app.services.clone(), Arc::clone(&table));
            let starting = async move { services.import(table, may_overwrite).await };
            service = Some(node.audited(action, starting.boxed()).await?);
        }
        Ok(Self {
            node,
            table,
            service,
            waiting: Vec::new(),
            held_rows: 0,
            held_bytes: 0,
            body,
            complete_bytes: 0,
            summary: ImportOutcome::default(),
        })
    }

    /// The outcome of the rows that have been written or rejected so far.
    pub(crate) const fn summary(&self) -> &ImportOutcome {
        &self.summary
    }

    /// Adds a row, and writes the pending rows if they fill a batch.
    ///
    /// # Errors
    /// As [`Importer::flush`]. An invalid row is recorded in the summary instead.
    pub(crate) async fn add(
        &mut self,
        origin: RowOrigin,
        key: Bytes,
        command: Result<RowCommand, RequestError>,
    ) -> Result<(), RequestError> {
        match command.and_then(|command| self.prepare(command)) {
            Ok((write, call)) => {
                self.held_rows += 1;
                self.held_bytes += write.bytes();
                self.waiting.push(PendingRow { origin, key, write, call });
            }
            Err(error) => self.refuse(origin, key, error),
        }
        let is_full =
            self.held_rows >= IMPORT_BATCH_ROWS_MAX || self.held_bytes >= IMPORT_BATCH_BYTES;
        if is_full { self.flush().await } else { Ok(()) }
    }

    fn prepare(&self, command: RowCommand) -> Result<(KvWrite, Option<ImportedRow>), RequestError> {
        let write = command.into_write(&self.table)?;
        let call = self.service.as_ref().map(|service| service.prepare(write.clone()));
        Ok((write, call.transpose()?))
    }

    /// Flushes if the body holds too much memory. Call this at the end of a line or message, when
    /// no partial row is held. Rejected rows and blank lines do not fill a batch, but their memory
    /// must still be released.
    ///
    /// # Errors
    /// As [`Importer::flush`].
    pub(crate) async fn make_room(&mut self) -> Result<(), RequestError> {
        self.complete_bytes = self.body.bytes();
        if self.complete_bytes >= IMPORT_BATCH_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Records a row that cannot be written.
    fn refuse(&mut self, origin: RowOrigin, key: Bytes, error: RequestError) {
        let summary = &mut self.summary;
        summary.rows_failed = summary.rows_failed.saturating_add(1);
        if summary.failures.len() < IMPORT_FAILURES_REPORTED_MAX {
            summary.failures.push(RejectedRow { origin, key, error });
        }
    }

    /// Writes the pending rows. A row is retried if its shard is busy or loses its leader, and no
    /// more input is read in the meantime.
    ///
    /// # Errors
    /// [`RequestError::ReadOnly`] or [`RequestError::ShuttingDown`], because no later row could be
    /// written either.
    async fn flush(&mut self) -> Result<(), RequestError> {
        self.write_waiting().await?;
        (self.held_rows, self.held_bytes, self.complete_bytes) = (0, 0, 0);
        self.body.release();
        Ok(())
    }

    async fn write_waiting(&mut self) -> Result<(), RequestError> {
        let mut rows = std::mem::take(&mut self.waiting);
        let mut pause = BUSY_PAUSE_FIRST;
        for attempt in 0..=IMPORT_BUSY_RETRIES_MAX {
            let may_retry = attempt < IMPORT_BUSY_RETRIES_MAX;
            rows = self.write(rows, may_retry).await?;
            if rows.is_empty() {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = pause.saturating_mul(2);
        }
        Ok(())
    }

    /// Waits for more input from the client. If the client pauses, the pending rows are written in
    /// the meantime, because a client that reads from a pipe may send nothing for a long time.
    ///
    /// # Errors
    /// [`RequestError::DeadlineExceeded`] if the client is idle for too long, or as
    /// [`Importer::flush`].
    pub(crate) async fn wait<T>(
        &mut self,
        next: impl Future<Output = T>,
    ) -> Result<T, RequestError> {
        let mut next = pin!(next);
        if let Ok(next) = timeout(IMPORT_PAUSE, next.as_mut()).await {
            return Ok(next);
        }
        self.write_waiting().await?;
        // Only the start of a long row, if there is one, is still in memory.
        self.body.retain(self.body.bytes().saturating_sub(self.complete_bytes));
        (self.held_rows, self.held_bytes, self.complete_bytes) = (0, 0, 0);
        timeout(IMPORT_SILENCE_MAX, next).await.map_err(|_| RequestError::DeadlineExceeded)
    }

    /// Writes the last rows.
    ///
    /// # Errors
    /// As [`Importer::flush`].
    pub(crate) async fn finish(mut self) -> Result<ImportOutcome, RequestError> {
        self.flush().await?;
        self.summary.failures.sort_by_key(|failure| failure.origin);
        Ok(self.summary)
    }

    /// Makes one attempt to write the rows, and returns those that must be retried.
    async fn write(
        &mut self,
        rows: Vec<PendingRow>,
        may_retry: bool,
    ) -> Result<Vec<PendingRow>, RequestError> {
        if rows.is_empty() {
            return Ok(rows);
        }
        let results = match &self.service {
            Some(service) => {
                // The permission may have been revoked since the import started.
                self.node.check_right(Right::Admin)?;
                let calls = rows.iter().filter_map(|row| row.call.clone()).collect();
                service.write(calls).await
            }
            None if Database::of_table(self.table.id).is_some() => {
                let writes = rows.iter().map(|row| row.write.clone()).collect();
                redis::write(&self.node, &self.table, writes).await
            }
            None => {
                let writes = rows.iter().map(|row| row.write.clone()).collect();
                let results = self.node.write_many(&self.table, writes).await;
                results.into_iter().map(|result| result.map(drop)).collect()
            }
        };
        let mut again = Vec::new();
        let mut fatal = None;
        for (row, result) in rows.into_iter().zip(results) {
            match result {
                Ok(()) => self.count(&row.write),
                Err(error) if may_retry && may_repeat(&row.write, &error) => again.push(row),
                Err(error) => {
                    if is_fatal(&error) {
                        fatal = Some(error.clone());
                    }
                    self.refuse(row.origin, row.key, error);
                }
            }
        }
        fatal.map_or(Ok(again), Err)
    }

    fn count(&mut self, write: &KvWrite) {
        let bytes = u64::try_from(write.bytes()).unwrap_or(u64::MAX);
        self.summary.rows_written = self.summary.rows_written.saturating_add(1);
        self.summary.bytes_written = self.summary.bytes_written.saturating_add(bytes);
    }
}

/// Whether a failed write may be retried. A write with an unknown outcome is retried only if it is
/// idempotent.
fn may_repeat(write: &KvWrite, error: &RequestError) -> bool {
    match error {
        RequestError::OutcomeUnknown { .. } | RequestError::DeadlineExceeded => match write {
            KvWrite::Put { table, version, .. } | KvWrite::Delete { table, version, .. } => {
                version.is_some() || table.kind != RowKind::Versioned
            }
            _ => false,
        },
        error => error.actor() == Actor::Retry && !is_fatal(error),
    }
}

const fn is_fatal(error: &RequestError) -> bool {
    matches!(error, RequestError::ReadOnly { .. } | RequestError::ShuttingDown)
}
