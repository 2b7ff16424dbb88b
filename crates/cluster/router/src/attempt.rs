//! Pure logic that decides whether a failed attempt may be retried.
//!
//! The decision depends on whether the attempt may have taken effect. If it cannot have, a retry is
//! safe. If it may have, a retry is safe only for a request that can be executed twice, and no
//! later error may claim that the request had no effect.

use breccia_transport::TransportError;
use breccia_types::{NodeId, Outcome, Rejected, RequestError, ShardId};
use bytes::Bytes;
use thiserror::Error;

use crate::router::ShardRequest;
use crate::wire::Repetition;

/// The successful response to a request for one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ShardResponse {
    /// The response to a write.
    Outcomes(Vec<Outcome>),
    /// The response to a read or to a route method.
    Bytes(Bytes),
}

/// The result of one attempt, or of all attempts in a round.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum AttemptResult {
    /// The request succeeded.
    Answered {
        /// The node that executed the request.
        by: NodeId,
        /// The node's response.
        answer: ShardResponse,
    },
    /// The request failed with an error for the client.
    Failed(RequestError),
    /// The request had no effect.
    NotDone(Obstacle),
    /// The request may or may not have taken effect.
    Unknown,
}

/// Why an attempt had no effect. The messages follow the name of the shard, to which "its" refers.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Obstacle {
    #[error("none of its replicas is known")]
    Unplaced,
    #[error("its leader is not known")]
    Leaderless,
    #[error("lost contact with the node that received the request")]
    Lost,
    #[error("it has been split")]
    Split,
    #[error("{node} is not its leader")]
    NotLeader { node: NodeId },
    #[error("{node}: {reason}")]
    NotNow { node: NodeId, reason: String },
    #[error(transparent)]
    Transport(#[from] TransportError),
}

impl Obstacle {
    /// Whether a replica itself rejected the request. A stale read reports this obstacle in
    /// preference to others, because the age of the replica is more useful to the client than the
    /// fact that the other replicas are down.
    pub(crate) const fn is_rejection(&self) -> bool {
        matches!(self, Self::NotNow { .. })
    }

    /// Replaces this obstacle with a later one, unless it explains better why the request failed.
    pub(crate) fn update(&mut self, later: Self, is_stale_read: bool) {
        if !(is_stale_read && self.is_rejection()) || later.is_rejection() {
            *self = later;
        }
    }

    /// The error for the client when there is no time left for a retry. The `assurance` tells the
    /// client what it can rely on if it retries.
    fn into_error(self, shard: ShardId, assurance: &str) -> RequestError {
        match self {
            Self::Transport(TransportError::Busy { .. }) => RequestError::Busy { shard },
            obstacle => {
                let reason = format!("{obstacle}; {assurance}");
                RequestError::ShardUnavailable { shard, reason }
            }
        }
    }
}

const fn is_put_off(outcome: &Outcome) -> bool {
    matches!(outcome, Err(Rejected::TooMuch { .. }))
}

const fn is_locked(outcome: &Outcome) -> bool {
    matches!(outcome, Err(Rejected::Locked { .. }))
}

/// The combined result of a request's attempts so far.
#[derive(Debug)]
pub(crate) struct RetryState {
    shard: ShardId,
    repetition: Repetition,
    /// Whether an attempt may have taken effect.
    is_uncertain: bool,
    is_stale_read: bool,
    obstacle: Obstacle,
}

impl RetryState {
    pub(crate) const fn new(shard: ShardId, repetition: Repetition) -> Self {
        let obstacle = Obstacle::Unplaced;
        Self { shard, repetition, is_uncertain: false, is_stale_read: false, obstacle }
    }

    pub(crate) fn of(request: &ShardRequest) -> Self {
        Self { is_stale_read: request.is_stale(), ..Self::new(request.shard, request.repetition()) }
    }

    /// The state with which the request continues in a successor of its shard.
    pub(crate) fn moved(&self, shard: ShardId) -> Self {
        Self { shard, obstacle: Obstacle::Leaderless, ..*self }
    }

    /// Records an attempt. Returns the final result, or `None` if a retry is allowed.
    pub(crate) fn after(
        &mut self,
        attempt: AttemptResult,
    ) -> Option<Result<ShardResponse, RequestError>> {
        match attempt {
            // A lock says nothing about an earlier attempt. Retrying would amount to waiting for
            // the lock, which could deadlock a transaction that holds other locks.
            AttemptResult::Answered { answer: ShardResponse::Outcomes(outcomes), .. }
                if self.is_uncertain && outcomes.iter().any(is_locked) =>
            {
                Some(Err(RequestError::OutcomeUnknown { shard: self.shard }))
            }
            // The command was rejected before its request id was looked up, so an earlier attempt
            // may still have been applied.
            AttemptResult::Answered { by, answer: ShardResponse::Outcomes(outcomes) }
                if self.is_uncertain && outcomes.iter().any(is_put_off) =>
            {
                let reason = "the log entry reached its limits before the command ran".to_owned();
                self.obstacle = Obstacle::NotNow { node: by, reason };
                None
            }
            AttemptResult::Answered { answer, .. } => Some(Ok(answer)),
            AttemptResult::Failed(error) => Some(Err(self.without_false_certainty(error))),
            AttemptResult::NotDone(obstacle) => {
                self.obstacle.update(obstacle, self.is_stale_read);
                None
            }
            AttemptResult::Unknown if self.repetition == Repetition::Harmful => {
                Some(Err(RequestError::OutcomeUnknown { shard: self.shard }))
            }
            AttemptResult::Unknown => {
                self.is_uncertain = true;
                self.obstacle.update(Obstacle::Lost, self.is_stale_read);
                None
            }
        }
    }

