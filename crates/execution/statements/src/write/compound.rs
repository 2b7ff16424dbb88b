//! Runs a statement that writes in its `with` clause, and ends the transaction of any statement
//! that needs one of its own.

use std::sync::Arc;

use breccia_postgres_dialect::Analyzed;
use breccia_postgres_dialect::write::{
    Drawn, Isolation, Outcome, Stage, StageWork, Write, Written,
};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_resources::memory::Reservation;
use breccia_types::edit::Edited;
use breccia_types::{Actor, RequestError, TableId};
use futures::TryStreamExt;

use super::check_result;
use super::large::Stop;
use crate::errors::{definite, unknown_outcome};
use crate::queries::row_bytes;
use crate::request::grow;
use crate::{Request, Statements, Transaction};

/// The end of a statement.
pub(crate) enum Concluded {
    Own(Outcome),
    /// An earlier call with the same request id has committed instead.
    Earlier(Edited),
}

impl Statements {
    pub(super) async fn write_compound(
        &self,
        write: &Write,
        stages: &[Stage],
        request: Request<'_>,
    ) -> Result<Outcome> {
        self.sql.check_available().await?;
        if let Some(id) = request.id
            && let Some(edited) = self.node.transactions().recall(id).await.map_err(recall_error)?
        {
            return repeated(write, &edited);
        }
        let own = self.within(request);
        let statements = own.as_deref().unwrap_or(self);
        let transaction = self.transaction_for(request);
        let inner = Request { transaction: Some(&transaction), id: None, pass: None, ..request };
        let outcome = statements.run_stages(stages, &transaction, inner).await;
        match statements.conclude(&transaction, outcome, request).await? {
            Concluded::Own(outcome) => Ok(outcome),
            Concluded::Earlier(edited) => repeated(write, &edited),
        }
    }

    /// Returns the client's transaction, or else one that [`Statements::conclude`] must end.
    pub(crate) fn transaction_for(&self, request: Request<'_>) -> Arc<Transaction> {
        let begin = || self.begin(Isolation::ReadCommitted, request.account);
        request.transaction.map_or_else(begin, Arc::clone)
    }

    /// Commits or rolls back the transaction of a statement, unless it is the client's.
    pub(crate) async fn conclude(
        &self,
        transaction: &Transaction,
        outcome: Result<Outcome>,
        request: Request<'_>,
    ) -> Result<Concluded> {
        if request.transaction.is_some() {
            return outcome.map(Concluded::Own);
        }
        let committing = async {
            let Outcome::Done(written) = outcome? else {
                return Ok(Concluded::Own(Outcome::Outdated));
            };
            self.check_deferred(transaction, None, request).await?;
            let earlier = transaction.commit_alone(written.count, request).await?;
            Ok(earlier.map_or(Concluded::Own(Outcome::Done(written)), Concluded::Earlier))
        };
        let result = committing.await;
        transaction.locks.release_all(false).done().await;
        result
    }

    async fn run_stages(
        &self,
        stages: &[Stage],
        transaction: &Arc<Transaction>,
        request: Request<'_>,
    ) -> Result<Outcome> {
        transaction.store_copies().await?;
        for write in stages.iter().filter_map(Stage::write) {
            transaction.install_draft(TableId::new(write.table.id)).await?;
        }
        transaction.make_room(request).await?;
        request.take_snapshot().await?;
        let outer = transaction.last_savepoint();
        let mark = transaction.hold_mark();
        let frozen = Self { overlay: Some(transaction.overlay()), ..self.clone() };
        let result = frozen.run_frozen(stages, transaction, mark, request).await;
        drop(frozen);
        if matches!(result, Err(Stop::Outdated)) {
            transaction.undo(mark);
        }
        transaction.release_savepoints(outer);
        match result {
            Ok(written) => self.settle(transaction, request).await.map(|()| Outcome::Done(written)),
            Err(Stop::Outdated) => Ok(Outcome::Outdated),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// No stage sees the changes since `mark`, or changes such a row again.
    async fn run_frozen(
        &self,
        stages: &[Stage],
        transaction: &Arc<Transaction>,
        mark: u64,
        request: Request<'_>,
    ) -> Result<Written, Stop> {
        let memory = request.account.reservation();
        let mut drawn = Drawn::default();
        for stage in stages {
            let written = match &stage.work {
                StageWork::Query(query) => self.collect(query, &drawn, &memory, request).await?,
                StageWork::Write(write) => {
                    let mut execution =
                        self.execution(write, request).await?.ok_or(Stop::Outdated)?;
                    execution.drawn = drawn.clone();
                    let written = Box::pin(execution.write_chunks(transaction, mark)).await?;
                    charge(&memory, &written.rows).await?;
                    written
                }
            };
            match stage.id {
                Some(id) => drawn.add(id, written.rows),
                None => return Ok(written),
            }
        }
        Ok(Written::default())
    }

    async fn collect(
        &self,
        query: &Arc<Analyzed>,
        drawn: &Drawn,
        memory: &Reservation,
        request: Request<'_>,
    ) -> Result<Written> {
        let (query, drawn) = (Arc::clone(query), drawn.clone());
        let query = request.compute(move |_, _| Ok(Arc::new(drawn.fill(&query)))).await?;
        let mut batches = self.rows(&query, request).await?;
        let mut rows = Vec::new();
        while let Some(mut batch) = request.interruptible(batches.try_next()).await? {
            charge(memory, &batch).await?;
            rows.append(&mut batch);
        }
        Ok(Written { count: rows.len() as u64, rows })
    }
}

async fn charge(memory: &Reservation, rows: &[Vec<Value>]) -> Result<()> {
    grow(memory, rows.iter().map(|row| row_bytes(row)).sum()).await?;
    check_result(memory.bytes())
}

/// A request id keeps only the number of rows.
fn repeated(write: &Write, edited: &Edited) -> Result<Outcome> {
    let count = edited.summarized_count().unwrap_or_default();
    if count > 0 && write.outputs.is_some() {
        let message =
            format!("{} has committed, but its rows cannot be returned again", write.tag(count));
        return Err(Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message));
    }
    Ok(Outcome::Done(Written { count, rows: Vec::new() }))
}

fn recall_error(error: RequestError) -> Error {
    if error.actor() == Actor::Fix { definite(error) } else { unknown_outcome(error) }
}
