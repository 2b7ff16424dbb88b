//! The inputs of one execution of a statement, and its means to compute and to wait.

use std::sync::Arc;

use breccia_node::passes::PassRequest;
use breccia_node::{LockOptions, RequestContext, StatementId};
use breccia_postgres_dialect::write::{Host, Work, WriteOptions};
use breccia_postgres_dialect::{Budget, Scope};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_resources::memory::{Account, Reservation};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::Transaction;

/// One execution of a statement.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The connection or the API call that has sent the statement.
    pub host: &'a dyn Host,
    /// The values of the statement's parameters.
    pub parameters: &'a Arc<[Value]>,
    /// The account to which the statement's memory is charged.
    pub account: &'a Account,
    /// The settings that affect writes.
    pub options: WriteOptions,
    /// The id under which a retry gets the first result.
    pub id: Option<StatementId>,
    /// The same id, under which a retry finds the pass that the statement has started.
    pub pass: Option<PassRequest>,
    /// The transaction that buffers the statement, or `None` if it commits by itself.
    pub transaction: Option<&'a Arc<Transaction>>,
    /// Stops the statement, unless it is committing. The caller must still await the result.
    pub cancel: &'a CancellationToken,
}

impl Request<'_> {
    /// Returns the context in which the statement must run.
    pub(crate) fn context(self) -> RequestContext {
        RequestContext::current().with_lock_timeout(self.options.lock_timeout)
    }

    /// Returns the settings for locks that are taken at a stamp, and whose rows are not read.
    pub(crate) fn lock_options(self, stamp: u64) -> LockOptions {
        let process_id = self.host.scope().session.process_id();
        LockOptions {
            stamp,
            process_id,
            timeout: self.options.lock_timeout,
            ..LockOptions::default()
        }
    }

    /// Takes the snapshot of the statement's transaction, if it still needs one.
    pub(crate) async fn take_snapshot(self) -> Result<()> {
        match self.transaction.filter(|transaction| transaction.has_snapshot()) {
            Some(transaction) => self.interruptible(transaction.take_snapshot()).await,
            None => Ok(()),
        }
    }

    /// Runs `work` on one of the host's worker threads.
    pub(crate) async fn compute<T: Send + 'static>(
        self,
        work: impl FnOnce(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = oneshot::channel();
        let work: Work = Box::new(move |scope, budget| {
            sender.send(work(scope, budget)?).map_err(|_| canceled())
        });
        self.interruptible(self.host.compute(work)).await?;
        receiver.await.map_err(Error::internal)
    }

    /// Drops `future` and fails with 57014 if the statement is canceled.
    pub(crate) async fn interruptible<T>(
        self,
        future: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            () = self.cancel.cancelled() => Err(canceled()),
            result = future => result,
        }
    }
}

pub(crate) fn canceled() -> Error {
    Error::new(SqlState::QUERY_CANCELED, "canceling statement due to user request")
}

/// Reserves `bytes` more, and waits a limited time for them if necessary.
pub(crate) async fn grow(memory: &Reservation, bytes: usize) -> Result<()> {
    memory.grow(bytes).await.map_err(|error| Error::new(SqlState::OUT_OF_MEMORY, error.to_string()))
}
