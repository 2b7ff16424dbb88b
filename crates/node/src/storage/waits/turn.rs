//! A request's side of the queue: waiting for its turn, and giving up its place afterward.

use std::sync::Arc;

use breccia_activity::trace;
use breccia_replication::{Proposal, ProposeError};
use breccia_types::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::queue::Ticket;
use super::{WaitError, Waits};

/// A request that the queue has accepted. Dropping one that is waiting withdraws it.
pub(super) enum Admission {
    Running(Turn),
    Waiting { since: Instant, turn: oneshot::Receiver<Result<Turn, WaitError>> },
}

/// A request that is running.
pub(crate) struct Turn {
    /// The request's commands, until they have outcomes.
    pub(super) proposal: Option<Proposal>,
    pub(super) place: Option<Place>,
    pub(super) waited_until: Option<Instant>,
}

/// Holds back later requests until it is dropped or swept.
pub(super) struct Place {
    pub(super) waits: Arc<Waits>,
    pub(super) ticket: Ticket,
}

/// Adds a wait to the trace of its request, even if that is canceled.
struct TracedWait {
    since: Instant,
    until: Option<Instant>,
}

impl Admission {
    pub(super) async fn turn(self) -> Result<Turn, WaitError> {
        match self {
            Self::Running(turn) => Ok(turn),
            Self::Waiting { since, turn } => {
                let traced = TracedWait { since, until: None };
                let turn = turn.await.unwrap_or(Err(WaitError::Log(ProposeError::Closed)))?;
                traced.end_at(turn.waited_until);
                Ok(turn)
            }
        }
    }

    pub(super) async fn outcomes(self) -> Result<Vec<Outcome>, WaitError> {
        let mut turn = self.turn().await?;
        let Some(proposal) = &mut turn.proposal else { return Ok(Vec::new()) };
        let outcomes = proposal.await;
        drop(turn.place.take());
        outcomes.map_err(WaitError::Log)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // A proposed prepare takes its locks even if its coordinator has stopped waiting.
        if let Some(place) = self.place.take()
            && let Some(proposal) = self.proposal.take()
        {
            let runtime = place.waits.runtime().clone();
            runtime.spawn(async move {
                let _ = proposal.await;
                drop(place);
            });
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.waits.state.write();
        state.queue.remove(self.ticket);
        if state.is_served {
            self.waits.changed.notify_one();
        }
    }
}

impl TracedWait {
    /// The wait must end before that for the log begins, or the trace keeps only the longer one.
    fn end_at(mut self, until: Option<Instant>) {
        self.until = until;
    }
}

impl Drop for TracedWait {
    fn drop(&mut self) {
        let until = self.until.unwrap_or_else(Instant::now);
        trace::on_waited_for_lock(self.since.into_std(), until.into_std());
    }
}
