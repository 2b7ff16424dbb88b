//! Effects, which the leader of their shard runs outside the lanes.
//!
//! The leader follows the shard's queue of effects and keeps only their IDs in memory. That
//! schedule is a hint: each attempt first confirms the leadership and reads the record again, so it
//! does not start for an effect that has ended or was dropped. One commit records the attempt's
//! result together with its sends, and is possible only while the record exists.

mod attempt;
mod schedule;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_node::LeadError;
use breccia_shard::commit::envelope::Target;
use breccia_shard::commit::pending::{CallId, Counts, PendingCall, Queue, first};
use breccia_shard::commit::{Changes, hold};
use breccia_types::{RequestError, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::LaneState;
use super::sends::{READ_EVERY, until};
use crate::effect::EffectPolicy;
use crate::registry::Registry;
use schedule::{MethodName, Schedule};

/// The number of records that are read at once. Each can have a request of a megabyte.
const READ_AT_ONCE: usize = 64;

/// The permits that limit the concurrent attempts of each effect method on a node.
#[derive(Default)]
pub(super) struct Permits(Mutex<BTreeMap<MethodName, Arc<Semaphore>>>);

/// The state that a shard's effects share with its lanes and with operators' requests.
#[derive(Default)]
pub(super) struct Effects {
    changed: Notify,
    /// The effects that an operator has retried or dropped.
    resolved: Mutex<Vec<CallId>>,
    /// Whether any effect may have changed without a notification.
    is_outdated: AtomicBool,
    claimed: Arc<Mutex<HashSet<CallId>>>,
}

/// The exclusive right to run or to drop an effect on this leader. Without it, an operator could
/// compensate for an effect that is about to succeed.
pub(super) struct Claim {
    id: CallId,
    claimed: Arc<Mutex<HashSet<CallId>>>,
}

impl Permits {
    fn of(&self, method: &MethodName, concurrency: usize) -> Arc<Semaphore> {
        let new = || Arc::new(Semaphore::new(concurrency));
        Arc::clone(self.0.lock().entry(Arc::clone(method)).or_insert_with(new))
    }
}

impl Effects {
    /// Reports the changes of a commit.
    pub(super) fn notify(&self, changes: &Changes) {
        let mut resolved =
            changes.resolved.iter().filter(|id| id.queue == Queue::Effects).peekable();
        if resolved.peek().is_some() {
            self.resolved.lock().extend(resolved);
        } else if !changes.has_effects {
            return;
        }
        self.changed.notify_one();
    }

    /// Signals that any effect may have changed.
    pub(super) fn recheck(&self) {
        self.is_outdated.store(true, Ordering::Release);
        self.changed.notify_one();
    }

    /// Claims an effect, unless it is running or being dropped.
    pub(super) fn claim(&self, id: CallId) -> Option<Claim> {
        let is_free = self.claimed.lock().insert(id);
        is_free.then(|| Claim { id, claimed: Arc::clone(&self.claimed) })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claimed.lock().remove(&self.id);
    }
}

/// Runs a shard's effects. Dropping the future cancels their attempts.
pub(super) async fn run(shared: Arc<LaneState>) {
    let mut runner = Runner {
        shared,
        next: CallId::first(Queue::Effects),
        counts_read: None,
        schedule: Schedule::default(),
        attempts: JoinSet::new(),
    };
    loop {
        if let Err(error) = runner.step().await {
            tracing::debug!(%error, "effects are delayed");
            tokio::time::sleep(READ_EVERY).await;
        }
    }
}

/// Starts the attempts of one shard's effects.
struct Runner {
    shared: Arc<LaneState>,
    /// The position in the queue up to which all effects have been read.
    next: CallId,
    /// The shard's counts when the queue was last read to its end. Every new call changes them.
    counts_read: Option<Counts>,
    schedule: Schedule,
    /// Each task yields its effect and the time of the next attempt, if the effect needs one.
    attempts: JoinSet<(CallId, Option<Timestamp>)>,
}

impl Runner {
    /// Starts the attempts that are due, and waits until there may be more.
    async fn step(&mut self) -> Result<(), LeadError> {
        let shared = Arc::clone(&self.shared);
        let resolved = std::mem::take(&mut *shared.effects.resolved.lock());
        resolved.into_iter().for_each(|id| self.schedule.revisit(id));
        if shared.effects.is_outdated.swap(false, Ordering::AcqRel) {
            self.schedule.revisit_all();
        }
        let has_more = self.read_new().await?;
        let now = shared.now()?;
        let concurrency =
            |name: &MethodName| policy_of(&shared.registry, (&name.0, &name.1)).concurrency;
        for (id, method) in self.schedule.start(now, concurrency) {
            let permits = shared.room.effects.of(&method, concurrency(&method));
            let attempt = attempt::run(Arc::clone(&shared), id, permits);
            self.attempts.spawn(async move { (id, attempt.await) });
        }
        let mut ended = None;
        if !has_more {
            tokio::select! {
                Some(attempt) = self.attempts.join_next() => ended = Some(attempt),
                () = shared.effects.changed.notified() => {}
                () = tokio::time::sleep(until(self.schedule.next_due(), now)) => {}
            }
        }
        while let Some(attempt) = ended.take().or_else(|| self.attempts.try_join_next()) {
            let (id, again_at) = attempt.map_err(RequestError::internal)?;
            self.schedule.finish(id, again_at, now);
        }
        Ok(())
    }

    /// Adds new effects to the schedule, unless the shard holds them. Returns whether more remain
    /// to be read.
    async fn read_new(&mut self) -> Result<bool, LeadError> {
        let (from, counts_read) = (self.next, self.counts_read);
        let reading = self.shared.read(move |work| {
            let counts = Counts::read(work)?;
            // A search that finds nothing may have to skip many deleted records.
            if counts.effects == 0 || Some(counts) == counts_read || hold::is_held(work)? {
                return Ok(None);
            }
            Ok(Some((counts, first(work, from, READ_AT_ONCE)?)))
        });
        let Some((counts, new)) = reading.await? else { return Ok(false) };
        let (has_more, now) = (new.len() == READ_AT_ONCE, self.shared.now()?);
        self.counts_read = (!has_more).then_some(counts);
        for call in new {
            self.next = call.id.next();
            let method = method_of(&self.shared.registry, &call);
            self.schedule.add(call.id, method, call.retry_at(), now);
        }
        Ok(has_more)
    }
}

/// The service and the current name of an effect's method.
fn method_of<'c>(registry: &Registry, call: &'c PendingCall) -> (&'c str, &'c str) {
    let Target { service, method, .. } = &call.envelope.target;
    let successor = registry.services.get(service.as_str()).and_then(|it| it.successor(method));
    (service, successor.unwrap_or(method))
}

/// The policy of an effect method in this release.
fn policy_of(registry: &Registry, method: (&str, &str)) -> EffectPolicy {
    registry.traits(method).unwrap_or_default().effect_policy
}
