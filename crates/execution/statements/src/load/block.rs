//! Loads inside a transaction block: a small one is buffered, and a large one needs a private copy.

use breccia_node::typed::CopyPurpose;
use breccia_postgres_values::Result;
use breccia_types::RequestError;
use breccia_types::edit::Report;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};

use super::source::{Round, Source};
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
            let applying = transaction.apply(&self.table, self.edits(&first.rows, Report::Nothing));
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
