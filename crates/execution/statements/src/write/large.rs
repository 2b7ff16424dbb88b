//! Runs a write that exceeds a transaction's buffer, in chunks of its query's rows.
//!
//! Each chunk is planned like a statement of its own. All queries see the transaction as it was when
//! the statement began, and no row is changed twice.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_node::LockedRow;
use breccia_postgres_dialect::write::{Conflict, Operation, Outcome, Written};
use breccia_postgres_values::{Error, Result, Value};
use breccia_resources::memory::Reservation;
use breccia_types::edit::{Edit, Guard};
use breccia_types::lock::RowMode;
use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;

use super::guarded::Match;
use super::insert::changed_twice;
use super::merge::merged_twice;
use super::{Execution, bytes_of, check_result};
use crate::load::Batches;
use crate::progress::Notices;
use crate::queries::row_bytes;
use crate::request::grow;
use crate::transaction::{is_outgrown, mode_of};
use crate::{Request, Statements, Transaction};

/// The size of a chunk, unless its rows turn out to need more room than the query has shown.
const CHUNK_ROWS: usize = 8_192;
const CHUNK_BYTES: usize = 2 << 20;

type Rows = Vec<Vec<Value>>;

/// Some rows of a statement's query.
pub(super) struct Chunk {
    pub(super) rows: Rows,
    /// The number of rows in the chunks before this one.
    pub(super) earlier_rows: usize,
    /// The transaction's mark before the statement.
    mark: u64,
    /// Whether other stages of the statement may have written the same rows.
    is_shared: bool,
    /// The keys of the rows that others have changed since the query, unless those cannot exist.
    outdated: Option<Mutex<Vec<Bytes>>>,
}

/// The state of a large write.
struct Run<'a> {
    execution: &'a Execution<'a>,
    transaction: &'a Arc<Transaction>,
    mark: u64,
    is_shared: bool,
    /// The stamp after which only the chunks have taken locks.
    locks_since: u64,
    written: Written,
    /// The memory of the returned rows.
    memory: Reservation,
    rows_done: usize,
    chunk_rows: usize,
    /// The rows that are locked, and that the query must test again, with their former size.
    outdated: HashSet<Bytes>,
    outdated_bytes: usize,
    notices: Notices,
}

/// The reason why a large write has stopped.
pub(super) enum Stop {
    Failed(Error),
    /// The statement must be analyzed again.
    Outdated,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Execution<'_> {
    pub(super) async fn write_large(&self) -> Result<Outcome> {
        // Planning has not looked up the request id, and a repeated statement would take long.
        if let Some(outcome) = self.recall().await? {
            return Ok(outcome);
        }
        let is_alone = self.request.transaction.is_none();
        let transaction = self.request.transaction.map_or_else(|| self.begin(), Arc::clone);
        let outer = transaction.last_savepoint();
        let mark = transaction.hold_mark();
        let result = self.write_chunks(&transaction, mark).boxed().await;
        if result.is_err() && is_alone {
            transaction.locks.release_all(false).done().await;
        } else if result.is_err() {
            transaction.undo(mark);
        }
        transaction.release_savepoints(outer);
        let written = match result {
            Ok(written) => written,
            Err(Stop::Outdated) => return Ok(Outcome::Outdated),
            Err(Stop::Failed(error)) => return self.confirm(error).await,
        };
        if is_alone
            && let Some(earlier) = transaction.commit_alone(written.count, self.request).await?
        {
            return self.outcome(earlier, None).await;
        }
        Ok(Outcome::Done(written))
    }

    /// If the executor has an overlay, the write is one stage of a statement.
    pub(super) async fn write_chunks(
        &self,
        transaction: &Arc<Transaction>,
        mark: u64,
    ) -> Result<Written, Stop> {
        let request = Request { transaction: Some(transaction), id: None, ..self.request };
        self.lock_table(transaction).await?;
        request.take_snapshot().await?;
        let is_shared = self.statements.overlay.is_some();
        let statements =
            Statements { overlay: self.statements.overlay_of(request), ..self.statements.clone() };
        let table = Arc::clone(&self.table);
        let drawn = self.drawn.clone();
        let execution = Execution { statements: &statements, request, table, drawn, ..*self };
        let execution = execution.with_draws().await?;
        let mut run = Run {
            execution: &execution,
            transaction,
            mark,
            is_shared,
            locks_since: transaction.mark(),
            written: Written { count: 0, rows: Vec::new() },
            memory: request.account.reservation(),
            rows_done: 0,
            chunk_rows: CHUNK_ROWS,
            outdated: HashSet::new(),
            outdated_bytes: 0,
            notices: Notices::start(),
        };
        match execution.source().await? {
            Some(batches) => run.write_all(batches).await?,
            None => run.write(Vec::new(), false).await?,
        }
        Ok(run.written)
    }

