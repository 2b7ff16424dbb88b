//! Hands a planned write to a transaction, which locks its rows.

use breccia_postgres_dialect::write::Outcome;
use breccia_postgres_values::{Error, Result};
use breccia_types::RequestError;
use futures::FutureExt;

use super::Execution;
use super::edits::EditList;
use crate::errors::definite;
use crate::transaction::{Transaction, outgrown};

impl Execution<'_> {
    /// Returns `None` if a row has changed since the planning. If the transaction is not the
    /// client's, this also commits it.
    pub(super) async fn buffer(
        &self,
        mut list: EditList,
        transaction: &Transaction,
        had_duplicate: &mut bool,
    ) -> Result<Option<Outcome>> {
        let mut edits = std::mem::take(&mut list.edits);
        if let Some(chunk) = self.chunk {
            edits = self.screen_edits(chunk, edits, transaction).boxed().await?;
        }
        if edits.is_empty() {
            self.statements.check_may_write(&self.write.table.name)?;
        }
        let is_alone = self.request.transaction.is_none();
        if !is_alone {
            list.release_copies();
        }
        let codec = self.decoder().into_codec();
        let applying = transaction.apply(&self.table, edits, codec, self.request);
        let error = match self.request.interruptible(applying.map(Ok::<_, Error>)).await? {
            Ok(_) if is_alone => {
                let holding = self.statements.node.transactions().holding(&transaction.locks, true);
                return self.commit(list, transaction.statement_steps(), holding).boxed().await;
            }
            Ok(changed) => return self.result(changed, Some(list.returned)).await.map(Some),
            Err(RequestError::GuardFailed { .. }) => return Ok(None),
            Err(RequestError::Violation(found)) if self.has_lost_race(&found, *had_duplicate) => {
                *had_duplicate = true;
                return Ok(None);
            }
            Err(RequestError::TransactionTooLarge { .. }) => outgrown(),
            Err(error) => definite(error),
        };
        self.confirm(error).boxed().await.map(Some)
    }
}
