//! The attempts of one request, round after round until its deadline.

use breccia_types::{NodeId, RequestError, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Asked, Inner};
use crate::attempt::{Answer, End, Obstacle, Progress};
use crate::backoff::backoff;
use crate::local::{LocalError, Queued};
use crate::metrics::count;
use crate::route::{Hint, Journey, Reason, Route, View, decide};
use crate::wire::Body;

/// Nodes that are asked at most in one round by the node that a request starts at.
const ROUND_ATTEMPTS_MAX: u32 = 8;
/// Nodes that are asked at most by one that passes a request on: whom it believes to lead,
/// and whom that one names.
const ONWARD_ATTEMPTS_MAX: u32 = 2;
/// What a waiting request counts beside its own bytes.
const WAITING_OVERHEAD_BYTES: usize = 1 << 10;

/// Work of this node's own replica under way.
pub(crate) enum Running {
    Outcomes(Queued),
    Refused(LocalError),
    Bytes(BoxFuture<'static, Result<Bytes, LocalError>>),
}

impl Inner {
    pub(super) async fn try_until_the_deadline(
        &self,
        asked: &Asked,
        mut progress: Progress,
    ) -> Result<Answer, RequestError> {
        let Some(_waiting) = self.admit(&asked.body) else {
            let busy = End::Failed(RequestError::Busy { shard: asked.shard });
            return progress.after(busy).unwrap_or_else(|| Err(progress.give_up()));
        };
        for round in 1..=u32::MAX {
            let end = self.round(asked, &Journey::Starts).await;
            if let Some(result) = progress.after(end) {
                return result;
            }
            let pause = backoff(round, self.draws.next());
            if asked.deadline.saturating_duration_since(Instant::now()) <= pause {
                break;
            }
            let mut placements = self.placements.clone();
            placements.mark_unchanged();
            let changed = async {
                if placements.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            // Either way it is time for another round.
            let _ = timeout(pause, changed).await;
            // Timers may be late.
            if Instant::now() >= asked.deadline {
                break;
            }
            count(&self.counters.retries);
        }
        Err(progress.give_up())
    }

    /// Asks one node after the other until one has something to say, each at most once.
    pub(crate) async fn round(&self, asked: &Asked, journey: &Journey) -> End {
        let mut tried = Vec::new();
        let mut obstacle = Obstacle::Unplaced;
        let attempts_max = match journey {
            Journey::Starts => ROUND_ATTEMPTS_MAX,
            Journey::Forwarded { .. } => ONWARD_ATTEMPTS_MAX,
        };
        for _ in 0..attempts_max {
            let wanted = asked.body.consistency();
            let decided = self.view(asked.shard, &tried, |view| decide(&view, journey, wanted));
            let (node, end) = match decided {
                Route::Here => (self.node, self.finish_here(asked, self.start_here(asked)).await),
                Route::Forward { to, hops_left } => {
                    (to, self.forward(to, hops_left, asked, journey).await)
                }
                Route::Refuse(Reason::Exhausted) if tried.is_empty() => {
                    return End::NotDone(Obstacle::Leaderless);
                }
                Route::Refuse(_) => break,
            };
            let met = match end {
                End::NotDone(met) => met,
                End::Failed(RequestError::DeadlineExceeded)
                    if asked.is_stale() && obstacle.is_rejection() =>
                {
                    break;
                }
                end => return end,
            };
            tracing::trace!(shard = %asked.shard, %node, obstacle = %met, "nothing was done");
            obstacle.update(met, asked.is_stale());
            tried.push(node);
        }
        End::NotDone(obstacle)
    }

    /// Room for a request while it waits for other nodes; `None` if there is none.
    pub(crate) fn admit(&self, body: &Body) -> Option<SemaphorePermit<'_>> {
        let bytes = u32::try_from(body.bytes() + WAITING_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let permit = self.waiting.try_acquire_many(bytes).ok();
        if permit.is_none() {
            count(&self.counters.refused_busy);
        }
        permit
    }

    /// Shows what is known of a shard.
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

    pub(super) fn start_here(&self, asked: &Asked) -> Running {
        count(&self.counters.here);
        match &asked.body {
            Body::Write { commands } => {
                let queued = self.local.write(asked.shard, commands.clone());
                queued.map_or_else(Running::Refused, Running::Outcomes)
            }
            Body::Read(read) => Running::Bytes(self.local.read(asked.shard, read.clone())),
            Body::Route(request) => Running::Bytes(self.local.route(asked.shard, request.clone())),
        }
    }

    pub(super) async fn finish_here(&self, asked: &Asked, running: Running) -> End {
        let late = Err(LocalError::Failed(RequestError::DeadlineExceeded));
        let result = match running {
            Running::Refused(error) => Err(error),
            Running::Outcomes(running) => {
                let result = timeout_at(asked.deadline, running).await;
                result.map_or_else(|_| late, |result| result.map(Answer::Outcomes))
            }
            Running::Bytes(running) => {
                let result = timeout_at(asked.deadline, running).await;
                result.map_or_else(|_| late, |result| result.map(Answer::Bytes))
            }
        };
        match result {
            Ok(answer) => End::Answered { by: self.node, answer },
            Err(LocalError::NotLeader { leader }) => {
                let epoch = self.placements.borrow().epoch(asked.shard);
                let hint = leader.map(|leader| Hint { leader, epoch });
                self.on_wrong_owner(self.node, asked.shard, hint);
                End::NotDone(Obstacle::NotLeader { node: self.node })
            }
            Err(LocalError::NotNow { reason }) => {
                End::NotDone(Obstacle::NotNow { node: self.node, reason })
            }
            Err(LocalError::Unknown) => End::Unknown,
            Err(LocalError::Failed(error)) => End::Failed(error),
        }
    }

    pub(super) fn counted(
        &self,
        result: Result<Answer, RequestError>,
    ) -> Result<Answer, RequestError> {
        if let Err(RequestError::OutcomeUnknown { .. }) = result {
            count(&self.counters.outcomes_unknown);
        }
        result
    }
}
