//! Runs `insert`, `update`, `delete` and `merge`: plans a list of edits, commits it, and retries.

mod edits;
mod insert;
mod merge;
mod modify;

mod arbiters;
mod buffered;
mod compound;
mod draws;
mod guarded;
mod large;
mod linked;
mod results;

mod evaluator;
mod explain;
mod pass;

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use breccia_node::{TableStep, Transactions};
use breccia_postgres_dialect::Scope;
use breccia_postgres_dialect::write::{
    Drawn, Isolation, LIGHT_BYTES_MAX, Operation, Outcome, TableWrite, Write, WritePlan, Written,
};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_types::lock::TableMode;
use breccia_types::transaction::Step;
use breccia_types::{Actor, RequestError, Right, Table, TableId};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, sleep, timeout};

pub use evaluator::PassEvaluator;
pub use results::RESULT_BYTES_MAX;

pub(crate) use self::compound::Concluded;
use self::edits::{EditList, Prepared};
use self::large::Chunk;
pub(crate) use self::modify::bytes_of;
pub(crate) use self::results::{RowDecoder, check_result};
use crate::duplicates::describe_edits;
use crate::errors::{definite, error_of, unknown_outcome};
use crate::queries::row_bytes;
use crate::request::canceled;
use crate::transaction::{is_outgrown, outgrown};
use crate::{Request, Statements, Transaction};

/// How long a statement is planned again while other writes change the rows that it has read.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The attempts that need no pause, because each finds the rows that the last one has locked.
const PROMPT_ATTEMPTS: usize = 3;
/// The upper bounds of the random pauses before such retries.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(2))
    .with_max_delay(Duration::from_millis(200))
    .without_max_times();
/// The time that a shard gets to install the schema that this node already knows.
const INSTALL_PAUSE: Duration = Duration::from_millis(50);
/// How long an error waits for the meta shard to confirm the schema that has caused it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// One execution of a write.
struct Execution<'a> {
    statements: &'a Statements,
    write: &'a Arc<TableWrite>,
    prepared: &'a Prepared,
    table: Arc<Table>,
    request: Request<'a>,
    drawn: Drawn,
    /// The rows of a large statement that stand in for the result of its query.
    chunk: Option<&'a Chunk>,
}

impl Statements {
    /// Runs a write.
    ///
    /// # Errors
    /// After 40003, the write may have taken effect. After any other error, nothing has changed,
    /// unless the statement was non-atomic and the error says so.
    pub fn write<'a>(
        &'a self,
        write: &'a Arc<Write>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        match &write.plan {
            WritePlan::Single(write) => self.write_table(write, request),
            WritePlan::Compound(stages) => {
                request.context().scope(self.write_compound(write, stages, request)).boxed()
            }
            WritePlan::Constraints(set) => Box::pin(request.context().scope(async move {
                self.set_constraints(set, request).await?;
                Ok(Outcome::Done(Written::default()))
            })),
        }
    }

    fn write_table<'a>(
        &'a self,
        write: &'a Arc<TableWrite>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        let Some((own, transaction)) = self.within(request).zip(request.transaction) else {
            return self.run_write(write, request);
        };
        Box::pin(async move {
            transaction.store_copies().await?;
            transaction.install_draft(TableId::new(write.table.id)).await?;
            own.run_write(write, request).await
        })
    }

    fn run_write<'a>(
        &'a self,
        write: &'a Arc<TableWrite>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(request.context().scope(async move {
            self.sql.check_available().await?;
            request.take_snapshot().await?;
            let Some(mut execution) = self.execution(write, request).await? else {
                return Ok(Outcome::Outdated);
            };
            if is_non_atomic(write, request) || loads_private_copy(write, request) {
                return execution.non_atomic().boxed().await;
            }
            if request.id.is_some()
                && write.fixed_key.is_some()
                && let Some(outcome) = execution.move_home().boxed().await?
            {
                return Ok(outcome);
            }
            match request.transaction {
                Some(transaction) => transaction.make_room(request).await?,
                None if write.affects_links => return execution.write_linked().boxed().await,
                None => {}
            }
            let outcome = match execution.atomic().await {
                Err(error) if is_outgrown(&error) => execution.write_large().boxed().await,
                result => result,
            }?;
            if let Some(transaction) = request.transaction {
                self.settle(transaction, request).await?;
            }
            Ok(outcome)
        }))
    }

    /// Returns `None` if the table is no longer the one for which the write was planned.
    async fn execution<'a>(
        &'a self,
        write: &'a Arc<TableWrite>,
        request: Request<'a>,
    ) -> Result<Option<Execution<'a>>> {
        let table = match self.node.table(&write.table.name).await {
            Ok(table) if self.is_described(write, &table) => table,
            Ok(_) | Err(RequestError::UnknownTable { .. }) => return Ok(None),
            Err(error) => return Err(definite(error)),
        };
        if !write.is_by_key() {
            self.check_may_write(&write.table.name)?;
        }
        let prepared = Prepared::of(write)?;
        let drawn = Drawn::default();
        Ok(Some(Execution {
            statements: self,
            write,
            prepared,
            table,
            request,
            drawn,
            chunk: None,
        }))
    }

    fn is_described(&self, write: &TableWrite, table: &Table) -> bool {
        table.id.get() == write.table.id
            && self.node.catalog().schema_of(table.id).map(|schema| schema.revision)
                == revision(write)
    }

    /// Rejects a user who may write no key at all, even if no row matches. The commit checks each
    /// key.
    pub(crate) fn check_may_write(&self, name: &str) -> Result<()> {
        if self
            .node
            .access()
            .signed_in()
            .is_some_and(|it| !it.prefixes(Right::Write, name).is_empty())
        {
            return Ok(());
        }
        self.node.access().check_right_on(Right::Write, name).map_err(definite)
    }
}

