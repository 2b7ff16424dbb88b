//! Writes the rows of a load, in parts that each need only one shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::route::slot_of;
use breccia_node::{RequestContext, StatementId, TableStep};
use breccia_postgres_values::{Error, SqlState};
use breccia_types::edit::{Action, Edit, Edited, IfAbsent, IfPresent, Report};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, RequestId, ShardId};
use futures::stream::{self, StreamExt};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::source::{LoadRow, Round, Source};
use super::{Destination, at_line};
use crate::progress::Notices;
use crate::request::canceled;
use crate::{Request, error_of};

pub(super) const ROUND_ROWS: usize = 16_000;
pub(super) const ROUND_BYTES: usize = 2 << 20;
/// The rounds that are written while the next one is read.
const ROUNDS_MAX: usize = 3;
/// A part is one command, for which the other writes of its shard wait.
const PART_BYTES: usize = 256 << 10;
/// The parts of one round that are written at a time.
pub(super) const PARTS_MAX: usize = 32;
/// How long a part is retried while its shard is busy or has no leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The rows that have certainly been written, and the reason why others have not.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) rows: u64,
    pub(super) error: Option<Error>,
}

#[derive(Default)]
struct Part {
    rows: Vec<LoadRow>,
    bytes: usize,
}

impl Destination {
    /// Writes rows up to the first error. No write is in flight when this returns.
    pub(super) async fn write_all(
        &self,
        first: Option<Round>,
        mut source: Source<'_>,
        request: Request<'_>,
    ) -> Progress {
        let mut progress = Progress::default();
        // Rounds are tasks, so that they proceed while the source waits for input or memory.
        let mut rounds = JoinSet::new();
        let mut next = first;
        let mut notices = Notices::start();
        while progress.error.is_none() {
            if let Some(round) = next.take() {
                let context =
                    RequestContext::default().with_lock_timeout(request.options.lock_timeout);
                let writing = self.clone().write_round(round, request.cancel.clone());
                rounds.spawn(context.scope(writing));
            }
            if source.has_ended() {
                break;
            }
            let steps = ROUND_ROWS * if self.is_packed() { source.steps_per_row() } else { 1 };
            match source.round(steps, ROUND_BYTES).await {
                Ok(round) => next = Some(round),
                Err(error) => progress.fail(error),
            }
            if rounds.len() >= ROUNDS_MAX
                && let Some(ended) = rounds.join_next().await
            {
                progress.add(ended);
            }
            notices.report(request, progress.rows, "loaded");
        }
        while let Some(ended) = rounds.join_next().await {
            progress.add(ended);
        }
        progress
    }

