//! Writes the rows of an import in bounded batches as they arrive, and counts the outcomes.
//!
//! Several batches are written while further rows are received; `queues` keeps the rows of a key
//! in order.

mod absent;
mod batch;
mod queues;
mod redis;
mod typed;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use breccia_redis::transfer::Continuity;
use breccia_types::kv::KvWrite;
use breccia_types::redis::Database;
use breccia_types::{RequestError, Right, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, poll};
use tokio::time::{Instant, sleep_until};

use self::absent::IfAbsent;
use self::batch::{Destination, PendingRow};
use self::queues::{DUE_BYTES, QueuedBatch, Queues};
use self::typed::TypedImport;
use super::admission::HeldBody;
use super::app::App;
use super::command::RowCommand;
use super::limits::{
    IMPORT_BATCH_BYTES, IMPORT_FAILURES_REPORTED_MAX, IMPORT_PAUSE, IMPORT_SILENCE_MAX,
};

/// An import into one table.
pub(crate) struct Importer {
    destination: Arc<Destination>,
    typed: Option<TypedImport>,
    queues: Queues<PendingRow>,
    writing: FuturesUnordered<BoxFuture<'static, EndedBatch>>,
    /// The queues that have returned a row to the client, and so must return all later ones.
    returning: BTreeSet<usize>,
    body: HeldBody,
    /// The offset up to which the body's memory has been released.
    released_offset: usize,
    /// The offset up to which the body consists of complete lines or messages.
    complete_offset: usize,
    /// The value of `complete_offset` when the last round of batches started.
    round_offset: usize,
    round_at: Instant,
    summary: ImportOutcome,
}

struct EndedBatch {
    queue: usize,
    written: Result<ImportOutcome, RequestError>,
}

