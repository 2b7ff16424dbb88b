//! Writes the rows of an import or a restore, through another node if its own is lost.
//!
//! With several nodes, the rows are sent in *segments*: imports that are short enough to stay in
//! memory until they are confirmed. A row replaces a row, and a part stores its members by name or
//! index, so a segment can usually be sent again. A lost node may only be suspended, however, so
//! each segment has a lease, and is sent again only when that has ended.

mod collections;
mod direct;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_client::{
    Code, Error, Import, ImportProgress, ImportRow, ImportSummary, Request, Table, TableKind,
};
use breccia_command::client::{Server, set};
use breccia_command::exit::{Exit, Failure};
use futures::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::collections::Collections;
use crate::collection::is_redis;

/// The maximum number of rows in a message.
pub const MESSAGE_ROWS_MAX: usize = 2_000;
/// Bytes of keys and values after which a message is sent.
pub const MESSAGE_BYTES: usize = 512 << 10;

/// The memory of its rows at which a segment ends. Two segments exist at a time.
const SEGMENT_BYTES: usize = 16 << 20;
/// How long a segment waits for more rows after its first.
const SEGMENT_DELAY_MAX: Duration = Duration::from_secs(1);
/// How often one segment is sent again.
const RESENDS_MAX: usize = 5;
/// The shortest lease of a segment. It doubles whenever the segment is sent again.
const LEASE_MIN: Duration = Duration::from_secs(10);
/// The shortest lease for absent rows, whose counts are wrong if they are sent twice.
const IF_ABSENT_LEASE_MIN: Duration = Duration::from_secs(60);
/// The lease of a segment as a multiple of the time that the previous one took.
const LEASE_FACTOR: u32 = 4;
/// The number of rejected rows that a summary lists.
const FAILURES_MAX: usize = 100;

/// The messages of one import.
type Segment = Vec<Vec<ImportRow>>;

/// The options of the imports of an upload.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadOptions {
    /// Write versions that are more than 366 days in the future.
    pub future_versions: bool,
    /// Write to a service's table that already has rows.
    pub overwrite: bool,
    /// Write only the rows whose keys are absent.
    pub if_absent: bool,
    /// The node generates a key for each row whose key is empty.
    pub derived_keys: bool,
    /// The result does not depend on the order in which the rows are written.
    pub any_order: bool,
}

/// The rows that one command writes to a table. Clones share their state.
#[derive(Clone)]
pub struct Upload<'a> {
    server: &'a Server,
    table: Table,
    options: UploadOptions,
    collections: Arc<Mutex<Collections>>,
    /// The time that the last segment took.
    segment_time: Arc<Mutex<Duration>>,
    progress: watch::Sender<ImportProgress>,
}

impl<'a> Upload<'a> {
    /// Begins an upload, without sending anything.
    pub fn new(server: &'a Server, table: Table, options: UploadOptions) -> Self {
        Self {
            server,
            table,
            options,
            collections: Arc::default(),
            segment_time: Arc::default(),
            progress: watch::Sender::default(),
        }
    }

    /// The rows that the current call of a sending method is known to have written and rejected.
    pub fn progress(&self) -> watch::Receiver<ImportProgress> {
        self.progress.subscribe()
    }

    fn announce(&self, total: &ImportSummary) {
        let ImportSummary { rows_written, rows_failed, rows_skipped, .. } = *total;
        self.progress.send_replace(ImportProgress { rows_written, rows_failed, rows_skipped });
    }

    /// Writes rows. After a failure, any of them may have been written.
    pub async fn send(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>> + Send + 'static,
    ) -> Result<ImportSummary, Failure> {
        let has_collections = is_redis(&self.table.description().name);
        if has_collections && self.options.if_absent {
            // Only a node that sees all parts can tell a skipped collection from a disturbed one.
            let import = self.request(messages).progress(self.progress.clone());
            return import.await.map_err(|error| self.failed(error));
        }
        let collections = Arc::clone(&self.collections);
        let messages = messages.inspect(move |rows| {
            if has_collections {
                let mut collections = collections.lock();
                rows.iter().for_each(|row| collections.note(row.as_ref()));
            }
        });
        if self.server.can_fail_over() {
            return self.send_segments(messages, &self.target().await?).await;
        }
        self.request(messages)
            .progress(self.progress.clone())
            .await
            .map_err(|error| self.failed(error))
    }

    /// Fails if a Redis collection that was sent since the last check has lost members.
    pub async fn check_collections(&self) -> Result<(), Failure> {
        let collections = std::mem::take(&mut *self.collections.lock());
        collections.check(self.server, &self.table).await
    }

    /// Explains the error of an import. A shard knows a dropped table only by its id.
    fn failed(&self, error: Error) -> Failure {
        let cause = match &error {
            Error::OutcomeUnknown { cause, .. } => &**cause,
            error => error,
        };
        if cause.code() != Some(Code::TableDropped) {
            return self.server.failed(error);
        }
        let name = &self.table.description().name;
        let message = format!("table {name} was dropped or replaced while its rows were written");
        Failure::new(self.server.failed(error).exit(), message)
    }

    /// The table that has the name now. Its id keeps all imports of the upload to one table.
    async fn target(&self) -> Result<Table, Failure> {
        self.server.ask(self.server.table(&self.table.description().name)).await
    }

