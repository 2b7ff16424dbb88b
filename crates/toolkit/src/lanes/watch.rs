//! Functions that take long: other lanes go on meanwhile, and in the end their own does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_node::LeadError;
use breccia_store::Reader;
use breccia_types::RequestError;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Shared;
use super::decide::{Decision, decide};
use super::queues::{Group, Queues, Turn};
use crate::limits::{GROUP_TIME, WRITE_TIME_MAX};

/// How often it is looked whether a group gets on.
const LOOKED_EVERY: Duration = Duration::from_secs(1);
/// After how long another group may begin beside it.
const BRIEF: Duration = Duration::from_millis(10);

/// Which call of a group runs, and since when.
pub(super) struct Progress(Mutex<Running>);

struct Running {
    call: usize,
    since: Instant,
    /// Whether no other is to begin after it.
    is_last: bool,
}

impl Progress {
    fn new() -> Self {
        Self(Mutex::new(Running { call: 0, since: Instant::now(), is_last: false }))
    }

    /// Whether a call may begin.
    pub(super) fn begin(&self, call: usize) -> bool {
        let mut running = self.0.lock();
        if !running.is_last {
            (running.call, running.since) = (call, Instant::now());
        }
        !running.is_last
    }

    /// The call that runs now, after which no other begins.
    fn last(&self) -> usize {
        let mut running = self.0.lock();
        running.is_last = true;
        running.call
    }

    /// Whether a call has run for too long.
    fn is_stuck(&self) -> bool {
        self.0.lock().since.elapsed() > WRITE_TIME_MAX
    }
}

/// How running a group ended.
pub(super) enum Ended {
    /// All of it, or its first part.
    Decided(Decision),
    /// One call took too long: the one at this position.
    Stuck(usize),
}

impl Shared {
    /// Runs the functions of a group, at most so many, on a snapshot of the present rows. If one takes too long
    /// nothing is decided, and whatever it comes to later is dropped.
    pub(super) async fn decide(
        self: &Arc<Self>,
        turn: &mut Turn,
        group: &mut Group,
        most: usize,
    ) -> Result<Ended, LeadError> {
        let shard = self.lead.shard();
        let Ok(permit) = Arc::clone(&self.room.threads).try_acquire_owned() else {
            // All threads run functions: one of them will be free, or its function is given up.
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
    ) -> Result<Ended, LeadError> {
        let progress = Arc::new(Progress::new());
        let mut deciding = self.spawn(group, most, Arc::clone(&progress), permit)?;
        if let Ok(ended) = timeout(BRIEF, &mut deciding).await {
            return ended.map_err(RequestError::internal)?.map(Ended::Decided);
        }
        self.with_queues(|queues| queues.give_turn(turn));
        if let Ok(ended) = timeout(GROUP_TIME, &mut deciding).await {
            return ended.map_err(RequestError::internal)?.map(Ended::Decided);
        }
        // The calls of other lanes do not wait for it. Some have run, and run again.
        let slow = progress.last();
        let Some(lane) = group.calls.get(slow).map(|waiting| waiting.lane) else {
            return Err(RequestError::internal("no such call").into());
        };
        let places = self.with_queues(|queues| queues.take_back(group, lane));
        loop {
            match timeout(LOOKED_EVERY, &mut deciding).await {
                Ok(ended) => {
                    let decision = ended.map_err(RequestError::internal)??;
                    return Ok(Ended::Decided(decision.only(lane, &places)));
                }
                Err(_) if progress.is_stuck() => {
                    return Ok(Ended::Stuck(places.binary_search(&slow).unwrap_or_default()));
                }
                Err(_) => {}
            }
        }
    }

    /// Changes what waits, and has it served.
    fn with_queues<T>(self: &Arc<Self>, change: impl FnOnce(&mut Queues) -> T) -> T {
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
        let calls = group.calls.iter().take(most).map(|waiting| Arc::clone(&waiting.call));
        let (commits, calls) = (self.lead.commits()?, calls.collect::<Vec<_>>());
        let lanes = group.lanes.iter().map(|lane| (*lane, commits.of(*lane))).collect();
        let (registry, lead) = (Arc::clone(&self.registry), self.lead.clone());
        Ok(tokio::task::spawn_blocking(move || {
            // Kept until it ends, though nobody may wait for it any more.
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