    /// Starts the query whose rows the statement writes, if it has one.
    async fn source(&self) -> Result<Option<Batches<'_>>> {
        match &self.write.operation {
            Operation::Insert(insert) if insert.query.is_none() => Ok(None),
            Operation::Insert(insert) => self.inputs(insert).await.map(Some),
            Operation::Modify(modify) => match self.query_of(modify).await? {
                Some(query) => self.rows(query).await.map(Some),
                None => Ok(None),
            },
            Operation::Merge(merge) => self.rows(&merge.query).await.map(Some),
        }
    }

    /// Omits the edits of rows that an earlier chunk has changed, or fails if an upsert has one.
    pub(super) async fn screen_edits(
        &self,
        chunk: &Chunk,
        edits: Vec<Edit>,
        transaction: &Transaction,
    ) -> Result<Vec<Edit>> {
        let may_repeat = match &self.write.operation {
            Operation::Insert(insert) => matches!(insert.conflict, Conflict::Update(_)),
            // Guarded rows are screened as matches.
            Operation::Modify(modify) => {
                (modify.repeats_keys || chunk.is_shared)
                    && edits.iter().all(|edit| edit.guard == Guard::None)
            }
            Operation::Merge(_) => false,
        };
        if !may_repeat {
            return Ok(edits);
        }
        let rows = Vec::from_iter(edits.iter().map(|edit| (edit.key.clone(), mode_of(edit))));
        let locked = self.lock_chunk(transaction, &rows).await?;
        let mut screened = Vec::with_capacity(edits.len());
        for (edit, locked) in edits.into_iter().zip(locked) {
            if !transaction.has_written_since(chunk.mark, self.table.id, &edit.key, &locked) {
                screened.push(edit);
            } else if matches!(self.write.operation, Operation::Insert(_)) {
                return Err(changed_twice());
            }
        }
        Ok(screened)
    }

    /// Locks the rows of matches. Omits those that an earlier chunk or another client has changed.
    pub(super) async fn screen_matches(
        &self,
        chunk: &Chunk,
        matches: Vec<Match>,
    ) -> Result<Vec<Match>> {
        let transaction =
            self.request.transaction.ok_or_else(|| Error::internal("no transaction"))?;
        let is_merge = matches!(self.write.operation, Operation::Merge(_));
        let mode = if is_merge || self.write.layout().is_some() {
            RowMode::Write
        } else {
            RowMode::Delete
        };
        let old = matches.iter().filter_map(|found| found.old.as_ref());
        let rows = Vec::from_iter(old.map(|old| (old.key.clone(), mode)));
        let mut locked = self.lock_chunk(transaction, &rows).await?.into_iter();
        let mut screened = Vec::with_capacity(matches.len());
        let mut decoder = self.decoder();
        for found in matches {
            let Some((old, locked)) =
                found.old.as_ref().and_then(|old| Some((old, locked.next()?)))
            else {
                screened.push(found);
                continue;
            };
            if transaction.has_written_since(chunk.mark, self.table.id, &old.key, &locked) {
                if is_merge {
                    return Err(merged_twice());
                }
                continue;
            }
            // Above `read committed`, a changed row fails the statement.
            let is_final =
                transaction.has_snapshot() || transaction.has_row(self.table.id, &old.key);
            match (locked.row, &chunk.outdated) {
                _ if is_final => screened.push(found),
                (None, _) => {}
                (Some(row), Some(outdated))
                    if !decoder.has_value(&self.table, &row, &old.value) =>
                {
                    outdated.lock().push(row.key)
                }
                (Some(_), _) => screened.push(found),
            }
        }
        Ok(screened)
    }

    async fn lock_chunk(
        &self,
        transaction: &Transaction,
        rows: &[(Bytes, RowMode)],
    ) -> Result<Vec<LockedRow>> {
        let options = self.request.lock_options(transaction.tick());
        self.request
            .interruptible(transaction.lock_selected(&self.table, rows, options, &mut |_, _| true))
            .await
    }
}

