//! Supervision of slow write functions.
//!
//! A function uses only the rows of its key, so a slow call leaves its lane and holds back only
//! that key. When it returns, it expects the lane's commit count to have grown by exactly the
//! commits that this leader made for other keys. Any other commit causes a conflict, and the call
//! runs again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::LeadError;
use breccia_store::Reader;
use breccia_types::RequestError;
use parking_lot::Mutex;
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::timeout;

use super::LaneState;
use super::decide::{Decision, decide};
use super::queues::{Group, QueuedCall, Queues, Turn};
use crate::limits::{GROUP_TIME, WRITE_TIME_MAX};

/// The run time after which another group may start in parallel.
const BRIEF: Duration = Duration::from_millis(10);

/// Yields the decision of a group, and whether the last call that ran was slow.
pub(super) type Deciding = oneshot::Receiver<Result<(Decision, bool), LeadError>>;

/// The call of a group that is currently running, and its start time.
pub(super) struct Progress(Mutex<RunningCall>);

struct RunningCall {
    call: usize,
    since: Instant,
    /// Whether the group must stop after this call.
    is_last: bool,
}

impl Progress {
    fn new() -> Self {
        Self(Mutex::new(RunningCall { call: 0, since: Instant::now(), is_last: false }))
    }

    /// Records the start of a call, and returns whether it may run.
    pub(super) fn begin(&self, call: usize) -> bool {
        let mut running = self.0.lock();
        // The first call always runs, or a thread that starts late would never make progress.
        let may_run = !running.is_last || call == 0;
        if may_run {
            (running.call, running.since) = (call, Instant::now());
        }
        may_run
    }

    /// Stops the group after the current call, and returns that call's position.
    fn last(&self) -> usize {
        let mut running = self.0.lock();
        running.is_last = true;
        running.call
    }

    /// The run time of the current call.
    fn run_time(&self) -> Duration {
        self.0.lock().since.elapsed()
    }
}

/// The result of running a group.
pub(super) enum GroupResult {
    /// All calls of the group have run, or the first few.
    Decided(Box<Decision>),
    /// The call at this position took too long. The handle completes when its function returns.
    Stuck(usize, Deciding),
    /// The running call, or another call to its method, has crashed.
    Disabled,
}

impl LaneState {
    /// Runs up to `most` calls of a group on a snapshot of the current rows. If a function takes
    /// too long, nothing is decided, and its eventual result is discarded.
    pub(super) async fn decide(
        self: &Arc<Self>,
        turn: &mut Turn,
        group: &mut Group,
        most: usize,
    ) -> Result<GroupResult, LeadError> {
        let permit = timeout(WRITE_TIME_MAX, self.room.groups.acquire()).await;
        let Ok(Ok(permit)) = permit else {
            return Err(RequestError::Busy { shard: self.lead.shard() }.into());
        };
        let progress = Arc::new(Progress::new());
        let mut deciding = self.spawn(group, most, Arc::clone(&progress))?;
        let mut ended = timeout(BRIEF, &mut deciding).await;
        if ended.is_err() {
            self.with_queues(|queues| queues.give_turn(turn));
            if !group.is_alone {
                ended = timeout(GROUP_TIME, &mut deciding).await;
            }
        }
        let Ok(ended) = ended else {
            return self.decide_outside_lane(group, deciding, &progress, permit).await;
        };
        let (decision, is_slow) = ended.map_err(RequestError::internal)??;
        let is_cut_short = is_slow && decision.answers.len() < group.calls.len();
        if (group.is_alone || is_cut_short)
            && let Some(last) = group.calls.get(progress.last())
        {
            self.queues.lock().set_slow(last, is_slow);
        }
        Ok(GroupResult::Decided(Box::new(decision)))
    }

