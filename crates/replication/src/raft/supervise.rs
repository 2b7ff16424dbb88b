//! Keeps a replica running: opens it, and starts it again with growing pauses when it failed, until
//! it has failed too often. Transient storage errors do not count as failures.

use std::sync::Arc;
use std::time::Duration;

use breccia_store::transient_remedy;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::compaction::LogBudget;
use super::duties::Duties;
use super::opening::{OpenError, Surroundings};
use super::receive::Receiver;
use super::replica::Replica;
use super::shared::{GroupHealth, Shared};

/// Failures within [`FAILURES_WINDOW`] after which a replica is given up.
const FAILURES_MAX: usize = 5;
/// How long a failure counts.
const FAILURES_WINDOW: Duration = Duration::from_secs(600);
/// How long a state machine may take to finish what it does when its replica is closed.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);
/// The longest pause before a failed replica is started again.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs one replica.
pub(crate) struct Supervisor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) around: Arc<Surroundings>,
    pub(crate) receiver: Arc<Receiver>,
    pub(crate) log_budget: Arc<LogBudget>,
}

enum Ended {
    Closed,
    Failed(String),
}

impl Supervisor {
    /// Runs the replica until it is closed or given up. Tells `first` how the first attempt
    /// to open it went.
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
                    Ended::Closed => break,
                    Ended::Failed(reason) => reason,
                },
                Err(error) => error.to_string(),
            };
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
        let replica = self.around.open(&self.shared).await?;
        self.shared.set_replica(Some(Arc::clone(&replica)));
        self.shared.set_health(GroupHealth::Running);
        self.receiver.host(Arc::clone(&replica), Duties::new(self.log_budget.share()));
        // A group of one need not wait for the next tick.
        replica.tick();
        Ok(replica)
    }

    /// Waits for the end of a run.
    async fn watch(&self, replica: Arc<Replica>) -> Ended {
        let mut ended = replica.ended.subscribe();
        let ended = tokio::select! {
            () = self.shared.closed() => Ended::Closed,
            reason = ended.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone());
                Ended::Failed(reason.unwrap_or_else(|| "its run is gone".to_owned()))
            }
        };
        self.receiver.forget(self.shared.shard);
        self.shared.set_replica(None);
        let closing = replica.close();
        tokio::pin!(closing);
        if matches!(ended, Ended::Failed(_)) {
            // Before it has ended it cannot be started again.
            tokio::select! {
                () = &mut closing => return ended,
                () = self.shared.closed() => {}
            }
        }
        if tokio::time::timeout(CLOSE_PATIENCE, closing).await.is_err() {
            tracing::error!(shard = %self.shared.shard, "the state machine hangs");
        }
        ended
    }

    /// Waits before the next attempt. `false` if there shall be none.
    async fn pause(&self, reason: String, failures: usize) -> bool {
        let Shared { shard, id, .. } = *self.shared;
        if failures >= FAILURES_MAX {
            tracing::error!(%shard, replica = %id, %reason, failures, "the replica is given up");
            self.shared.set_health(GroupHealth::Quarantined { reason });
            self.shared.closed().await;
            return false;
        }
        tracing::warn!(%shard, replica = %id, %reason, failures, "the replica is started again");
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