impl Run<'_> {
    async fn write_all(&mut self, mut batches: Batches<'_>) -> Result<(), Stop> {
        let request = self.execution.request;
        let mut rows = Vec::new();
        let mut bytes = 0;
        while let Some(batch) = request.interruptible(batches.try_next()).await? {
            for row in batch {
                bytes += row_bytes(&row);
                rows.push(row);
                if rows.len() < self.chunk_rows && bytes < CHUNK_BYTES {
                    continue;
                }
                bytes = 0;
                self.write(std::mem::take(&mut rows), true).await?;
                if self.transaction.has_many_suspects() {
                    self.recheck().await?;
                    self.execution.statements.relieve(self.transaction, request).await?;
                    self.locks_since = self.transaction.mark();
                }
                if self.outdated.len() >= CHUNK_ROWS || self.outdated_bytes >= 4 * CHUNK_BYTES {
                    self.recheck().await?;
                }
            }
        }
        drop(batches);
        if !rows.is_empty() {
            self.write(rows, true).await?;
        }
        self.recheck().await
    }

    /// Runs the query again for the outdated rows, which cannot change while they are locked.
    async fn recheck(&mut self) -> Result<(), Stop> {
        if self.outdated.is_empty() {
            return Ok(());
        }
        let Execution { request, table, .. } = self.execution;
        let mut unseen = self.outdated.clone();
        let mut rows = Vec::new();
        if let Some(mut batches) = self.execution.source().await? {
            while let Some(batch) = request.interruptible(batches.try_next()).await? {
                let is_wanted =
                    |row: &Vec<Value>| bytes_of(row.first()).is_ok_and(|it| unseen.remove(&it));
                rows.extend(batch.into_iter().filter(is_wanted));
            }
        }
        self.write(rows, false).await?;
        let Self { transaction, locks_since, .. } = *self;
        let is_needless =
            |of, key: &Bytes, stamp| of == table.id && stamp > locks_since && unseen.contains(key);
        transaction.locks.release_rows(is_needless).done().await;
        self.outdated.clear();
        self.outdated_bytes = 0;
        Ok(())
    }

    /// Writes rows as one chunk, or as several if they need too much room.
    async fn write(&mut self, rows: Rows, may_be_outdated: bool) -> Result<(), Stop> {
        let request = self.execution.request;
        let mut pieces = vec![rows];
        let mut is_buffer_empty = false;
        while let Some(rows) = pieces.pop() {
            self.transaction.make_room(request).await?;
            let outdated = may_be_outdated.then(Mutex::default);
            let mut chunk = Chunk {
                rows,
                earlier_rows: self.rows_done,
                mark: self.mark,
                is_shared: self.is_shared,
                outdated,
            };
            match self.write_chunk(&chunk).await {
                Ok(Outcome::Done(written)) => self.add(chunk.rows.len(), written).await?,
                Ok(Outcome::Outdated) => return Err(Stop::Outdated),
                Err(error) if is_outgrown(&error) && chunk.rows.len() > 1 => {
                    self.chunk_rows = chunk.rows.len() / 2;
                    pieces.extend([chunk.rows.split_off(self.chunk_rows), chunk.rows]);
                }
                Err(error) if is_outgrown(&error) && !is_buffer_empty => {
                    self.transaction.spill(request).await?;
                    pieces.push(chunk.rows);
                    is_buffer_empty = true;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            is_buffer_empty = false;
        }
        Ok(())
    }

    /// Keeps only the locks of the rows that are written or outdated.
    async fn write_chunk(&mut self, chunk: &Chunk) -> Result<Outcome> {
        let Self { execution, transaction, .. } = *self;
        let table = Arc::clone(&execution.table);
        let id = table.id;
        let execution =
            Execution { chunk: Some(chunk), table, drawn: execution.drawn.clone(), ..*execution };
        let stamp = transaction.tick();
        let outcome = execution.write_in(&mut Arc::clone(transaction)).boxed().await;
        if let Some(outdated) = chunk.outdated.as_ref().filter(|_| outcome.is_ok()) {
            let outdated = std::mem::take(&mut *outdated.lock());
            let bytes: usize = chunk.rows.iter().map(|row| row_bytes(row)).sum();
            self.outdated_bytes += outdated.len() * bytes / chunk.rows.len().max(1);
            self.outdated.extend(outdated);
        }
        let keeps = |of, key: &Bytes| {
            of != id || transaction.has_row(id, key) || self.outdated.contains(key)
        };
        transaction.locks.release_from(stamp, keeps).done().await;
        outcome
    }

    async fn add(&mut self, chunk_rows: usize, mut written: Written) -> Result<()> {
        grow(&self.memory, written.rows.iter().map(|row| row_bytes(row)).sum()).await?;
        check_result(self.memory.bytes())?;
        self.rows_done += chunk_rows;
        self.written.count += written.count;
        self.written.rows.append(&mut written.rows);
        self.notices.report(self.execution.request, self.written.count, "written");
        Ok(())
    }
}