/// How an import treats its rows, and those that its table already has.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ImportOptions {
    /// Whether a service's table may have rows.
    pub(crate) may_overwrite: bool,
    /// Whether only the rows whose keys are absent are written.
    pub(crate) if_absent: bool,
    /// Whether the rows were written as JSON, so that no string is the text of a CSV field.
    pub(crate) is_json: bool,
    /// For a direct import, the time until which it may write to the shards that this node leads.
    pub(crate) lease: Option<Instant>,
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
    /// The positions of the rows that a direct import leaves to its client.
    pub(crate) returned: Vec<u64>,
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
        let owner = node.services().service_of(&table);
        let is_redis = Database::of_table(table.id).is_some();
        if options.lease.is_some() && (is_redis || owner.is_some()) {
            let reason = "use an ordinary import for a Redis database or a service's table";
            return Err(RequestError::InvalidArgument {
                argument: "direct",
                reason: reason.into(),
            });
        }
        let if_absent = options.if_absent.then(|| IfAbsent::new(&node));
        let mut service = None;
        if let Some(owner) = owner {
            node.access().check_right(Right::Admin)?;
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
            service = Some(node.access().audited(action, starting.boxed()).await?);
        }
        Ok(Self {
            typed: TypedImport::start(&node, &table, options.is_json),
            destination: Arc::new(Destination {
                node,
                table,
                service,
                is_redis,
                lease: options.lease,
                if_absent,
                continuity: Continuity::default(),
            }),
            queues: Queues::new(),
            writing: FuturesUnordered::new(),
            returning: BTreeSet::new(),
            body,
            released_offset: 0,
            complete_offset: 0,
            round_offset: 0,
            round_at: Instant::now(),
            summary: ImportOutcome::default(),
        })
    }

    /// The outcome of the rows that have been written or rejected so far.
    pub(crate) const fn summary(&self) -> &ImportOutcome {
        &self.summary
    }

    /// The number of valid rows so far.
    pub(crate) const fn added_rows(&self) -> u64 {
        self.queues.added_rows()
    }

    /// The number of valid rows before the first one whose outcome is not known yet.
    pub(crate) fn settled_rows(&self) -> u64 {
        self.queues.settled_rows()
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
        match self.prepare(origin, command).await {
            Ok(row) => {
                let slot = self.destination.slot_of(&row);
                let bytes = row.write.bytes();
                self.queues.push(slot, row, bytes, self.complete_offset);
            }
            Err(error) => self.summary.reject(origin, key, error),
        }
        if self.queues.has_round() || self.queues.is_full() {
            self.start_round().await?;
        }
        Ok(())
    }

    async fn prepare(
        &mut self,
        origin: RowOrigin,
        command: Result<RowCommand, RequestError>,
    ) -> Result<PendingRow, RequestError> {
        let mut command = command?;
        let has_new_key = match &mut self.typed {
            Some(typed) => Box::pin(typed.complete(&mut command)).await?,
            None => false,
        };
        self.destination.prepare(origin, command, has_new_key)
    }

    /// Starts a batch if the body holds too much memory. Call this at the end of a line or message,
    /// when no partial row is held. Rejected rows and blank lines do not fill a batch, but their
    /// memory must still be released.
    ///
    /// # Errors
    /// As [`Importer::finish`].
    pub(crate) async fn make_room(&mut self) -> Result<(), RequestError> {
        self.complete_offset = self.complete_offset.max(self.released_offset + self.body.bytes());
        if self.complete_offset - self.round_offset >= DUE_BYTES || self.is_full() {
            self.start_round().await?;
        }
        Ok(())
    }

    /// Waits for more input from the client, while the batches proceed. If the client pauses,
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
        let mut idle_since = Instant::now();
        while !self.writing.is_empty() || idle_since.elapsed() < IMPORT_SILENCE_MAX {
            tokio::select! {
                biased;
                Some(ended) = self.writing.next() => {
                    self.end_batch(ended).await?;
                    idle_since = Instant::now();
                }
                () = sleep_until(self.round_at + IMPORT_PAUSE) => self.start_round().await?,
                next = next.as_mut() => return Ok(next),
            }
        }
        Err(RequestError::DeadlineExceeded)
    }

    /// Writes the last rows.
    ///
    /// # Errors
    /// [`RequestError::ReadOnly`] or [`RequestError::ShuttingDown`], because no later row could be
    /// written either.
    pub(crate) async fn finish(mut self) -> Result<ImportOutcome, RequestError> {
        self.start_round().await?;
        while let Some(ended) = self.writing.next().await {
            self.end_batch(ended).await?;
        }
        if let Some(typed) = self.typed.take() {
            typed.finish().await;
        }
        self.summary.returned.sort_unstable();
        Ok(self.summary)
    }

    fn is_full(&self) -> bool {
        self.queues.is_full() || self.complete_offset - self.released_offset >= IMPORT_BATCH_BYTES
    }

    /// Makes all waiting rows due, and waits until there is room for more.
    async fn start_round(&mut self) -> Result<(), RequestError> {
        self.round_offset = self.complete_offset;
        self.raise_identities().await?;
        self.queues.make_due();
        self.start_batches();
        while self.is_full() {
            let Some(ended) = self.writing.next().await else { break };
            self.end_batch(ended).await?;
        }
        // The first poll of a batch passes its rows to their shards.
        while let Poll::Ready(Some(ended)) = poll!(self.writing.next()) {
            self.end_batch(ended).await?;
        }
        self.round_at = Instant::now();
        Ok(())
    }

    /// Keeps other clients from generating the identities of rows that are about to be written.
    async fn raise_identities(&mut self) -> Result<(), RequestError> {
        let Some(typed) = &mut self.typed else { return Ok(()) };
        let raised = typed.raise_identities().await;
        while raised.is_err() && self.writing.next().await.is_some() {}
        raised
    }

    /// Starts the batches that are due, and releases the part of the body that no row needs.
    fn start_batches(&mut self) {
        while let Some(QueuedBatch { queue, rows }) = self.queues.next_batch() {
            if self.returning.contains(&queue) {
                self.summary.returned.extend(rows.iter().map(|row| row.origin.position));
                self.queues.end_batch(queue);
            } else {
                let writing = Arc::clone(&self.destination).write(rows);
                self.writing
                    .push(writing.map(move |written| EndedBatch { queue, written }).boxed());
            }
        }
        let needed = self.queues.first_offset().unwrap_or(self.complete_offset);
        self.body.retain(self.body.bytes().saturating_sub(needed - self.released_offset));
        self.released_offset = needed;
    }

    async fn end_batch(&mut self, ended: EndedBatch) -> Result<(), RequestError> {
        if ended.written.is_err() {
            // No row may be written after the client has learned of the failure.
            while self.writing.next().await.is_some() {}
        }
        let outcome = ended.written?;
        if !outcome.returned.is_empty() {
            self.returning.insert(ended.queue);
        }
        self.summary.add(outcome);
        self.queues.end_batch(ended.queue);
        self.raise_identities().await?;
        self.start_batches();
        Ok(())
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
        self.returned.extend(batch.returned);
        self.failures.extend(batch.failures);
        self.failures.sort_by_key(|failure| failure.origin);
        self.failures.truncate(IMPORT_FAILURES_REPORTED_MAX);
    }
}
