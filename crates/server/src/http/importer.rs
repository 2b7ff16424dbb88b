//! Writes the rows of an import in bounded batches as they arrive, and counts the outcomes.
//!
//! One batch is written while the next one is received. A batch starts only when the previous one
//! has ended, so the rows of a key keep their order.

mod absent;
mod batch;
mod redis;

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use breccia_redis::transfer::Continuity;
use breccia_types::kv::KvWrite;
use breccia_types::{RequestError, Right, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, poll};
use tokio::time::timeout;

use self::absent::IfAbsent;
use self::batch::{Destination, PendingRow};
use super::admission::HeldBody;
use super::app::App;
use super::command::RowCommand;
use super::limits::{
    IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS_MAX, IMPORT_FAILURES_REPORTED_MAX, IMPORT_PAUSE,
    IMPORT_SILENCE_MAX,
};

/// The size at which a batch starts, so that two of them fit in the memory of an import.
const BATCH_BYTES: usize = IMPORT_BATCH_BYTES / 2;

/// An import into one table.
pub(crate) struct Importer {
    destination: Arc<Destination>,
    waiting: Vec<PendingRow>,
    waiting_bytes: usize,
    /// The batch that is being written.
    writing: Option<BoxFuture<'static, Result<ImportOutcome, RequestError>>>,
    body: HeldBody,
    /// How many of the body's held bytes belong to that batch.
    writing_bytes: usize,
    /// How many of the others belong to complete lines or messages.
    complete_bytes: usize,
    summary: ImportOutcome,
}

/// How an import treats the rows that its table already has.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ImportOptions {
    /// Whether a service's table may have rows.
    pub(crate) may_overwrite: bool,
    /// Whether only the rows whose keys are absent are written.
    pub(crate) if_absent: bool,
}

/// The place of a row in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowOrigin {
    /// The row's position in the import.
    pub(crate) position: u64,
    /// The row's line number. A gRPC client supplies it; for REST, the server counts the lines.
    pub(crate) line: u64,
}

