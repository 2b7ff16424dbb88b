//! Keeps a replica running: opens it, and restarts it with exponential backoff after a failure,
//! until it has failed too often. Transient storage errors do not count as failures. A replica
//! that has diverged from its group is not restarted, because it would only find the same conflict.

use std::sync::Arc;
use std::time::Duration;

use breccia_store::transient_remedy;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::compaction::LogBudget;
use super::duties::Duties;
use super::opening::{NodeContext, OpenError};
use super::receive::PeerReceiver;
use super::replica::Replica;
use super::retention::{LogRetention, Retainer};
use super::shared::{GroupHealth, ReplicaShared};

/// Number of failures within [`FAILURES_WINDOW`] at which a replica is quarantined.
const FAILURES_MAX: usize = 5;
/// Period during which a failure counts.
const FAILURES_WINDOW: Duration = Duration::from_secs(600);
/// Time that a state machine has to finish its work when its replica is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum delay before a failed replica is restarted.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs one replica.
pub(crate) struct Supervisor {
    pub(crate) shared: Arc<ReplicaShared>,
    pub(crate) context: Arc<NodeContext>,
    pub(crate) receiver: Arc<PeerReceiver>,
    pub(crate) log_budget: Arc<LogBudget>,
    pub(crate) log_retention: Arc<LogRetention>,
}

enum RunOutcome {
    Closed,
    Failed(String),
}

impl Supervisor {
    /// Runs the replica until it is closed or quarantined. Sends the result of the first attempt to
    /// open it to `first`.
    pub(crate) async fn run(self, first: oneshot::Sender<Result<(), OpenError>>) {
        let mut first = Some(first);
        let mut failures = Vec::new();
        loop {
            let opened = self.open().await;
            if let Some(first) = first.take() {
                let _ = first.send(opened.as_ref().map(|_| ()).map_err(OpenError::clone));
            }
            let reason = match opened {
                Ok(replica) => match self.watch(replica).await {
                    RunOutcome::Closed => break,
                    RunOutcome::Failed(reason) => reason,
                },
                Err(error) => error.to_string(),
            };
            if self.shared.is_diverged() {
                self.shared.closed().await;
                break;
            }
            failures.retain(|at: &Instant| at.elapsed() < FAILURES_WINDOW);
            if transient_remedy(&reason).is_none() {
                failures.push(Instant::now());
            }
            if !self.pause(reason, failures.len()).await {
                break;
            }
        }
        self.shared.set_health(GroupHealth::Closed);
    }

    async fn open(&self) -> Result<Arc<Replica>, OpenError> {
        let replica = self.context.open(&self.shared).await?;
        self.shared.set_replica(Some(Arc::clone(&replica)));
        self.shared.set_health(GroupHealth::Running);
        let retainer = Retainer::new(Arc::clone(&self.log_retention), self.shared.shard);
        self.receiver.host(Arc::clone(&replica), Duties::new(self.log_budget.share(), retainer));
        // A group of one need not wait for the next tick.
        replica.tick();
        Ok(replica)
    }

    /// Waits for the end of a run.
    async fn watch(&self, replica: Arc<Replica>) -> RunOutcome {
        let mut ended = replica.ended.subscribe();
        let ended = tokio::select! {
            () = self.shared.closed() => RunOutcome::Closed,
            reason = ended.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone());
                let unknown = || "it stopped unexpectedly".to_owned();
                RunOutcome::Failed(reason.unwrap_or_else(unknown))
            }
        };
        self.receiver.forget(self.shared.shard);
        self.shared.set_replica(None);
        let closing = replica.close();
        tokio::pin!(closing);
        if matches!(ended, RunOutcome::Failed(_)) {
            // The replica cannot be restarted until this run has closed.
            tokio::select! {
                () = &mut closing => return ended,
                () = self.shared.closed() => {}
            }
        }
        if tokio::time::timeout(CLOSE_TIMEOUT, closing).await.is_err() {
            tracing::error!(shard = %self.shared.shard, "the state machine did not stop in time");
        }
        ended
    }

    /// Waits before the next attempt. Returns `false` if the replica must not be restarted.
    async fn pause(&self, reason: String, failures: usize) -> bool {
        let ReplicaShared { shard, id, .. } = *self.shared;
        if failures >= FAILURES_MAX {
            tracing::error!(%shard, replica = %id, %reason, failures, "quarantining the replica");
            self.shared.set_health(GroupHealth::Quarantined { reason });
            self.shared.closed().await;
            return false;
        }
        tracing::warn!(%shard, replica = %id, %reason, failures, "restarting the replica");
        self.shared.set_health(GroupHealth::Restarting { reason, failures });
        let doublings = u32::try_from(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        let factor = 2_u32.saturating_pow(doublings);
        let pause = self.shared.timing.restart_pause.saturating_mul(factor).min(PAUSE_MAX);
        tokio::select! {
            () = tokio::time::sleep(pause) => true,
            () = self.shared.closed() => false,
        }
    }
}
