//! Runs transactions across tables and shards.
//!
//! The protocol is in `breccia-transactions`, and the rules of a shard are in `breccia-shard`.
//! This module checks a transaction (`validation.rs`), runs its coordinator (`coordinators.rs`) over
//! the router (`cluster.rs`), and ends what other coordinators have abandoned (`resolver.rs`).

pub(crate) mod advisory;
mod cluster;
mod coordinators;
mod edits;
mod liveness;
pub(crate) mod locks;
mod popularity;
mod resolver;
pub(crate) mod row_locks;
mod schedule;
mod sender;
pub(crate) mod status;
#[cfg(test)]
mod tests;
pub(crate) mod unique;
mod validation;
mod verdicts;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use breccia_activity::trace;
use breccia_shard::transactions::Attempt;
use breccia_transactions::Spilled;
use breccia_types::limits::SWITCHES_MAX;
use breccia_types::lock::Lock;
use breccia_types::transaction::{Committed, Step};
use breccia_types::{Command, Outcome, RequestError, RequestId, ShardId, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

pub(crate) use self::cluster::NodeCluster;
pub(crate) use self::coordinators::Coordinators;
pub use self::edits::StatementId;
pub(crate) use self::liveness::Liveness;
pub(crate) use self::resolver::Resolver;
pub(crate) use self::sender::Sender;
pub use self::status::{StoredTransactions, TransactionMetrics};
pub use self::verdicts::Verdict;
use crate::base::context;
use crate::base::reasons::Reasons;

/// A command of a transaction, with its table.
#[derive(Debug, Clone)]
pub struct TableStep {
    /// The table.
    pub table: Arc<Table>,
    /// The command, which must refer to that table.
    pub step: Step,
}

/// Commits transactions with the permissions of a node handle; see
/// [`Node::transactions`](crate::Node::transactions).
#[derive(Clone, Copy)]
pub struct Transactions<'a> {
    pub(crate) caller: &'a dyn Caller,
    pub(crate) handle: &'a Handle,
    pub(crate) sender: Sender<&'a row_locks::RowLocks>,
    pub(crate) spilled: Option<&'a Spilled>,
    pub(crate) trusted: &'a [breccia_types::TableId],
    pub(crate) verdict: Option<&'a Verdict>,
}

/// The state of a node's transactions.
pub(crate) struct Handle {
    pub(crate) cluster: Arc<NodeCluster>,
    pub(crate) coordinators: Coordinators,
    pub(crate) resolver: Resolver,
    pub(crate) locks: Arc<locks::Locks>,
}

/// The tables and the permissions of the client that has sent a transaction.
pub(crate) trait Caller: Sync {
    /// Returns the table that this node knows by this name, once its predecessors are fenced.
    fn table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>>;

    /// Returns the client's name, if it has signed in.
    fn user(&self) -> Option<&str>;

    /// Returns what the client may learn about failures.
    fn reasons(&self) -> Reasons;

    /// Catches up with the meta shard.
    fn refresh(&self) -> BoxFuture<'_, Result<(), RequestError>>;

    /// Checks that the client has the permissions for a step.
    fn check_permission(&self, table: &Table, step: &Step) -> Result<(), RequestError>;

    /// Checks that the client may write at least some keys of a table.
    fn check_writer(&self, table: &str) -> Result<(), RequestError>;

    /// Checks a step against the limits of a row and the table's kind.
    fn check_row(&self, table: &Table, step: &Step) -> Result<(), RequestError>;
}

/// Builds the command at a position for the table that has its name.
type BuildStep<'a> = dyn Fn(usize, &Table) -> Result<Step, RequestError> + Sync + 'a;

