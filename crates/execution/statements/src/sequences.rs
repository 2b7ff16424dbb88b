//! Draws from, sets and reads the sequences that a transaction sees.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::LockError;
use breccia_node::typed::Counted;
use breccia_postgres_dialect::catalog::{Counter, SequenceState};
use breccia_postgres_values::Result;
use breccia_types::{Right, Table};

use crate::errors::definite;
use crate::{Statements, Transaction, error_of, error_of_lock};

/// The search for deadlocks does not see the wait for a draft.
const DRAFT_WAIT_MAX: Duration = Duration::from_secs(10);

impl Statements {
    /// Returns the next values of a sequence.
    ///
    /// # Errors
    /// The user may not write the table, or fewer values are left.
    pub async fn next_values(
        &self,
        counter: Counter<'_>,
        count: usize,
        transaction: Option<&Transaction>,
    ) -> Result<Vec<i64>> {
        let tables = self.node.typed_tables();
        loop {
            let table = self.holder(counter, transaction).await?;
            let values = tables.next_identities(&table, counter.column, count).await;
            let is_own = transaction
                .and_then(Transaction::names)
                .is_some_and(|it| it.schema(table.id).is_some());
            if is_own || !tables.is_drafted(table.id) {
                return values.map_err(definite);
            }
            // Another transaction may have read the counter to continue it elsewhere.
            if !tables.await_settled(table.id, DRAFT_WAIT_MAX).await {
                return Err(error_of_lock(LockError::Timeout));
            }
        }
    }

    /// Makes a sequence continue after a state, whatever becomes of the transaction.
    ///
    /// # Errors
    /// The user may not manage the table. After 40003, the sequence may have been set.
    pub async fn set_sequence(
        &self,
        counter: Counter<'_>,
        state: SequenceState,
        transaction: Option<&Transaction>,
    ) -> Result<()> {
        let table = self.holder(counter, transaction).await?;
        let tables = self.node.typed_tables();
        let setting = if state.is_called {
            tables.set_identity(&table, counter.column, state.last_value)
        } else {
            tables.restart_identity(&table, counter.column, Some(state.last_value))
        };
        setting.await.map_err(error_of)
    }

    /// Returns the state of a sequence.
    ///
    /// # Errors
    /// The user has no permission on all keys of the table.
    pub async fn sequence_state(
        &self,
        counter: Counter<'_>,
        transaction: Option<&Transaction>,
    ) -> Result<SequenceState> {
        let access = self.node.access();
        let has_other = |right| {
            access.signed_in().is_some_and(|it| it.prefixes(right, counter.table).contains(&""))
        };
        if ![Right::Write, Right::Manage].into_iter().any(has_other) {
            access.check_right_on(Right::Read, counter.table).map_err(definite)?;
        }
        let table = self.holder(counter, transaction).await?;
        let Counted { last_value, is_called } =
            self.node.typed_tables().counted(&table, counter.column).await.map_err(definite)?;
        Ok(SequenceState { last_value, is_called })
    }

    /// Returns the table of a sequence. The meta shard knows an identity that the transaction has
    /// added only once it has the table's draft.
    async fn holder(
        &self,
        counter: Counter<'_>,
        transaction: Option<&Transaction>,
    ) -> Result<Arc<Table>> {
        let Some((transaction, names)) = transaction.and_then(|it| Some((it, it.names()?))) else {
            return self.node.table(counter.table).await.map_err(definite);
        };
        let node = self.node.catalog().with_names(names);
        let table = node.table(counter.table).await.map_err(definite)?;
        transaction.install_draft(table.id).await?;
        Ok(table)
    }
}
