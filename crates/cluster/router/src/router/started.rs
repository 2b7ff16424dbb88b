//! A write in two steps, so that its usual case needs none of the machinery for retries.

use breccia_types::{Command, Outcome, RequestError, ShardId, Slot};
use futures::FutureExt;
use tokio::time::Instant;

use super::rounds::LocalAttempt;
use super::{Followed, Router, ShardRequest, internal_error};
use crate::attempt::ShardResponse;
use crate::wire::Body;

/// A write that has been offered to the local replica.
#[must_use = "pass the write to `Router::finish_write` unless it has succeeded"]
pub struct StartedWrite {
    request: ShardRequest,
    commands: usize,
    attempt: Option<LocalAttempt>,
}

impl StartedWrite {
    /// Whether the commands were queued on the local replica, so that later commands take effect
    /// after them.
    #[must_use]
    pub const fn is_queued(&self) -> bool {
        matches!(self.attempt, Some(LocalAttempt::Outcomes(_)))
    }

    /// Sets the deadline for the outcomes. If the commands are waiting for locks, they still enter
    /// the log only before the deadline with which the write was started.
    pub const fn set_deadline(&mut self, deadline: Instant) {
        self.request.deadline = deadline;
    }

    /// Waits for the local replica, without a deadline. Returns the outcomes if the write has
    /// succeeded there, in which case it must not be used again. Cancel-safe.
    pub async fn local_outcomes(&mut self) -> Option<Result<Vec<Outcome>, RequestError>> {
        let Some(LocalAttempt::Outcomes(queued)) = &mut self.attempt else { return None };
        match queued.await {
            Ok(outcomes) => Some(one_each(outcomes, self.commands)),
            Err(error) => {
                self.attempt = Some(LocalAttempt::Refused(error));
                None
            }
        }
    }
}

impl Router {
    /// The first step of [`Router::write_to_slots`], which queues the commands if this node leads
    /// the shard.
    pub fn start_write(
        &self,
        shard: ShardId,
        (commands, slots): (Vec<Command>, Vec<Option<Slot>>),
        deadline: Instant,
    ) -> StartedWrite {
        let count = commands.len();
        let request = ShardRequest::new(shard, Body::Write { commands }, deadline);
        let request = ShardRequest { slots, ..request };
        StartedWrite { attempt: self.start(&request), request, commands: count }
    }

    /// The second step of [`Router::write_to_slots`], which forwards and retries the write until
    /// its deadline.
    ///
    /// # Errors
    /// See [`Router::write`].
    pub fn finish_write(
        &self,
        StartedWrite { request, commands, attempt }: StartedWrite,
        followed: Followed,
    ) -> impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<> {
        // An `async` block would hold the future twice, and every write would copy both.
        self.finish(request, attempt, followed).map(move |response| match response? {
            ShardResponse::Outcomes(outcomes) => one_each(outcomes, commands),
            ShardResponse::Bytes(_) => {
                Err(internal_error("a write received the response to a read".to_owned()))
            }
        })
    }
}

fn one_each(outcomes: Vec<Outcome>, commands: usize) -> Result<Vec<Outcome>, RequestError> {
    match outcomes.len() {
        count if count == commands => Ok(outcomes),
        count => Err(internal_error(format!("received {count} outcomes for {commands} commands"))),
    }
}