    async fn write_round(self, round: Round, cancel: CancellationToken) -> Progress {
        let Round { rows, memory: _memory } = round;
        if self.is_packed() {
            return self.write_packed(rows, &cancel).await;
        }
        let parts = self.partition(rows);
        let writes: Vec<_> =
            parts.iter().map(|part| self.write_part(&part.rows, &cancel)).collect();
        let mut results = stream::iter(writes).buffer_unordered(PARTS_MAX);
        let mut progress = Progress::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(rows) => progress.rows += rows,
                Err(error) => progress.fail(error),
            }
        }
        progress
    }

    /// An outdated placement only makes a part a transaction of several shards.
    fn partition(&self, rows: Vec<LoadRow>) -> Vec<Part> {
        let placement = self.node.placement();
        let mut open: BTreeMap<ShardId, Part> = BTreeMap::new();
        let mut parts = Vec::new();
        for row in rows {
            let slot = slot_of(self.table.options.partition, &row.row.key);
            let part = open.entry(placement.shard_of(slot)).or_default();
            if part.bytes > 0 && part.bytes + row.bytes() > PART_BYTES {
                parts.push(std::mem::take(part));
            }
            part.bytes += row.bytes();
            part.rows.push(row);
        }
        parts.extend(open.into_values());
        parts
    }

    async fn write_part(&self, rows: &[LoadRow], cancel: &CancellationToken) -> Result<u64, Error> {
        // The id keeps a retry from mistaking its own rows for duplicates.
        let id = StatementId::new(RequestId::new(rand::random()), &[]);
        let id = rows.first().map(|first| id.beside(&self.table, &first.row.key));
        let inserted = persistently(|| self.insert(rows, Report::Nothing, id), cancel).await?;
        inserted.map(|_| rows.len() as u64).map_err(|error| self.failure(error, rows))
    }

    /// Inserts rows in one transaction.
    pub(super) async fn insert(
        &self,
        rows: &[LoadRow],
        report: Report,
        id: Option<StatementId>,
    ) -> Result<Edited, RequestError> {
        self.node.transactions().edit(self.steps(rows, report), id).await
    }

    pub(super) fn steps(&self, rows: &[LoadRow], report: Report) -> Vec<TableStep> {
        let step = |edit| TableStep { table: Arc::clone(&self.table), step: Step::Edit(edit) };
        self.edits(rows, report).into_iter().map(step).collect()
    }

    pub(super) fn edits(&self, rows: &[LoadRow], report: Report) -> Vec<Edit> {
        let mut action = Arc::new(Action {
            revision: Some(self.schema.revision),
            if_absent: IfAbsent::Insert,
            if_present: IfPresent::Fail,
            expiry: self.table.default_expiry(),
            report,
            ..Action::default()
        });
        let mut edits = Vec::with_capacity(rows.len());
        for LoadRow { row, expiry, .. } in rows {
            let expiry = expiry.unwrap_or_else(|| self.table.default_expiry());
            if expiry != action.expiry {
                Arc::make_mut(&mut action).expiry = expiry;
            }
            let mut edit = Edit::new(self.table.to_ref(), row.key.clone(), Arc::clone(&action));
            edit.row = row.value.clone();
            edits.push(edit);
        }
        edits
    }

    /// Converts the error of an insert, and adds the line of the row that has caused it.
    pub(super) fn failure(&self, error: RequestError, rows: &[LoadRow]) -> Error {
        let RequestError::Violation(violation) = &error else { return error_of(error) };
        let culprit = rows.iter().rfind(|it| it.row.key == violation.key.as_bytes());
        at_line(error_of(error.in_table(&self.name)), &self.name, culprit.map_or(0, |row| row.line))
    }
}

/// Repeats a write that has a request id while its shard is busy or has no leader.
pub(super) async fn persistently<T, F: Future<Output = Result<T, RequestError>>>(
    write: impl Fn() -> F,
    cancel: &CancellationToken,
) -> Result<Result<T, RequestError>, Error> {
    use RequestError::{Busy, DeadlineExceeded, LockTimeout, OutcomeUnknown, ShardUnavailable};
    if cancel.is_cancelled() {
        return Err(canceled());
    }
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut doubt = None;
    loop {
        let error = match write().await {
            Ok(written) => return Ok(Ok(written)),
            Err(error) => error,
        };
        match &error {
            Busy { .. } | ShardUnavailable { .. } => {}
            LockTimeout { .. } if RequestContext::current().lock_timeout().is_none() => {}
            OutcomeUnknown { .. } | DeadlineExceeded => doubt = Some(error.clone()),
            _ => return Ok(Err(doubt.unwrap_or(error))),
        }
        if cancel.is_cancelled() || Instant::now() >= deadline {
            return Err(error_of(doubt.unwrap_or(error)));
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Progress {
    fn add(&mut self, round: Result<Self, JoinError>) {
        let Self { rows, error } = round.unwrap_or_else(|error| Self {
            rows: 0,
            error: Some(Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, error.to_string())),
        });
        self.rows += rows;
        if let Some(error) = error {
            self.fail(error);
        }
    }

    /// Keeps the first error, unless a later one makes the number of rows uncertain.
    pub(super) fn fail(&mut self, error: Error) {
        if self.error.is_none() || error.state() == SqlState::STATEMENT_COMPLETION_UNKNOWN {
            self.error = Some(error);
        }
    }
}
