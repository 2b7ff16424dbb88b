//! Passes a request on to the shards that have replaced its shard.
//!
//! A shard that is being split rejects requests like any replica that is not ready, and the router
//! keeps retrying. The local placement alone says when the shard has ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::{Command, Outcome, RequestError, ShardId};
use futures::future::{BoxFuture, FutureExt, join_all};

use super::{RouterState, ShardRequest};
use crate::attempt::{AttemptResult, Obstacle, RetryState, ShardResponse};
use crate::backoff::backoff;
use crate::wire::Body;

/// The number of rounds in which requests to a new shard are retried without backing off. Such a
/// shard usually has a leader within a tenth of a second.
const EAGER_ROUNDS: u32 = 50;

/// The commands for one successor, and their positions in the original request.
#[derive(Default)]
struct Share {
    positions: Vec<usize>,
    commands: Vec<Command>,
}

impl RouterState {
    /// The pause after a round in which a shard could not be reached.
    pub(crate) fn pause_after(&self, round: u32, is_new: bool) -> Duration {
        backoff(
            if is_new && round <= EAGER_ROUNDS { round.min(2) } else { round },
            self.draws.next(),
        )
    }

    /// Continues a request whose shard has ended. An earlier unknown outcome stays unknown, and the
    /// successors recognize the request ids of their parent.
    pub(super) fn follow_split<'a>(
        &'a self,
        request: &'a ShardRequest,
        mut progress: RetryState,
    ) -> BoxFuture<'a, Result<ShardResponse, RequestError>> {
        async move {
            let placement = Arc::clone(&self.placements.borrow().shards);
            let commands = match (&request.body, request.slots.first()) {
                (Body::Write { commands }, Some(_)) => commands,
                (body, Some(Some(slot))) => {
                    let next = request.to(placement.shard_of(*slot), body.clone(), &[0]);
                    return self.try_until_the_deadline(&next, progress.moved(next.shard)).await;
                }
                _ => {
                    progress.after(AttemptResult::NotDone(Obstacle::Split));
                    return Err(progress.give_up());
                }
            };
            let (all, mut shares) = (placement.successors(request.shard), BTreeMap::new());
            for (at, (command, slot)) in commands.iter().zip(&request.slots).enumerate() {
                let own = slot.map(|slot| [placement.shard_of(slot)]);
                for shard in own.as_ref().map_or(all.as_slice(), |own| own) {
                    let share: &mut Share = shares.entry(*shard).or_default();
                    share.positions.push(at);
                    share.commands.push(command.clone());
                }
            }
            let progress = &progress;
            let writing =
                shares.into_iter().map(|(shard, Share { positions, commands })| async move {
                    let next = request.to(shard, Body::Write { commands }, &positions);
                    (positions, self.try_until_the_deadline(&next, progress.moved(shard)).await)
                });
            join(request.shard, commands.len(), join_all(writing).await)
        }
        .boxed()
    }
}

impl ShardRequest {
    /// The request to a successor, with the slots at these positions.
    fn to(&self, shard: ShardId, body: Body, positions: &[usize]) -> Self {
        let slots = positions.iter().filter_map(|at| self.slots.get(*at).copied()).collect();
        Self { shard, body, slots, deadline: self.deadline, is_recognised: self.is_recognised }
    }
}

/// Combines the responses of the successors. If only some of them fail, the request as a whole has
/// an unknown outcome. A command that went to several successors gets any rejection.
fn join(
    shard: ShardId,
    commands: usize,
    responses: Vec<(Vec<usize>, Result<ShardResponse, RequestError>)>,
) -> Result<ShardResponse, RequestError> {
    let (mut outcomes, successors) = (vec![None::<Outcome>; commands], responses.len());
    let mut errors = Vec::new();
    for (positions, response) in responses {
        match response {
            Ok(ShardResponse::Outcomes(some)) => {
                for (at, outcome) in positions.into_iter().zip(some) {
                    if let Some(known @ (None | Some(Ok(_)))) = outcomes.get_mut(at) {
                        *known = Some(outcome);
                    }
                }
            }
            Ok(ShardResponse::Bytes(_)) => {}
            Err(error) => errors.push(error),
        }
    }
    let is_unknown = |error: &RequestError| {
        matches!(error, RequestError::OutcomeUnknown { .. } | RequestError::DeadlineExceeded)
    };
    let has_no_effect = errors.len() == successors && !errors.iter().any(is_unknown);
    match errors.pop() {
        None => Ok(ShardResponse::Outcomes(outcomes.into_iter().flatten().collect())),
        Some(error) if has_no_effect || is_unknown(&error) => Err(error),
        Some(_) => Err(RequestError::OutcomeUnknown { shard }),
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::{Rejected, ServiceId};
    use bytes::Bytes;

    use super::*;

    const SHARD: ShardId = ShardId::new(3);

    fn done(text: &'static str) -> Outcome {
        Ok(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn outcomes_keep_their_order_and_a_rejection_in_any_successor_counts() {
        let rejected = Err(Rejected::TooMuch { service: ServiceId::new(1) });
        let lower = (vec![1, 2], Ok(ShardResponse::Outcomes(vec![done("b"), rejected.clone()])));
        let upper = (vec![0, 2], Ok(ShardResponse::Outcomes(vec![done("a"), done("c")])));
        let all = ShardResponse::Outcomes(vec![done("a"), done("b"), rejected]);
        assert_eq!(join(SHARD, 3, vec![lower, upper]), Ok(all));
    }

    #[test]
    fn no_error_claims_that_nothing_was_done_if_a_successor_may_have_done_its_part() {
        let (busy, unknown) =
            (RequestError::Busy { shard: SHARD }, RequestError::OutcomeUnknown { shard: SHARD });
        for (first, expected) in [
            (Ok(ShardResponse::Outcomes(vec![done("a")])), &unknown),
            (Err(RequestError::DeadlineExceeded), &unknown),
            (Err(busy.clone()), &busy),
        ] {
            let responses = vec![(vec![0], first), (vec![1], Err(busy.clone()))];
            assert_eq!(join(SHARD, 2, responses).as_ref(), Err(expected));
        }
    }
}
