//! Commits buffered edits, with checks of the rows that the client has seen.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::route::slot_of;
use breccia_node::{StatementId, TableStep, TransactionSnapshot};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_reader::overlay::Seen;
use breccia_resources::memory::REQUEST_COPIES;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, RequestId, TableId};
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::{Buffer, Transaction, outgrown};
use crate::errors::definite;
use crate::{Request, Statements, error_of};

/// How long a failed commit waits for the current tables, which its retry needs.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

impl Statements {
    /// Commits a transaction, which must not be used again.
    ///
    /// # Errors
    /// After 40003, the transaction may have committed. After any other error, it has not.
    pub fn commit<'a>(
        &'a self,
        transaction: &'a Transaction,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(request.context().scope(async move {
            if transaction.has_defined() {
                return Box::pin(self.commit_definitions(transaction, request)).await;
            }
            let steps = request.interruptible(transaction.steps(None)).await?;
            transaction.commit(steps).await
        }))
    }
}

impl Transaction {
    /// Commits the edits of one table now, so that no rollback undoes them.
    pub(crate) async fn flush(&self, table: TableId) -> Result<()> {
        self.send(self.steps(Some(table)).await?, None).await?;
        self.discard(table);
        Ok(())
    }

    /// Returns the steps for one table or for all, once there is memory to send them.
    pub(super) async fn steps(&self, only: Option<TableId>) -> Result<Vec<TableStep>> {
        let mut steps = self.buffer.lock().steps(only);
        // A transaction that changes nothing takes effect at its snapshot.
        if self.has_snapshot()
            && !has_edits(&steps)
            && !self.buffer.lock().overlay.reads().has_locked()
        {
            steps.clear();
        }
        let bytes: usize = steps.iter().map(|it| it.step.bytes()).sum();
        self.reserve((REQUEST_COPIES - 1) * bytes).await?;
        Ok(steps)
    }

    /// Commits the last steps, which must be valid for the snapshot if there is one.
    pub(super) async fn commit(&self, steps: Vec<TableStep>) -> Result<()> {
        let snapshot = self.snapshot().filter(|_| !steps.is_empty());
        self.send(steps, snapshot.as_deref()).await
    }

    async fn send(
        &self,
        steps: Vec<TableStep>,
        snapshot: Option<&TransactionSnapshot>,
    ) -> Result<()> {
        let writes = has_edits(&steps);
        let sent = if let Some(snapshot) = snapshot {
            Box::pin(snapshot.commit(&self.node, steps)).await
        } else {
            let id = if writes { self.id_for(&steps) } else { None };
            self.node.transactions().edit(steps, id).await.map(drop)
        };
        let Err(error) = sent else { return Ok(()) };
        Err(match error {
            RequestError::GuardFailed { .. } => conflict("a concurrent update"),
            RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. } => {
                let _best_effort =
                    timeout(REFRESH_TIMEOUT, Box::pin(self.node.catalog().refresh_tables())).await;
                conflict("a concurrent change to a table")
            }
            RequestError::TransactionTooLarge { .. } => outgrown(),
            // The edits have succeeded on the rows of the snapshot.
            error @ RequestError::Violation(_) if snapshot.is_some() => {
                conflict("a concurrent update").with_detail(error_of(error).message())
            }
            error if writes => self.interpret(error_of(error)),
            error => definite(error),
        })
    }

    /// Lets a commit within one shard be repeated after a failover. Across shards, the coordinator
    /// asks the home for its decision, and an id would only cost a prepare.
    fn id_for(&self, steps: &[TableStep]) -> Option<StatementId> {
        let placement = self.node.placement();
        let shard_of = |it: &TableStep| {
            it.step.key().map(|key| placement.shard_of(slot_of(it.table.options.partition, key)))
        };
        let first = steps.first()?;
        let home = shard_of(first);
        if steps.iter().any(|it| shard_of(it) != home) {
            return None;
        }
        let id = StatementId::new(RequestId::new(rand::random()), &[]);
        Some(id.beside(&first.table, first.step.key()?))
    }

    /// A duplicate is a conflict if the transaction has acted on the absence of the other row.
    fn interpret(&self, error: Error) -> Error {
        if self.buffer.lock().has_arbitrated && error.state() == SqlState::UNIQUE_VIOLATION {
            return conflict("a concurrent insert").with_detail(error.message());
        }
        error
    }
}

impl Buffer {
    fn steps(&self, only: Option<TableId>) -> Vec<TableStep> {
        let is_wanted = |table: TableId| only.is_none_or(|only| only == table);
        let mut steps = Vec::new();
        for Seen { table, key, value } in self.overlay.reads().all() {
            let log = self.logs.get(&table.id);
            if is_wanted(table.id) && !log.is_some_and(|log| log.guards(&key, value.as_ref())) {
                let step = Step::Check { table: table.to_ref(), key, expected: value };
                steps.push(TableStep { table, step });
            }
        }
        for log in self.logs.values().filter(|log| is_wanted(log.table.id)) {
            let edits = log.edits().cloned().map(Step::Edit);
            steps.extend(edits.map(|step| TableStep { table: Arc::clone(&log.table), step }));
        }
        steps
    }
}

fn has_edits(steps: &[TableStep]) -> bool {
    steps.iter().any(|it| matches!(it.step, Step::Edit(_)))
}

pub(super) fn conflict(cause: &str) -> Error {
    let message = format!("could not serialize access due to {cause}");
    Error::new(SqlState::SERIALIZATION_FAILURE, message).with_hint("Run the transaction again.")
}
