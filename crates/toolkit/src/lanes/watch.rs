//! Supervision of slow functions. Other lanes continue meanwhile, and the function's own lane
//! continues after a timeout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::LeadError;
use breccia_store::Reader;
use breccia_types::RequestError;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::LaneState;
use super::decide::{Decision, decide};
use super::queues::{Group, Queues, Turn};
use crate::limits::{GROUP_TIME, WRITE_TIME_MAX};

/// The interval between checks of a group's progress.
const LOOKED_EVERY: Duration = Duration::from_secs(1);
/// The run time after which another group may start in parallel.
const BRIEF: Duration = Duration::from_millis(10);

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
        if !running.is_last {
            (running.call, running.since) = (call, Instant::now());
        }
        !running.is_last
    }

    /// Stops the group after the current call, and returns that call's position.
    fn last(&self) -> usize {
        let mut running = self.0.lock();
        running.is_last = true;
        running.call
    }

    /// Whether the current call has run for too long.
    fn is_stuck(&self) -> bool {
        self.0.lock().since.elapsed() > WRITE_TIME_MAX
    }
}

/// The result of running a group.
pub(super) enum GroupResult {
    /// All calls of the group have run, or the first few.
    Decided(Decision),
    /// The call at this position took too long. The handle completes when its function returns.
    Stuck(usize, JoinHandle<Result<Decision, LeadError>>),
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
        let shard = self.lead.shard();
        let Ok(permit) = Arc::clone(&self.room.threads).try_acquire_owned() else {
            // All threads are running functions. Wait until one is free, or its call is abandoned.
            let waiting = Arc::clone(&self.room.threads).acquire_owned();
            return match tokio::time::timeout(WRITE_TIME_MAX, waiting).await {
                Ok(Ok(permit)) => self.decide_on(turn, group, most, permit).await,
                _ => Err(RequestError::Busy { shard }.into()),
            };
        };
        self.decide_on(turn, group, most, permit).await
    }

    async fn decide_on(
        self: &Arc<Self>,
        turn: &mut Turn,
        group: &mut Group,
        most: usize,
        permit: OwnedSemaphorePermit,
    ) -> Result<GroupResult, LeadError> {
        let progress = Arc::new(Progress::new());
        let mut deciding = self.spawn(group, most, Arc::clone(&progress), permit)?;
        if let Ok(ended) = timeout(BRIEF, &mut deciding).await {
            return ended.map_err(RequestError::internal)?.map(GroupResult::Decided);
        }
        self.with_queues(|queues| queues.give_turn(turn));
        if let Ok(ended) = timeout(GROUP_TIME, &mut deciding).await {
            return ended.map_err(RequestError::internal)?.map(GroupResult::Decided);
        }
        // The calls of other lanes do not wait for the slow call. Those that have run will run
        // again.
        let slow = progress.last();
        let Some(lane) = group.calls.get(slow).map(|waiting| waiting.lane) else {
            return Err(RequestError::internal("the slow call is not in its group").into());
        };
        let places = self.with_queues(|queues| queues.take_back(group, lane));
        loop {
            match timeout(LOOKED_EVERY, &mut deciding).await {
                Ok(ended) => {
                    let decision = ended.map_err(RequestError::internal)??;
                    return Ok(GroupResult::Decided(decision.only(lane, &places)));
                }
                Err(_) if progress.is_stuck() => {
                    let at = places.binary_search(&slow).unwrap_or_default();
                    return Ok(GroupResult::Stuck(at, deciding));
                }
                Err(_) => {}
            }
        }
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
        permit: OwnedSemaphorePermit,
    ) -> Result<JoinHandle<Result<Decision, LeadError>>, LeadError> {
        let (rows, now) = (self.lead.rows()?, self.lead.node()?.clock().now());
        let calls = group.calls.iter().take(most);
        let calls = calls.map(|waiting| (Arc::clone(&waiting.task), waiting.abandoned.clone()));
        let (commits, calls) = (self.lead.commits()?, calls.collect::<Vec<_>>());
        let lanes = group.lanes.iter().map(|lane| (*lane, commits.of(*lane))).collect();
        let (registry, lead) = (Arc::clone(&self.registry), self.lead.clone());
        Ok(tokio::task::spawn_blocking(move || {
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
            decided.map_err(|error| LeadError::from(lead.on_read_error(&error)))
        }))
    }
}