    /// The error to return when a retry is allowed but will not be made.
    pub(crate) fn give_up(self) -> RequestError {
        let assurance = match self.is_uncertain {
            true => "the request is safe to retry",
            false => "the request had no effect, so it is safe to retry",
        };
        let error = self.obstacle.clone().into_error(self.shard, assurance);
        self.without_false_certainty(error)
    }

    /// Prevents the error of a later attempt from implying that an earlier attempt had no effect.
    fn without_false_certainty(&self, error: RequestError) -> RequestError {
        match error {
            RequestError::DeadlineExceeded => error,
            _ if self.is_uncertain && self.repetition == Repetition::Recognised => {
                RequestError::OutcomeUnknown { shard: self.shard }
            }
            error => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ServiceId;

    use super::*;

    const SHARD: ShardId = ShardId::new(3);
    const NODE: NodeId = NodeId::new(2);

    fn not_done() -> AttemptResult {
        AttemptResult::NotDone(Obstacle::NotLeader { node: NODE })
    }

    fn unknown() -> Option<Result<ShardResponse, RequestError>> {
        Some(Err(RequestError::OutcomeUnknown { shard: SHARD }))
    }

    #[test]
    fn what_was_not_done_may_be_tried_again_and_the_last_obstacle_is_told() {
        for repetition in [Repetition::Harmless, Repetition::Recognised, Repetition::Harmful] {
            let mut progress = RetryState::new(SHARD, repetition);
            assert_eq!(progress.after(not_done()), None);
            let RequestError::ShardUnavailable { shard, reason } = progress.give_up() else {
                panic!("another error");
            };
            assert_eq!(shard, SHARD);
            assert_eq!(
                reason,
                "n2 is not its leader; the request had no effect, so it is safe to retry"
            );
        }
        let mut progress = RetryState::new(SHARD, Repetition::Harmful);
        let busy = Obstacle::from(TransportError::Busy { node: NODE });
        assert_eq!(progress.after(AttemptResult::NotDone(busy)), None);
        assert_eq!(progress.give_up(), RequestError::Busy { shard: SHARD });
    }

    #[test]
    fn an_unknown_outcome_ends_what_must_not_be_done_twice() {
        let after = |repetition| RetryState::new(SHARD, repetition).after(AttemptResult::Unknown);
        assert_eq!(after(Repetition::Harmful), unknown());
        assert_eq!(after(Repetition::Recognised), None);
        assert_eq!(after(Repetition::Harmless), None);
    }

    #[test]
    fn a_lock_is_reported_only_if_no_earlier_attempt_may_have_been_applied() {
        let locked = Err(Rejected::Locked { service: ServiceId::new(1) });
        let answer = ShardResponse::Outcomes(vec![Ok(Bytes::new()), locked]);
        let attempt = AttemptResult::Answered { by: NODE, answer: answer.clone() };
        let mut progress = RetryState::new(SHARD, Repetition::Recognised);
        assert_eq!(progress.after(attempt.clone()), Some(Ok(answer)));
        assert_eq!(progress.after(AttemptResult::Unknown), None);
        assert_eq!(progress.after(attempt), unknown());
    }

    #[test]
    fn a_read_never_ends_with_an_unknown_outcome() {
        let mut progress = RetryState::new(SHARD, Repetition::Harmless);
        assert_eq!(progress.after(AttemptResult::Unknown), None);
        assert!(matches!(progress.give_up(), RequestError::ShardUnavailable { .. }));
    }

    #[test]
    fn after_an_unknown_outcome_no_error_claims_that_nothing_was_done() {
        let uncertain = || {
            let mut progress = RetryState::new(SHARD, Repetition::Recognised);
            assert_eq!(progress.after(AttemptResult::Unknown), None);
            progress
        };
        let busy = RequestError::Busy { shard: SHARD };
        assert_eq!(uncertain().after(AttemptResult::Failed(busy.clone())), unknown());
        let late = RequestError::DeadlineExceeded;
        assert_eq!(uncertain().after(AttemptResult::Failed(late.clone())), Some(Err(late)));
        let mut progress = uncertain();
        assert_eq!(progress.after(not_done()), None);
        assert_eq!(progress.give_up(), RequestError::OutcomeUnknown { shard: SHARD });
        let service = ServiceId::new(1);
        let put_off = ShardResponse::Outcomes(vec![Err(Rejected::TooMuch { service })]);
        let put_off = || AttemptResult::Answered { by: NODE, answer: put_off.clone() };
        let mut progress = uncertain();
        assert_eq!(progress.after(put_off()), None);
        assert_eq!(progress.give_up(), RequestError::OutcomeUnknown { shard: SHARD });
        let mut certain = RetryState::new(SHARD, Repetition::Recognised);
        assert!(matches!(certain.after(put_off()), Some(Ok(_))));
        assert_eq!(certain.after(AttemptResult::Failed(busy.clone())), Some(Err(busy)));
    }
}
