//! Forwards a request to another node, and learns about the leader from the response.

use breccia_activity::trace;
use breccia_transport::{Call, TransportError};
use breccia_types::{NodeId, RequestError, ShardId};
use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::attempt::{AttemptResult, Obstacle, ShardResponse};
use crate::metrics::count;
use crate::receive::METHOD;
use crate::route::{Hint, Journey};
use crate::router::{RouterState, ShardRequest};
use crate::wire::{ForwardedReply, ForwardedRequest, Repetition};

impl RouterState {
    pub(crate) async fn forward(
        &self,
        to: NodeId,
        hops_left: u8,
        request: &ShardRequest,
        journey: &Journey,
    ) -> AttemptResult {
        let began = Instant::now();
        let time_left = request.deadline.saturating_duration_since(began);
        if time_left.is_zero() {
            return AttemptResult::Failed(RequestError::DeadlineExceeded);
        }
        count(&self.counters.forwards);
        let mut visited = match journey {
            Journey::Starts => Vec::with_capacity(1),
            Journey::Forwarded { visited, .. } => {
                count(&self.counters.hops);
                visited.clone()
            }
        };
        visited.push(self.node);
        let forwarded = ForwardedRequest {
            epoch: self.placements.borrow().epoch(request.shard),
            shard: request.shard,
            hops_left,
            visited,
            time_left,
            body: request.body.clone(),
        };
        let call =
            Call { method: METHOD, body: self.stamped(forwarded.encode()), timeout: time_left };
        let waiting = trace::wait_for_peer(began.into_std());
        let replied = timeout_at(request.deadline, self.transport.call(to, call)).await;
        let ended = Instant::now();
        let took = ended - began;
        // The other node keeps the stages only of slow requests, so no other needs a fingerprint.
        match self.activity.get().is_some_and(|activity| activity.slow.is_slow(took)) {
            true => waiting.end_slow(took, trace::fingerprint(&forwarded.encode())),
            false => waiting.end_fast(took),
        }
        let attempt = match replied {
            Err(_) => AttemptResult::Failed(RequestError::DeadlineExceeded),
            Ok(Ok(reply)) => self.on_reply(to, request, reply),
            Ok(Err(error)) => self.on_transport_error(to, request, error),
        };
        if let AttemptResult::Answered { by, .. } = attempt
            && !request.is_stale()
        {
            self.leaders.show(request.shard, Hint { leader: by, epoch: forwarded.epoch }, ended);
        }
        attempt
    }

    fn on_reply(&self, from: NodeId, request: &ShardRequest, reply: Bytes) -> AttemptResult {
        self.suspects.clear(from);
        match ForwardedReply::decode(self.received(reply)) {
            Ok(ForwardedReply::Outcomes { by, outcomes }) => {
                AttemptResult::Answered { by, answer: ShardResponse::Outcomes(outcomes) }
            }
            Ok(ForwardedReply::Bytes { by, bytes }) => {
                AttemptResult::Answered { by, answer: ShardResponse::Bytes(bytes) }
            }
            Ok(ForwardedReply::WrongOwner { leader, epoch }) => {
                count(&self.counters.wrong_owners);
                let hint = leader.map(|leader| Hint { leader, epoch });
                self.on_wrong_owner(from, request.shard, hint);
                AttemptResult::NotDone(Obstacle::NotLeader { node: from })
            }
            Ok(ForwardedReply::NotNow { reason }) => {
                AttemptResult::NotDone(Obstacle::NotNow { node: from, reason })
            }
            Ok(ForwardedReply::Unknown) => AttemptResult::Unknown,
            Ok(ForwardedReply::Failed(error)) => AttemptResult::Failed(error),
            // The request may have taken effect, and a retry would get an equally unreadable reply.
            Err(error) => AttemptResult::Failed(RequestError::Internal {
                reason: format!("cannot decode the response from {from}: {error}"),
            }),
        }
    }

    /// Records that `from` is not the shard's leader, and the leader that it named, if any.
    pub(crate) fn on_wrong_owner(&self, from: NodeId, shard: ShardId, hint: Option<Hint>) {
        match hint.filter(|hint| hint.leader != from && hint.leader != self.node) {
            Some(hint) => self.leaders.learn(shard, hint),
            None => self.leaders.forget(shard, from),
        }
    }

    fn on_transport_error(
        &self,
        to: NodeId,
        request: &ShardRequest,
        error: TransportError,
    ) -> AttemptResult {
        match error {
            TransportError::Unreachable { .. } => {
                count(&self.counters.unreachable);
                self.suspects.add(to);
                AttemptResult::NotDone(error.into())
            }
            TransportError::Busy { .. }
            | TransportError::NotServed { .. }
            | TransportError::NotAMember { .. } => AttemptResult::NotDone(error.into()),
            // Either the request or its reply is too large, so a retry would fail in the same way.
            TransportError::TooLarge { .. } => AttemptResult::Failed(match request.repetition() {
                Repetition::Harmless => RequestError::InvalidArgument {
                    argument: "request",
                    reason: format!("{error}; request less data at a time"),
                },
                Repetition::Recognised | Repetition::Harmful => {
                    RequestError::OutcomeUnknown { shard: request.shard }
                }
            }),
            TransportError::Refused { node, refusal } => {
                let reason = String::from_utf8_lossy(&refusal.0).into_owned();
                AttemptResult::NotDone(Obstacle::NotNow { node, reason })
            }
            TransportError::TimedOut { .. } if Instant::now() >= request.deadline => {
                AttemptResult::Failed(RequestError::DeadlineExceeded)
            }
            // Any other error may have occurred after the request was sent.
            _ => AttemptResult::Unknown,
        }
    }
}