    fn request<S: Stream<Item = Vec<ImportRow>>>(&self, messages: S) -> Request<Import<S>> {
        let mut import = set(self.table.import(messages), self.server.timeout, Request::deadline);
        if self.options.future_versions {
            import = import.allow_future_versions();
        }
        if self.options.overwrite {
            import = import.overwrite();
        }
        if self.options.if_absent {
            import = import.if_absent();
        }
        import
    }

    async fn send_segments(
        &self,
        messages: impl Stream<Item = Vec<ImportRow>>,
        target: &Table,
    ) -> Result<ImportSummary, Failure> {
        let mut messages = pin!(messages.fuse());
        let mut total = ImportSummary::default();
        let mut next = next_segment(&mut messages, SEGMENT_BYTES).await;
        while let Some(segment) = next {
            let writing = self.send_segment(&segment, target, total.rows_written > 0);
            let reading = async { Ok(next_segment(&mut messages, SEGMENT_BYTES).await) };
            let (summary, following) = tokio::try_join!(writing, reading)?;
            next = following;
            add_summary(&mut total, summary);
            self.announce(&total);
        }
        Ok(total)
    }

    async fn send_segment(
        &self,
        segment: &Segment,
        target: &Table,
        mut has_own_rows: bool,
    ) -> Result<ImportSummary, Failure> {
        let obstacle = self.obstacle_to_resending(segment, target);
        let may_resend = self.server.can_fail_over() && obstacle.is_none();
        let lease_min = if self.options.if_absent { IF_ABSENT_LEASE_MIN } else { LEASE_MIN };
        let mut lease = lease_min.max(*self.segment_time.lock() * LEASE_FACTOR);
        let mut resends = 0;
        loop {
            let started = Instant::now();
            let (progress, counts) = watch::channel(ImportProgress::default());
            let import = self.request(stream::iter(segment.clone())).progress(progress);
            let import = import.table_id(target.description().id);
            let import = if has_own_rows { import.overwrite() } else { import };
            let import = if may_resend { import.lease(lease) } else { import };
            let error = match import.await {
                Ok(summary) => {
                    *self.segment_time.lock() = started.elapsed();
                    return Ok(summary);
                }
                Err(error) => error,
            };
            let is_lost = self.server.can_fail_over() && is_node_lost(&error);
            if let Some(reason) = obstacle.filter(|_| is_lost) {
                return Err(cannot_continue(reason));
            }
            let has_expired = is_late(&error) && self.server.timeout.is_none_or(|it| lease < it);
            if !may_resend || resends == RESENDS_MAX || !(is_lost || has_expired) {
                return Err(self.failed(error));
            }
            has_own_rows |= counts.borrow().rows_written > 0;
            resends += 1;
            lease *= 2;
            eprintln!("warning: a node was lost or slow; sending its unconfirmed rows again");
        }
    }

    /// Returns why writing rows twice may not have the same result as writing them once.
    fn obstacle_to_resending(&self, segment: &Segment, target: &Table) -> Option<&'static str> {
        let rows = || segment.iter().flatten().map(ImportRow::as_ref);
        let is_versioned = target.description().options.kind == TableKind::Versioned;
        if self.options.derived_keys && rows().any(|row| row.key.is_empty()) {
            Some("a row could get two generated keys")
        } else if is_versioned && rows().any(|row| row.version_micros.is_none()) {
            Some("a row without a version could become two versions")
        } else {
            None
        }
    }
}

/// Adds the outcome of one import, and keeps the failures with the lowest line numbers.
pub fn add_summary(total: &mut ImportSummary, summary: ImportSummary) {
    total.rows_written += summary.rows_written;
    total.rows_skipped += summary.rows_skipped;
    total.rows_failed += summary.rows_failed;
    total.bytes_written += summary.bytes_written;
    total.failures.extend(summary.failures);
    total.failures.sort_by_key(|failure| failure.line);
    total.failures.truncate(FAILURES_MAX);
}

/// The memory of a message, in bytes.
fn memory_of(message: &[ImportRow]) -> usize {
    message.iter().map(|row| size_of::<ImportRow>() + row.as_ref().encoded_len()).sum()
}

async fn next_segment(
    messages: &mut (impl Stream<Item = Vec<ImportRow>> + Unpin),
    bytes_max: usize,
) -> Option<Segment> {
    let mut message = messages.next().await?;
    let deadline = Instant::now() + SEGMENT_DELAY_MAX;
    let mut segment = Segment::new();
    let mut bytes = 0;
    loop {
        bytes += memory_of(&message);
        segment.push(message);
        if bytes >= bytes_max {
            return Some(segment);
        }
        match timeout_at(deadline, messages.next()).await {
            Ok(Some(next)) => message = next,
            Ok(None) | Err(_) => return Some(segment),
        }
    }
}

fn is_node_lost(error: &Error) -> bool {
    let Error::OutcomeUnknown { cause, .. } = error else { return false };
    matches!(**cause, Error::Unreachable { .. }) || cause.code() == Some(Code::ShuttingDown)
}

fn is_late(error: &Error) -> bool {
    let Error::OutcomeUnknown { cause, .. } = error else { return false };
    cause.code() == Some(Code::DeadlineExceeded)
}

fn cannot_continue(reason: &str) -> Failure {
    let message = format!(
        "a node was lost, and continuing through another is not safe, because {reason}; some rows \
         were written"
    );
    Failure::new(Exit::Unreachable, message)
}
