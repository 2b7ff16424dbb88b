//! Loads that are a transaction or part of one.

use breccia_node::typed::CopyPurpose;
use breccia_postgres_dialect::write::{Isolation, Outcome, Written, outdated};
use breccia_postgres_values::Result;
use breccia_shard::typed::RowCodec;
use breccia_types::RequestError;
use breccia_types::edit::{Edited, Report};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};

use futures::stream::BoxStream;

use super::rounds::{ROUND_BYTES, ROUND_ROWS};
use super::source::{LoadRow, Round, Source};
use super::{Batch, Destination, staged_result};
use crate::errors::definite;
use crate::progress::Notices;
use crate::transaction::{STORE_SIZE, Size};
use crate::write::Concluded;
use crate::{Request, Statements, Transaction};

impl Destination {
    pub(super) async fn load_in(
        &self,
        transaction: &Transaction,
        mut source: Source<'_>,
        request: Request<'_>,
    ) -> Result<u64> {
        transaction.store_copies().await?;
        transaction.install_draft(self.table.id).await?;
        transaction.make_room(request).await?;
        let is_private = transaction.is_private(self.table.id);
        let used = transaction.size();
        let room = Size {
            steps: TRANSACTION_COMMANDS_MAX.saturating_sub(used.steps),
            bytes: TRANSACTION_BYTES_MAX.saturating_sub(used.bytes),
        };
        let limit = if is_private { STORE_SIZE } else { room };
        let first = source.round(limit.steps, limit.bytes).await?;
        if source.has_ended() {
            match self.apply(transaction, &first.rows, request).await? {
                Err(RequestError::TransactionTooLarge { .. }) => {}
                Err(error) => return Err(self.failure(error, &first.rows)),
                Ok(()) => return Ok(first.rows.len() as u64),
            }
        }
        if !is_private {
            // A copy that replaces the table could not be validated against a snapshot.
            let is_untouched = !transaction.has_snapshot()
                && !transaction.has_written(self.table.id)
                && !breccia_schema::is_draft(self.schema.revision);
            return if is_untouched && self.is_empty().await? {
                self.load_copy(transaction, first, source, request).await
            } else {
                self.spill(transaction, first, source, None, request).await
            };
        }
        let own = Self { is_fresh: transaction.is_unused(self.table.id), ..self.clone() };
        transaction.store(self.table.id).await?;
        transaction.note_stored(self.table.id, transaction.tick());
        transaction.note_filled(self.table.id);
        staged_result(own.write_all(Some(first), source, request).await)
    }

    async fn apply(
        &self,
        transaction: &Transaction,
        rows: &[LoadRow],
        request: Request<'_>,
    ) -> Result<Result<(), RequestError>> {
        let edits = self.edits(rows, Report::Nothing);
        let applying = transaction.apply(&self.table, edits, self.codec(), request);
        request.interruptible(async { Ok(applying.await.map(drop)) }).await
    }

    /// Adds any number of rows to a live table, in a transaction of their own.
    pub(super) async fn load_alone(
        &self,
        first: Round,
        source: Source<'_>,
        request: Request<'_>,
    ) -> Result<u64> {
        let own = Transaction::new(&self.node, Isolation::ReadCommitted, request.account);
        let loading = async {
            let count = self.spill(&own, first, source, None, request).await?;
            let earlier = own.commit_alone(count, request).await?;
            Ok(earlier.and_then(|it| it.summarized_count()).unwrap_or(count))
        };
        let result = loading.await;
        own.locks.release_all(false).done().await;
        result
    }

    /// Adds any number of rows to a table that belongs to a foreign key, which only a transaction
    /// can check.
    pub(crate) async fn load_linked(
        &self,
        statements: &Statements,
        batches: BoxStream<'_, Result<Batch>>,
        request: Request<'_>,
    ) -> Result<u64> {
        let transaction = statements.transaction_for(request);
        let loading = async {
            transaction.install_draft(self.table.id).await?;
            let mut source = Source::new(self.clone(), batches, request);
            let first = source.round(ROUND_ROWS, ROUND_BYTES).await?;
            let count = self.spill(&transaction, first, source, Some(statements), request).await?;
            statements.settle(&transaction, request).await?;
            Ok(Outcome::Done(Written { count, rows: Vec::new() }))
        };
        match statements.conclude(&transaction, loading.await, request).await? {
            Concluded::Own(Outcome::Done(written)) => Ok(written.count),
            Concluded::Own(Outcome::Outdated) => Err(outdated()),
            Concluded::Earlier(edited) => Ok(edited.summarized_count().unwrap_or_default()),
        }
    }

    /// Adds any number of rows to a transaction. `checker` is needed if there are foreign keys.
    async fn spill(
        &self,
        transaction: &Transaction,
        mut round: Round,
        mut source: Source<'_>,
        checker: Option<&Statements>,
        request: Request<'_>,
    ) -> Result<u64> {
        let mut count = 0;
        let mut notices = Notices::start();
        loop {
            for rows in round.pieces(ROUND_ROWS, ROUND_BYTES) {
                transaction.make_room(request).await?;
                self.apply(transaction, rows, request)
                    .await?
                    .map_err(|it| self.failure(it, rows))?;
                if let Some(statements) = checker {
                    statements.relieve(transaction, request).await?;
                }
                count += rows.len() as u64;
                notices.report(request, count, "loaded");
            }
            if source.has_ended() {
                return Ok(count);
            }
            drop(round);
            round = source.round(ROUND_ROWS, ROUND_BYTES).await?;
        }
    }

    fn codec(&self) -> Option<RowCodec> {
        self.node.catalog().schema_of(self.table.id).map(|it| RowCodec::named(&self.table.name, it))
    }

    /// Inserts rows in a transaction of their own, which locks them only if another has done so.
    pub(super) async fn insert_alone(
        &self,
        rows: &[LoadRow],
        request: Request<'_>,
    ) -> Result<Edited> {
        let transactions = self.node.transactions();
        let steps = self.steps(rows, Report::Position);
        let mut result = transactions.impatient().edit(steps, request.id).await;
        if let Err(RequestError::GuardFailed { .. }) = result {
            let own = Transaction::new(&self.node, Isolation::ReadCommitted, request.account);
            let applying =
                own.apply(&self.table, self.edits(rows, Report::Position), self.codec(), request);
            result = match request.interruptible(async { Ok(applying.await) }).await? {
                Ok(_) => {
                    transactions
                        .holding(&own.locks, true)
                        .edit(own.statement_steps(), request.id)
                        .await
                }
                Err(error) => Err(error),
            };
            own.locks.release_all(result.is_ok()).done().await;
        }
        result.map_err(|error| self.failure(error, rows))
    }

    /// Fills a copy that replaces the live table at the commit, if that is still empty.
    async fn load_copy(
        &self,
        transaction: &Transaction,
        first: Round,
        source: Source<'_>,
        request: Request<'_>,
    ) -> Result<u64> {
        let mut view = transaction.view();
        let copy = transaction.tables().replace(&mut view, &self.table, CopyPurpose::Load).await;
        let staged = self.clone().into_fresh(copy.map_err(definite)?);
        let count = staged_result(staged.write_all(Some(first), source, request).await)?;
        transaction.note_filled(staged.table.id);
        transaction.set_view(view)?;
        Ok(count)
    }
}