    /// Waits for a slow call while other keys use its lane. Their calls in the group will run
    /// again.
    async fn decide_outside_lane(
        self: &Arc<Self>,
        group: &mut Group,
        mut deciding: Deciding,
        progress: &Progress,
        permit: SemaphorePermit<'_>,
    ) -> Result<GroupResult, LeadError> {
        let slow = progress.last();
        let held = self.with_queues(|queues| queues.hold_key(group, slow));
        let held =
            held.ok_or_else(|| RequestError::internal("the slow call is not in its group"))?;
        let at = held.places.binary_search(&slow).unwrap_or_default();
        let mut permit = group.is_alone.then_some(permit);
        let ended = loop {
            match timeout(GROUP_TIME, &mut deciding).await {
                Ok(ended) => break Ok(ended),
                Err(_) if group.calls.get(at).is_some_and(|call| self.is_disabled(call)) => {
                    break Err(GroupResult::Disabled);
                }
                Err(_) if progress.run_time() > WRITE_TIME_MAX => {
                    break Err(GroupResult::Stuck(at, deciding));
                }
                Err(_) => drop(permit.take()),
            }
        };
        drop(permit);
        let reclaiming = self.queues.lock().reclaim(held.lane);
        if let Some(passed_on) = reclaiming {
            passed_on.await.map_err(RequestError::internal)?;
        }
        let commits = self.queues.lock().release_key(group, &held);
        let (decision, is_slow) = match ended {
            Ok(ended) => ended.map_err(RequestError::internal)??,
            Err(undecided) => return Ok(undecided),
        };
        if let Some(call) = group.calls.get(at) {
            self.queues.lock().set_slow(call, is_slow);
        }
        let mut decision = decision.only(held.lane, &held.places);
        decision.lanes.iter_mut().for_each(|(_, count)| *count += commits);
        Ok(GroupResult::Decided(Box::new(decision)))
    }

    fn is_disabled(&self, call: &QueuedCall) -> bool {
        let name = call.task.invocation().map(|it| (it.service, it.method));
        let compartment = name.and_then(|name| self.registry.isolation.compartment(name));
        compartment.is_some_and(|it| it.check_enabled().is_err())
    }

    /// Modifies the queues, and starts a task to serve them if necessary.
    pub(super) fn with_queues<T>(self: &Arc<Self>, change: impl FnOnce(&mut Queues) -> T) -> T {
        let mut queues = self.queues.lock();
        let changed = change(&mut queues);
        self.begin_serving(&mut queues);
        changed
    }

    fn spawn(
        &self,
        group: &Group,
        most: usize,
        progress: Arc<Progress>,
    ) -> Result<Deciding, LeadError> {
        let permit = Arc::clone(&self.room.threads).try_acquire_owned();
        let permit = permit.map_err(|_| RequestError::Busy { shard: self.lead.shard() })?;
        let (rows, now) = (self.lead.rows()?, self.lead.node()?.clock().now());
        let calls = group.calls.iter().take(most);
        let calls = calls.map(|waiting| (Arc::clone(&waiting.task), waiting.abandoned.clone()));
        let (commits, calls) = (self.lead.commits()?, calls.collect::<Vec<_>>());
        let lanes = group.lanes.iter().map(|lane| (*lane, commits.of(*lane))).collect();
        let (registry, lead) = (Arc::clone(&self.registry), self.lead.clone());
        Ok(self.registry.isolation.spawn(move || {
            // The permit is held until the thread finishes, even if the call has been abandoned.
            let _permit = permit;
            let snapshot = rows.snapshot();
            lead.check()?;
            let begun = Instant::now();
            let dropped = lead.dropped()?;
            let shard = (lead.shard(), snapshot.as_ref() as &dyn Reader, &dropped);
            let decided = decide(&registry, shard, now, (lanes, &calls), &progress);
            let functions = decided.as_ref().map_or(0, |decision| decision.answers.len());
            registry.counters.ran(functions, begun.elapsed());
            let decision = decided.map_err(|error| lead.on_read_error(&error))?;
            Ok((decision, progress.run_time() >= BRIEF))
        })?)
    }
}