impl<'a> Transactions<'a> {
    /// Applies all writes or none. If the cluster already knows `request_id`, it returns the
    /// original outcome. If the future is dropped, the transaction may still commit.
    ///
    /// # Errors
    /// [`RequestError::GuardFailed`], [`RequestError::TransactionTooLarge`],
    /// [`RequestError::LockTimeout`], [`RequestError::InCommand`], or as
    /// [`Node::write`](crate::Node::write). After an error that leaves the outcome of a write open,
    /// such as [`RequestError::OutcomeUnknown`], retry with the same request id.
    pub fn commit(
        self,
        steps: Vec<TableStep>,
        request_id: Option<RequestId>,
    ) -> BoxFuture<'a, Result<Committed, RequestError>> {
        Box::pin(async move {
            let mut outcome = self.handle.coordinators.outcomes.begin();
            outcome.end(self.commit_once(steps, request_id, context::write_deadline()).await)
        })
    }

    /// Like [`Transactions::commit`], for tables that are given by name: `tables` has the name for
    /// each command, and `step` builds the command at a position. If a table turns out to be
    /// dropped or replaced, the commands are built again for the tables that have the names now.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`], any error of `step`, or as [`Transactions::commit`].
    pub fn commit_named(
        self,
        tables: &'a [&'a str],
        step: &'a BuildStep<'a>,
        request_id: Option<RequestId>,
    ) -> BoxFuture<'a, Result<Committed, RequestError>> {
        let committing = async move {
            let deadline = context::write_deadline();
            let mut switches = 0;
            loop {
                let steps = self.look_up(tables, step).await?;
                match self.commit_once(steps, request_id, deadline).await {
                    // After a rollback, even an attempt on the same table can succeed.
                    Err(RequestError::TableDropped { .. }) if switches < SWITCHES_MAX => {
                        switches += 1;
                        self.caller.refresh().await?;
                    }
                    result => return result,
                }
            }
        };
        Box::pin(async move {
            let mut outcome = self.handle.coordinators.outcomes.begin();
            outcome.end(committing.await)
        })
    }

    /// Looks up each name once, so that a concurrent publish cannot divide its commands between two
    /// tables.
    async fn look_up(
        self,
        names: &[&str],
        build: &BuildStep<'_>,
    ) -> Result<Vec<TableStep>, RequestError> {
        let mut tables: BTreeMap<&str, Arc<Table>> = BTreeMap::new();
        let mut steps = Vec::with_capacity(names.len());
        for (index, name) in names.iter().enumerate() {
            let locate = |error| validation::in_command(index, error);
            let table = if let Some(known) = tables.get(name) {
                Arc::clone(known)
            } else {
                // The lookup of a Redis database would create it.
                validation::check_name(name).map_err(locate)?;
                let table = self.caller.table(name).await?;
                tables.insert(name, Arc::clone(&table));
                table
            };
            steps.push(TableStep { step: build(index, &table).map_err(locate)?, table });
        }
        Ok(steps)
    }

    async fn commit_once(
        self,
        mut steps: Vec<TableStep>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<Committed, RequestError> {
        let view = &self.handle.cluster.view;
        for TableStep { table, step } in &mut steps {
            view.spelling(table.id).step(step);
        }
        validation::check(self.caller, view, &steps)?;
        if let Some(TableStep { table, step }) = steps.first() {
            trace::name(&table.name, step.key().map(Bytes::as_ref), true);
        }
        let committed = self.handle.coordinators.run(steps, request_id, deadline).await;
        committed.map_err(|error| self.caller.reasons().of(error))
    }

    /// Returns the counters of this node, and the state of the shards that it leads.
    #[must_use]
    pub fn metrics(self) -> TransactionMetrics {
        TransactionMetrics::of(self.handle)
    }

    /// Counts up to `max` markers in the shards that this node leads. May block on the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn markers(self, max: u64) -> u64 {
        status::led_markers(&self.handle.cluster, max)
    }

    /// Counts the records of transactions in all replicas on this node.
    ///
    /// # Errors
    /// [`RequestError::Storage`].
    #[doc(hidden)]
    pub fn stored(self) -> BoxFuture<'a, Result<StoredTransactions, RequestError>> {
        let cluster = Arc::clone(&self.handle.cluster);
        Box::pin(async move {
            let counting = tokio::task::spawn_blocking(move || StoredTransactions::of(&cluster));
            counting.await.map_err(RequestError::internal)?
        })
    }

    /// Appends one command to the log of exactly this shard, for tests. Nothing is checked.
    ///
    /// # Errors
    /// Any error of routing a write.
    #[doc(hidden)]
    pub fn send_raw(
        self,
        shard: ShardId,
        command: Command,
    ) -> BoxFuture<'a, Result<Outcome, RequestError>> {
        let cluster = &self.handle.cluster;
        Box::pin(async move { cluster.write(shard, command, context::write_deadline()).await })
    }

    /// Makes this node report that it works on an attempt until the result is dropped, for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn hold(self, attempt: &Attempt) -> impl Send + Sync + use<> {
        self.handle.cluster.liveness.begin(attempt);
        Held { cluster: Arc::downgrade(&self.handle.cluster), attempt: *attempt }
    }

    /// Returns the locks that this node's clients hold or wait for, for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn locks(self) -> Vec<Lock> {
        self.handle.locks.local()
    }

    /// Forgets the row locks in the shards that this node leads, as a failover does, for tests.
    #[doc(hidden)]
    pub fn lose_row_locks(self) {
        for shard in self.handle.cluster.shards.load().values() {
            for owner in shard.row_owners(Instant::now()) {
                shard.revoke_rows(owner, true);
            }
        }
    }

    /// Stops or resumes the resolution of abandoned transactions on this node, for tests.
    #[doc(hidden)]
    pub fn pause_resolver(self, is_paused: bool) {
        self.handle.resolver.pause(is_paused);
    }
}

impl Handle {
    pub(crate) fn resolver(&self) -> Resolver {
        self.resolver.clone()
    }
}

struct Held {
    cluster: Weak<NodeCluster>,
    attempt: Attempt,
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.liveness.end(&self.attempt);
        }
    }
}
