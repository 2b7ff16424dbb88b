//! Loads that are a transaction or part of one: a small one is buffered, and a large one needs a
//! private copy.

use breccia_node::typed::CopyPurpose;
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::Result;
use breccia_shard::typed::RowCodec;
use breccia_types::RequestError;
use breccia_types::edit::{Edited, Report};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};

use super::source::{LoadRow, Round, Source};
use super::{Destination, staged_result};
use crate::errors::definite;
use crate::transaction::{SPILL_SIZE, Size, outgrown};
use crate::{Request, Transaction};

const LARGE_LOAD_HINT: &str = "A larger load needs a table that the transaction has created or \
    truncated, or an empty one that it has not written. To add the rows to others, run \
    `set breccia.non_atomic = on`, and load them without `begin`.";

impl Destination {
    pub(super) async fn load_in(
        &self,
        transaction: &Transaction,
        mut source: Source<'_>,
        request: Request<'_>,
    ) -> Result<u64> {
        transaction.spill().await?;
        let is_private = transaction.is_private(self.table.id);
        let used = transaction.size();
        let room = Size {
            steps: TRANSACTION_COMMANDS_MAX.saturating_sub(used.steps),
            bytes: TRANSACTION_BYTES_MAX.saturating_sub(used.bytes),
        };
        let limit = if is_private { SPILL_SIZE } else { room };
        let first = source.round(limit.steps, limit.bytes).await?;
        if source.has_ended() {
            let edits = self.edits(&first.rows, Report::Nothing);
            let applying = transaction.apply(&self.table, edits, self.codec(), request);
            match request.interruptible(async { Ok(applying.await) }).await? {
                Ok(_) => return Ok(first.rows.len() as u64),
                Err(RequestError::TransactionTooLarge { .. }) => {}
                Err(error) => return Err(self.failure(error, &first.rows)),
            }
        }
        if !is_private {
            return self.load_copy(transaction, first, source, request).await;
        }
        transaction.store(self.table.id).await?;
        transaction.note_stored(self.table.id, transaction.tick());
        transaction.note_filled(self.table.id);
        staged_result(self.write_all(Some(first), source, request).await)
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
        if transaction.has_written(self.table.id)
            || !self.node.typed_tables().is_empty(&self.table).await.map_err(definite)?
        {
            return Err(outgrown().with_hint(LARGE_LOAD_HINT));
        }
        let mut view = transaction.view();
        let copy = view.replace(&transaction.tables(), &self.table, CopyPurpose::Load).await;
        let staged = Self { table: copy.map_err(definite)?, ..self.clone() };
        let count = staged_result(staged.write_all(Some(first), source, request).await)?;
        transaction.set_view(view)?;
        Ok(count)
    }
}
