//! Tells the leaders how the commands of a transaction relate to row locks.

use std::sync::Arc;
use std::time::Duration;

use breccia_ring::Placement;
use breccia_router::without_margin;
use breccia_shard::transactions::Attempt;
use breccia_shard::transactions::spills::SpillRef;
use breccia_transactions::{Cluster, Transaction, commit};
use breccia_types::edit::Edited;
use breccia_types::{Command, Level, NodeId, Outcome, RequestError, ShardId, Timestamp};

use tokio::time::{Instant, timeout_at};

use super::NodeCluster;
use super::locks::{LockError, Locks};
use super::row_locks::{Holder, RowLocks};
use crate::storage::row_locks::{Standing, UNLOCKED};
use crate::storage::waits::WAIT_MAX;

/// The ways in which a transaction treats row locks. `H` refers to its own.
#[derive(Clone, Copy)]
pub(crate) enum Sender<H = Arc<Holder>> {
    /// It locks its rows if another transaction has locked one, and so waits for its turn.
    Patient,
    /// It fails like a guard if another transaction has locked a row.
    Impatient,
    /// It is a step of a schema change, and ignores them.
    Exempt,
    /// It has locked its rows. With `releases`, its commit ends the locks.
    Holder { locks: H, releases: bool },
}

/// The cluster, as one coordinator sees it.
pub(super) struct Sending<'a> {
    pub(super) cluster: &'a NodeCluster,
    pub(super) sender: Sender,
}

/// Runs the coordinator of a transaction.
pub(super) async fn commit_as(
    locks: &Arc<Locks>,
    sender: Sender,
    transaction: Transaction,
) -> Result<Edited, RequestError> {
    let cluster = &*locks.cluster;
    if !matches!(sender, Sender::Patient) || !has_row_locks(cluster) {
        return commit(&Sending { cluster, sender }, transaction).await;
    }
    let deadline = Instant::now() + transaction.timeout;
    let result = commit(&Sending { cluster, sender: Sender::Impatient }, transaction.clone()).await;
    if !is_unlocked(&result) {
        return result;
    }
    Box::pin(lock_and_commit(locks, transaction, deadline)).await
}

/// A prepared part must never wait for an open transaction, so this waits before it prepares.
async fn lock_and_commit(
    locks: &Arc<Locks>,
    transaction: Transaction,
    deadline: Instant,
) -> Result<Edited, RequestError> {
    let cluster = &*locks.cluster;
    let left = || deadline.saturating_duration_since(Instant::now());
    let limit = transaction.lock_timeout.unwrap_or(WAIT_MAX);
    let until = Instant::now() + without_margin(left()).min(limit);
    loop {
        let own = RowLocks::new(Arc::clone(locks));
        match timeout_at(until, own.lock_steps(&transaction.steps)).await {
            Ok(Ok(())) if Instant::now() < until => {}
            Ok(Err(LockError::Deadlock | LockError::RowsLost)) => continue,
            Ok(Err(LockError::Request(error))) if !breccia_transactions::is_unknown(&error) => {
                return Err(error);
            }
            _ => {
                let slot = transaction.steps.first().map(|step| step.slot).unwrap_or_default();
                return Err(RequestError::LockTimeout {
                    shard: cluster.placement().shard_of(slot),
                });
            }
        }
        let sender = Sender::Holder { locks: own.holder(), releases: true };
        let lock_timeout = transaction.lock_timeout.filter(|limit| *limit < left());
        let attempt = Transaction { timeout: left(), lock_timeout, ..transaction.clone() };
        let result = commit(&Sending { cluster, sender }, attempt).await;
        own.release_all(result.is_ok());
        if !is_unlocked(&result) {
            return result;
        }
    }
}

const fn is_unlocked(result: &Result<Edited, RequestError>) -> bool {
    matches!(result, Err(RequestError::GuardFailed { index }) if *index == UNLOCKED as usize)
}

/// Until the cluster is upgraded, there are no row locks, and a leader may not know standings.
fn has_row_locks(cluster: &NodeCluster) -> bool {
    cluster.view.present().as_ref().is_some_and(|state| state.level == Level::KNOWN)
}

impl Sender {
    /// The spills whose rows the transaction sees.
    pub(super) fn spills(&self) -> Vec<SpillRef> {
        if let Self::Holder { locks, .. } = self { locks.spills() } else { Vec::new() }
    }
}

impl Sender<&RowLocks> {
    pub(super) fn to_shared(self) -> Sender {
        match self {
            Self::Patient => Sender::Patient,
            Self::Impatient => Sender::Impatient,
            Self::Exempt => Sender::Exempt,
            Self::Holder { locks, releases } => Sender::Holder { locks: locks.holder(), releases },
        }
    }
}

impl Sending<'_> {
    fn standing(&self, shard: ShardId) -> Option<Standing> {
        match &self.sender {
            Sender::Patient => None,
            Sender::Impatient => Some(Standing::Impatient),
            Sender::Exempt => has_row_locks(self.cluster).then_some(Standing::Exempt),
            Sender::Holder { locks, releases } => Some(locks.standing(shard, *releases)),
        }
    }
}

impl Cluster for Sending<'_> {
    fn node(&self) -> NodeId {
        self.cluster.node
    }

    fn placement(&self) -> Arc<Placement> {
        self.cluster.placement()
    }

    fn send(
        &self,
        shard: ShardId,
        mut command: Command,
        deadline: Duration,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send {
        if let Some(standing) = self.standing(shard) {
            command = standing.wrap(&command);
        }
        self.cluster.send(shard, command, deadline)
    }

    fn elapsed(&self) -> Duration {
        self.cluster.elapsed()
    }

    fn now(&self) -> Timestamp {
        self.cluster.now()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.cluster.sleep(duration)
    }

    fn random(&self) -> u64 {
        self.cluster.random()
    }

    fn begin(&self, attempt: &Attempt) {
        self.cluster.begin(attempt);
    }

    fn end(&self, attempt: &Attempt) {
        self.cluster.end(attempt);
    }

    fn is_working(&self, attempt: &Attempt) -> impl Future<Output = bool> + Send {
        self.cluster.is_working(attempt)
    }

    fn settle_later(&self, attempt: Attempt) {
        self.cluster.settle_later(attempt);
    }
}