/// The non-atomic mode is a permission. A statement that cannot use it, or has no use for it,
/// stays atomic.
fn is_non_atomic(write: &TableWrite, request: Request<'_>) -> bool {
    request.options.is_non_atomic
        && request.transaction.is_none()
        && write.needs_transaction.is_none()
        && !write.is_by_key()
}

/// An `insert … select` into a private copy is atomic at any size.
fn loads_private_copy(write: &TableWrite, request: Request<'_>) -> bool {
    matches!(write.operation, Operation::Insert(_))
        && write.needs_transaction.is_none()
        && request.transaction.is_some_and(|it| it.is_private(TableId::new(write.table.id)))
}

fn allows_short_path(write: &TableWrite, request: Request<'_>) -> bool {
    !request.options.skips_short_paths && write.is_reported()
}

fn revision(write: &TableWrite) -> Option<u64> {
    write.table.schema.as_ref().map(|schema| schema.revision)
}

impl Execution<'_> {
    /// Makes the slot of the statement's key its home, unless a former home has a result.
    async fn move_home(&mut self) -> Result<Option<Outcome>> {
        let write = Arc::clone(self.write);
        let binding = self.bind(move |parameters, scope| {
            write.fixed_key.as_ref().map_or(Ok(None), |key| key.bind(parameters, scope))
        });
        let key = match binding.await {
            // A bad value fails in every retry, and the planning reports it.
            Err(error) if error.state().as_str().starts_with("22") => None,
            result => result?,
        };
        let Some((id, key)) = self.request.id.zip(key) else { return Ok(None) };
        for former in self.statements.node.transactions().former_ids(id, &self.table, &key) {
            self.request.id = Some(former);
            if let Some(outcome) = self.recall().boxed().await? {
                return Ok(Some(outcome));
            }
        }
        self.request.id = Some(id.beside(&self.table, &key));
        Ok(None)
    }

    async fn atomic(&self) -> Result<Outcome> {
        // The reply to a commit does not say whose rows it reports.
        if !self.write.is_repeatable()
            && let Some(outcome) = self.recall().boxed().await?
        {
            return Ok(outcome);
        }
        // A statement by itself needs no locks on rows unless it meets another write.
        if self.request.transaction.is_none()
            && self.write.is_by_key()
            && !self.write.locks_rows
            && let Some(outcome) = self.attempt_unlocked().await?
        {
            return Ok(outcome);
        }
        self.lock_and_write().boxed().await
    }

    async fn attempt_unlocked(&self) -> Result<Option<Outcome>> {
        let mut list = match self.plan().await {
            Ok(list) => list,
            // An open transaction may be about to delete the other row.
            Err(error) if error.state() == SqlState::UNIQUE_VIOLATION => return Ok(None),
            Err(error) => return self.confirm(error).boxed().await.map(Some),
        };
        let steps = list.take_steps(&self.table);
        self.commit(list, steps, self.statements.node.transactions().impatient()).await
    }

    async fn lock_and_write(&self) -> Result<Outcome> {
        if let Some(transaction) = self.request.transaction {
            return self.write_in(&mut Arc::clone(transaction)).await;
        }
        let mut own = self.begin();
        let result = self.write_in(&mut own).await;
        let has_committed =
            matches!(result, Ok(Outcome::Done(_))) && own.has_written(self.table.id);
        own.locks.release_all(has_committed).done().await;
        result
    }

    fn begin(&self) -> Arc<Transaction> {
        self.statements.begin(Isolation::ReadCommitted, self.request.account)
    }

    async fn lock_table(&self, transaction: &Transaction) -> Result<bool> {
        let mode = TableMode::RowExclusive;
        self.statements.lock_for_use(transaction, &self.table, mode, self.request).await
    }

    async fn write_in(&self, transaction: &mut Arc<Transaction>) -> Result<Outcome> {
        let is_alone = self.request.transaction.is_none();
        let is_by_key = self.write.is_by_key();
        if is_alone && !is_by_key && !self.write.locks_rows {
            self.lock_table(transaction).await?;
            if let Some(outcome) = self.attempt_unlocked().await? {
                return Ok(outcome);
            }
        }
        let mut pauses =
            std::iter::repeat_n(None, PROMPT_ATTEMPTS).chain(BACKOFF.build().map(Some));
        let mut first_pause = None;
        let mut had_duplicate = false;
        loop {
            // A statement by key reads no row before it locks it, and that locks the table too.
            // Without a transaction, it could not make up for that after it has found no row.
            if !is_by_key || is_alone {
                self.lock_table(transaction).await?;
            }
            match self.attempt_locked(transaction, &mut had_duplicate).await? {
                // It has found nothing to change, but the holder of the table may have added it.
                Some(Outcome::Done(_))
                    if is_by_key
                        && !(is_alone || transaction.has_written(self.table.id))
                        && self.lock_table(transaction).await? => {}
                Some(outcome) => return Ok(outcome),
                // Its commit has failed.
                None if is_alone && transaction.has_written(self.table.id) => {
                    *transaction = self.begin();
                }
                None => {}
            }
            let Some(pause) = pauses.next().flatten() else { continue };
            if first_pause.get_or_insert_with(Instant::now).elapsed() > CONTENTION_TIMEOUT {
                let message = "concurrent writes kept changing the rows of this statement";
                return Err(Error::new(SqlState::SERIALIZATION_FAILURE, message)
                    .with_hint("Run it again, or change fewer rows."));
            }
            sleep(pause.mul_f64(rand::random())).await;
        }
    }

    /// Returns `None` if a row has changed since the planning.
    async fn attempt_locked(
        &self,
        transaction: &Arc<Transaction>,
        had_duplicate: &mut bool,
    ) -> Result<Option<Outcome>> {
        let request = Request { transaction: Some(transaction), ..self.request };
        let table = Arc::clone(&self.table);
        let execution = Execution { request, table, drawn: self.drawn.clone(), ..*self };
        match execution.plan().await {
            Ok(list) => self.buffer(list, transaction, had_duplicate).await,
            Err(error) => self.confirm(error).boxed().await.map(Some),
        }
    }

    /// Computes the statement's edits. Nothing is written, so this can be interrupted anywhere.
    async fn plan(&self) -> Result<EditList> {
        let planning = async {
            let mut with_draws = None;
            if !self.write.draws.is_empty() && self.chunk.is_none() {
                with_draws = Some(self.with_draws().boxed().await?);
            }
            let execution = with_draws.as_deref().unwrap_or(self);
            let list = match &self.write.operation {
                Operation::Insert(insert) => execution.plan_insert(insert).await?,
                Operation::Modify(modify) => execution.plan_modify(modify).await?,
                Operation::Merge(merge) => execution.plan_merge(merge).boxed().await?,
            };
            list.reserve_copies().await?;
            Ok::<_, Error>(list)
        };
        // Work that never waits does not register with the token.
        tokio::select! {
            biased;
            list = planning => list,
            () = self.request.cancel.cancelled() => Err(canceled()),
        }
    }

    /// Returns `None` if a guard has failed.
    async fn commit(
        &self,
        list: EditList,
        steps: Vec<TableStep>,
        transactions: Transactions<'_>,
    ) -> Result<Option<Outcome>> {
        if self.request.cancel.is_cancelled() {
            return Err(canceled());
        }
        let mut sent = Vec::new();
        if self.write.table.schema.as_ref().is_some_and(|it| it.has_uniques()) {
            sent.extend(steps.iter().filter_map(|it| match &it.step {
                Step::Edit(edit) if it.table.id == self.table.id => Some(edit.clone()),
                _ => None,
            }));
        }
        if steps.is_empty() {
            self.statements.check_may_write(&self.write.table.name)?;
        }
        let mut result =
            transactions.edit_with_arbiters(steps, self.request.id, self.arbiters()).await;
        if let Err(RequestError::Violation(found)) = &mut result
            && found.detail.is_none()
        {
            let describing = describe_edits(&self.statements.node, &self.table, found, &sent);
            found.detail = describing.boxed().await;
        }
        drop(sent);
        list.release_copies();
        match result {
            Ok(edited) => self.outcome(edited, Some(list.returned)).await.map(Some),
            Err(RequestError::GuardFailed { .. }) => Ok(None),
            Err(RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. }) => {
                if !self.has_changed().boxed().await {
                    sleep(INSTALL_PAUSE).await;
                }
                Ok(Some(Outcome::Outdated))
            }
            Err(RequestError::TransactionTooLarge { .. }) => Err(outgrown()),
            Err(error) => Err(error_of(error.in_table(&self.table.name))),
        }
    }

    /// Reports an error of the planning, unless an earlier call with the same request id or an
    /// outdated schema can have caused it.
    async fn confirm(&self, error: Error) -> Result<Outcome> {
        if self.request.cancel.is_cancelled() || is_outgrown(&error) {
            return Err(error);
        }
        if let Some(outcome) = self.recall().await? {
            return Ok(outcome);
        }
        if self.has_changed().await { Ok(Outcome::Outdated) } else { Err(error) }
    }

    async fn recall(&self) -> Result<Option<Outcome>> {
        let Some(id) = self.request.id else { return Ok(None) };
        match self.statements.node.transactions().recall(id).await {
            Ok(None) => Ok(None),
            Ok(Some(edited)) => self.outcome(edited, None).await.map(Some),
            Err(error) if error.actor() == Actor::Fix => {
                Err(definite(error.in_table(&self.table.name)))
            }
            Err(error) => Err(unknown_outcome(error)),
        }
    }

    /// Asks the meta shard whether the table or its schema differs from that of the plan.
    async fn has_changed(&self) -> bool {
        match timeout(CONFIRM_TIMEOUT, self.statements.node.catalog().table_now(&self.table.name))
            .await
        {
            Ok(Ok(table)) => !self.statements.is_described(self.write, &table),
            Ok(Err(RequestError::UnknownTable { .. })) => true,
            _ => false,
        }
    }

    /// Runs a step of the short path with the parameters: in place if it is light work.
    async fn bind<T: Send + 'static>(
        &self,
        work: impl FnOnce(&[Value], &Scope<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if self.write.is_light && row_bytes(self.request.parameters) <= LIGHT_BYTES_MAX {
            return work(self.request.parameters, &self.request.host.scope());
        }
        self.compute(work).await
    }

    /// Runs a step with the parameters on a worker.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&[Value], &Scope<'_>) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let parameters = Arc::clone(self.request.parameters);
        self.request.compute(move |scope, _| work(&parameters, scope)).boxed()
    }
}