/// The outcome of an import.
#[derive(Debug, Clone, Default)]
pub(crate) struct ImportOutcome {
    pub(crate) rows_written: u64,
    /// The rows that were left alone because their keys exist.
    pub(crate) rows_skipped: u64,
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
        options: ImportOptions,
        body: HeldBody,
    ) -> Result<Self, RequestError> {
        let node = app.node.clone();
        let if_absent = if options.if_absent { Some(IfAbsent::start(&node).await?) } else { None };
        let mut service = None;
        if let Some(owner) = node.service_of(&table) {
            node.check_right(Right::Admin)?;
            let may_have_rows = options.may_overwrite || options.if_absent;
            let manner = if options.if_absent {
                ", adding absent rows"
            } else if options.may_overwrite {
                ", overwriting its rows"
            } else {
                ""
            };
            let action = format!("start an import into table {} of {owner}{manner}", table.name);
            let (services, table) = (app.services.clone(), Arc::clone(&table));
            let starting = async move { services.import(table, may_have_rows).await };
            service = Some(node.audited(action, starting.boxed()).await?);
        }
        Ok(Self {
            destination: Arc::new(Destination {
                node,
                table,
                service,
                if_absent,
                continuity: Continuity::default(),
            }),
            waiting: Vec::new(),
            waiting_bytes: 0,
            writing: None,
            body,
            writing_bytes: 0,
            complete_bytes: 0,
            summary: ImportOutcome::default(),
        })
    }

    /// The outcome of the rows that have been written or rejected so far.
    pub(crate) const fn summary(&self) -> &ImportOutcome {
        &self.summary
    }

    /// Adds a row, and starts to write the pending rows if they fill a batch.
    ///
    /// # Errors
    /// As [`Importer::finish`]. An invalid row is recorded in the summary instead.
    pub(crate) async fn add(
        &mut self,
        origin: RowOrigin,
        key: Bytes,
        command: Result<RowCommand, RequestError>,
    ) -> Result<(), RequestError> {
        match command.and_then(|command| self.destination.prepare(command)) {
            Ok((write, call)) => {
                self.waiting_bytes += write.bytes();
                self.waiting.push(PendingRow { origin, key, write, call });
            }
            Err(error) => self.summary.reject(origin, key, error),
        }
        if self.waiting.len() >= IMPORT_BATCH_ROWS_MAX || self.waiting_bytes >= BATCH_BYTES {
            self.start_batch(self.unwritten_bytes()).await?;
        }
        Ok(())
    }

    /// Starts a batch if the body holds too much memory. Call this at the end of a line or message,
    /// when no partial row is held. Rejected rows and blank lines do not fill a batch, but their
    /// memory must still be released.
    ///
    /// # Errors
    /// As [`Importer::finish`].
    pub(crate) async fn make_room(&mut self) -> Result<(), RequestError> {
        self.complete_bytes = self.unwritten_bytes();
        if self.complete_bytes >= BATCH_BYTES {
            self.start_batch(self.complete_bytes).await?;
        }
        Ok(())
    }

    /// Waits for more input from the client, while the current batch proceeds. If the client pauses,
    /// the pending rows are written too, because a client that reads from a pipe may send nothing
    /// for a long time.
    ///
    /// # Errors
    /// [`RequestError::DeadlineExceeded`] if the client is idle for too long, or as
    /// [`Importer::finish`].
    pub(crate) async fn wait<T>(
        &mut self,
        next: impl Future<Output = T>,
    ) -> Result<T, RequestError> {
        let mut next = pin!(next);
        if let Some(writing) = &mut self.writing {
            tokio::select! {
                biased;
                written = writing => self.end_batch(written)?,
                next = next.as_mut() => return Ok(next),
            }
        }
        if let Ok(next) = timeout(IMPORT_PAUSE, next.as_mut()).await {
            return Ok(next);
        }
        // Only the start of a long row, if there is one, stays in memory.
        self.start_batch(self.complete_bytes).await?;
        self.await_batch().await?;
        timeout(IMPORT_SILENCE_MAX, next).await.map_err(|_| RequestError::DeadlineExceeded)
    }

    /// Writes the last rows.
    ///
    /// # Errors
    /// [`RequestError::ReadOnly`] or [`RequestError::ShuttingDown`], because no later row could be
    /// written either.
    pub(crate) async fn finish(mut self) -> Result<ImportOutcome, RequestError> {
        self.start_batch(self.unwritten_bytes()).await?;
        self.await_batch().await?;
        Ok(self.summary)
    }

    /// The held bytes of the body that belong to no batch yet.
    fn unwritten_bytes(&self) -> usize {
        self.body.bytes().saturating_sub(self.writing_bytes)
    }

    /// Waits for the current batch, and starts the next one, which holds `body_bytes` of the body.
    async fn start_batch(&mut self, body_bytes: usize) -> Result<(), RequestError> {
        self.await_batch().await?;
        let rows = std::mem::take(&mut self.waiting);
        (self.writing_bytes, self.waiting_bytes, self.complete_bytes) = (body_bytes, 0, 0);
        if rows.is_empty() {
            return self.end_batch(Ok(ImportOutcome::default()));
        }
        // The first poll passes the rows to their shards.
        let writing = self.writing.insert(Arc::clone(&self.destination).write(rows).boxed());
        match poll!(writing) {
            Poll::Ready(written) => self.end_batch(written),
            Poll::Pending if body_bytes >= IMPORT_BATCH_BYTES => self.await_batch().await,
            Poll::Pending => Ok(()),
        }
    }

    async fn await_batch(&mut self) -> Result<(), RequestError> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let written = writing.await;
        self.end_batch(written)
    }

    fn end_batch(
        &mut self,
        written: Result<ImportOutcome, RequestError>,
    ) -> Result<(), RequestError> {
        self.body.retain(self.unwritten_bytes());
        (self.writing, self.writing_bytes) = (None, 0);
        written.map(|outcome| self.summary.add(outcome))
    }
}

impl ImportOutcome {
    fn count(&mut self, write: &KvWrite) {
        let bytes = u64::try_from(write.bytes()).unwrap_or(u64::MAX);
        self.rows_written = self.rows_written.saturating_add(1);
        self.bytes_written = self.bytes_written.saturating_add(bytes);
    }

    /// Records a row that cannot be written.
    fn reject(&mut self, origin: RowOrigin, key: Bytes, error: RequestError) {
        self.rows_failed = self.rows_failed.saturating_add(1);
        if self.failures.len() < IMPORT_FAILURES_REPORTED_MAX {
            self.failures.push(RejectedRow { origin, key, error });
        }
    }

    /// Adds the outcome of a batch, and keeps the earliest failures.
    fn add(&mut self, batch: Self) {
        self.rows_written = self.rows_written.saturating_add(batch.rows_written);
        self.rows_skipped = self.rows_skipped.saturating_add(batch.rows_skipped);
        self.rows_failed = self.rows_failed.saturating_add(batch.rows_failed);
        self.bytes_written = self.bytes_written.saturating_add(batch.bytes_written);
        self.failures.extend(batch.failures);
        self.failures.sort_by_key(|failure| failure.origin);
        self.failures.truncate(IMPORT_FAILURES_REPORTED_MAX);
    }
}
