//! Runs the attempts of one request, in rounds, until its deadline.

use std::sync::Arc;

use breccia_activity::{Stage, trace};
use breccia_types::{NodeId, RequestError, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use super::{RouterState, ShardRequest};
use crate::attempt::{AttemptResult, Obstacle, RetryState, ShardResponse};
use crate::local::{LocalError, Queued};
use crate::metrics::count;
use crate::route::{Hint, Journey, Reason, Route, View, decide};
use crate::wire::Body;

/// The maximum number of nodes that the originating node tries in one round.
const ROUND_ATTEMPTS_MAX: u32 = 8;
/// The maximum number of nodes that a relaying node tries: the presumed leader, and the leader
/// named in its response.
const ONWARD_ATTEMPTS_MAX: u32 = 2;
/// The bytes charged to a waiting request in addition to its own size.
const WAITING_OVERHEAD_BYTES: usize = 1 << 10;

/// An attempt that has been started on the local replica.
pub(crate) enum LocalAttempt {
    Outcomes(Queued),
    Refused(LocalError),
    Bytes(BoxFuture<'static, Result<Bytes, LocalError>>),
}

impl RouterState {
    pub(super) async fn try_until_the_deadline(
        &self,
        request: &ShardRequest,
        mut progress: RetryState,
    ) -> Result<ShardResponse, RequestError> {
        let Some(waiting) = self.admit(&request.body) else {
            let busy = AttemptResult::Failed(RequestError::Busy { shard: request.shard });
            return progress.after(busy).unwrap_or_else(|| Err(progress.give_up()));
        };
        let mut placements = self.placements.clone();
        for round in 1..=u32::MAX {
            let placement = Arc::clone(&placements.borrow_and_update().shards);
            if placement.has_ended(request.shard) {
                drop(waiting);
                return self.follow_split(request, progress).await;
            }
            let attempt = self.round(request, &Journey::Starts).await;
            if let Some(result) = progress.after(attempt) {
                return result;
            }
            let pause = self.pause_after(round, placement.split_into(request.shard).is_some());
            if request.deadline.saturating_duration_since(Instant::now()) <= pause {
                break;
            }
            let changed = async {
                if placements.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            // The next round starts when the pause is over or the placement changes.
            let waiting = trace::wait(Stage::Retry);
            let _ = timeout(pause, changed).await;
            drop(waiting);
            // The timer may have fired late.
            if Instant::now() >= request.deadline {
                break;
            }
            count(&self.counters.retries);
        }
        Err(progress.give_up())
    }

    /// Tries one node after another, each at most once, until an attempt succeeds, fails or has an
    /// unknown outcome.
    pub(crate) async fn round(&self, request: &ShardRequest, journey: &Journey) -> AttemptResult {
        let mut tried = Vec::new();
        let mut obstacle = Obstacle::Unplaced;
        let attempts_max = match journey {
            Journey::Starts => ROUND_ATTEMPTS_MAX,
            Journey::Forwarded { .. } => ONWARD_ATTEMPTS_MAX,
        };
        for _ in 0..attempts_max {
            let wanted = request.body.consistency();
            let decided = self.view(request.shard, &tried, |view| decide(&view, journey, wanted));
            let (node, attempt) = match decided {
                Route::Here => {
                    (self.node, self.finish_here(request, self.start_here(request)).await)
                }
                Route::Forward { to, hops_left } => {
                    (to, self.forward(to, hops_left, request, journey).await)
                }
                Route::Refuse(Reason::Exhausted) if tried.is_empty() => {
                    return AttemptResult::NotDone(Obstacle::Leaderless);
                }
                Route::Refuse(_) => break,
            };
            let met = match attempt {
                AttemptResult::NotDone(met) => met,
                AttemptResult::Failed(RequestError::DeadlineExceeded)
                    if request.is_stale() && obstacle.is_rejection() =>
                {
                    break;
                }
                attempt => return attempt,
            };
            tracing::trace!(
                shard = %request.shard, %node, obstacle = %met, "the attempt had no effect"
            );
            obstacle.update(met, request.is_stale());
            tried.push(node);
        }
        AttemptResult::NotDone(obstacle)
    }

    /// Reserves capacity for a request while it waits for other nodes. Returns `None` if the limit
    /// has been reached.
    pub(crate) fn admit(&self, body: &Body) -> Option<SemaphorePermit<'_>> {
        let bytes = u32::try_from(body.bytes() + WAITING_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let permit = self.waiting.try_acquire_many(bytes).ok();
        if permit.is_none() {
            count(&self.counters.refused_busy);
        }
        permit
    }

    /// Calls `show` with this node's current view of a shard.
    pub(crate) fn view<T>(
        &self,
        shard: ShardId,
        tried: &[NodeId],
        show: impl FnOnce(View<'_>) -> T,
    ) -> T {
        let suspects = self.suspects.list();
        let placed = self.placements.borrow().clone();
        show(View {
            node: self.node,
            role: self.local.role(shard),
            epoch: placed.epoch(shard),
            replicas: placed.replicas(shard),
            hint: self.leaders.get(shard),
            suspects: &suspects,
            tried,
            draw: usize::from(self.draws.next()),
        })
    }

    pub(super) fn start_here(&self, request: &ShardRequest) -> LocalAttempt {
        count(&self.counters.here);
        match &request.body {
            Body::Write { commands } => {
                let queued =
                    self.local.write_before(request.shard, commands.clone(), request.deadline);
                queued.map_or_else(LocalAttempt::Refused, LocalAttempt::Outcomes)
            }
            Body::Read(read) => LocalAttempt::Bytes(self.local.read(request.shard, read.clone())),
            Body::Route(route) => {
                LocalAttempt::Bytes(self.local.route(request.shard, route.clone()))
            }
        }
    }

    pub(super) async fn finish_here(
        &self,
        request: &ShardRequest,
        running: LocalAttempt,
    ) -> AttemptResult {
        let late = Err(LocalError::Failed(RequestError::DeadlineExceeded));
        let result = match running {
            LocalAttempt::Refused(error) => Err(error),
            LocalAttempt::Outcomes(running) => {
                let result = timeout_at(request.deadline, running).await;
                result.map_or_else(|_| late, |result| result.map(ShardResponse::Outcomes))
            }
            LocalAttempt::Bytes(running) => {
                let result = timeout_at(request.deadline, running).await;
                result.map_or_else(|_| late, |result| result.map(ShardResponse::Bytes))
            }
        };
        match result {
            Ok(answer) => AttemptResult::Answered { by: self.node, answer },
            Err(LocalError::NotLeader { leader }) => {
                let epoch = self.placements.borrow().epoch(request.shard);
                let hint = leader.map(|leader| Hint { leader, epoch });
                self.on_wrong_owner(self.node, request.shard, hint);
                AttemptResult::NotDone(Obstacle::NotLeader { node: self.node })
            }
            Err(LocalError::NotNow { reason }) => {
                AttemptResult::NotDone(Obstacle::NotNow { node: self.node, reason })
            }
            Err(LocalError::Unknown) => AttemptResult::Unknown,
            Err(LocalError::Failed(error)) => AttemptResult::Failed(error),
        }
    }

    pub(super) fn counted(
        &self,
        result: Result<ShardResponse, RequestError>,
    ) -> Result<ShardResponse, RequestError> {
        if let Err(RequestError::OutcomeUnknown { .. }) = result {
            count(&self.counters.outcomes_unknown);
        }
        result
    }
}
