//! Runs the queued calls group by group, commits their effects, and responds.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use breccia_node::LeadError;
use breccia_shard::commit::{Changes, Commit, Committed};
use breccia_types::{Rejected, RequestError, TableId, Timestamp};

use super::decide::Decision;
use super::queues::{Group, Queues, Turn};
use super::task::{Invocation, PlacedCall, Response, Task};
use super::watch::{Deciding, GroupResult};
use super::{LOST, LaneState, PAUSE};
use crate::limits::{GROUP_CALLS_MAX, GROUP_TRIES_MAX, WRITE_TIME_MAX};
use crate::wire::Answer;

impl LaneState {
    /// Starts a task that serves the lanes, if one is needed.
    pub(super) fn begin_serving(self: &Arc<Self>, queues: &mut Queues) {
        if queues.begin() {
            tokio::spawn(Arc::clone(self).serve());
        }
    }

    /// Runs calls group by group, until none are waiting or another task takes over.
    async fn serve(self: Arc<Self>) {
        let mut turn = Turn::HAS;
        loop {
            let group = self.queues.lock().next_group(&mut turn);
            let Some(mut group) = group else { return };
            self.run(&mut turn, &mut group).await;
            self.queues.lock().give_back(&group.lanes, &group.uncertain);
        }
    }

    /// Runs a group and commits it. On return, every call is answered or queued again, and the
    /// group is certain if everything proposed for its lanes is known to be applied.
    async fn run(self: &Arc<Self>, turn: &mut Turn, group: &mut Group) {
        let (mut tries, mut most) = (0, GROUP_CALLS_MAX);
        while tries < GROUP_TRIES_MAX {
            // A caller that has gone away treats the outcome as unknown, so its call can be
            // dropped.
            group.calls.retain(|waiting| !waiting.reply.is_closed());
            if group.calls.is_empty() {
                return;
            }
            tries += 1;
            let decision = match self.decide(turn, group, most).await {
                Ok(GroupResult::Decided(decision)) => *decision,
                Ok(GroupResult::Stuck(at, running)) => {
                    self.give_up(group, at, running);
                    continue;
                }
                // When the group runs again, the call fails without its function.
                Ok(GroupResult::Disabled) => continue,
                Err(error) => return fail(group, &error),
            };
            if decision.calls.is_empty() && group.is_certain() {
                self.answer(group, decision);
                tries = 0;
                continue;
            }
            let committed = match self.commit_decision(&decision).await {
                Ok(Some(committed)) => committed,
                Ok(None) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                // One call may write too much, or need disk space that another call frees, so each
                // call is now committed separately.
                Err(LeadError::Failed(
                    error @ (RequestError::ReadOnly { .. } | RequestError::BatchTooLarge { .. }),
                )) => {
                    group.set_uncertain();
                    if std::mem::replace(&mut most, 1) == 1 || group.calls.len() == 1 {
                        drop(group.calls.remove(0).reply.send(Err(error)));
                        tries = 0;
                    }
                    continue;
                }
                Err(error) => {
                    group.set_uncertain();
                    return fail(group, &error);
                }
            };
            let was_overtaken = matches!(committed, Committed::Overtaken);
            self.registry.counters.committed(was_overtaken);
            match committed {
                Committed::Done => {
                    self.answer(group, decision);
                    tries = 0;
                    // Everything proposed earlier has been applied, or never will be.
                    group.uncertain.clear();
                }
                // The group runs again, on a snapshot that includes the conflicting writes.
                Committed::Overtaken => {
                    tracing::debug!(shard = %self.lead.shard(), "a group of calls had a conflict");
                }
                Committed::TableDropped { table } => refuse_writers(group, &decision, table),
            }
        }
        fail(group, &LeadError::Failed(RequestError::Busy { shard: self.lead.shard() }));
    }

    /// Abandons the call at position `at`, whose function takes too long. The lane continues
    /// without that function.
    fn give_up(self: &Arc<Self>, group: &mut Group, at: usize, running: Deciding) {
        let is_certain = group.is_certain();
        let Some(slow) = group.calls.get_mut(at) else { return };
        if let Some(Invocation { service, method, trace, .. }) = slow.task.invocation() {
            let trace_id = trace.map(|trace| trace.id());
            tracing::error!(%service, %method, trace_id, "abandoning a call that takes too long");
        }
        if let Some(id) = slow.task.pending_id() {
            self.still_running.lock().insert((id.home, id.number));
            let shared = Arc::downgrade(self);
            tokio::spawn(async move {
                drop(running.await);
                if let Some(shared) = shared.upgrade() {
                    shared.still_running.lock().remove(&(id.home, id.number));
                }
            });
        }
        let reason = format!("the function ran for more than {WRITE_TIME_MAX:?}");
        match slow.task.as_ref() {
            Task::Call(PlacedCall { was: Some(_), .. }) => {
                self.stuck.lock().push(group.calls.remove(at).reply);
            }
            Task::Call(_) if is_certain => {
                let failed = Response::Answer(Answer::Failed(reason).encode());
                drop(group.calls.remove(at).reply.send(Ok(failed)));
            }
            // The call stays in the group and fails with the group's commit. That commit rules out
            // an earlier attempt of the call that is still in flight.
            _ => slow.abandoned = Some(reason.into()),
        }
    }

    /// Proposes the commit of a decision, and wakes the tasks that depend on it.
    async fn commit_decision(&self, decision: &Decision) -> Result<Option<Committed>, LeadError> {
        let mut commit = Commit::new(decision.lanes.clone(), decision.calls.clone());
        commit.indexes = self.registry.maintained_indexes(self.lead.level()?, &commit.calls);
        let has_missed_changes = self.has_missed_changes.swap(false, Ordering::AcqRel);
        let committed = self.commit(&commit).await;
        // A commit with an unknown outcome may be applied too.
        self.alarm.expect(&commit.calls);
        self.registry.watchers.wake(&commit.calls);
        if matches!(committed, Ok(Some(Committed::Done))) {
            self.queues.lock().count_commit(&commit.lanes);
        }
        match &committed {
            // Everything that was proposed earlier has been applied, or never will be.
            Ok(_) if has_missed_changes => {
                self.timers.advance(Some(Timestamp::MIN));
                self.sends.recheck();
                self.effects.recheck();
            }
            Ok(_) => {}
            Err(_) => {
                self.has_missed_changes.store(true, Ordering::Release);
                self.notify(&decision.changes);
            }
        }
        committed
    }

    fn notify(&self, changes: &Changes) {
        self.timers.advance(changes.earliest_timer);
        self.sends.notify(changes);
        self.effects.notify(changes);
    }

    /// Responds to the calls of a decision that has taken effect. The others remain in the group.
    fn answer(&self, group: &mut Group, mut decision: Decision) {
        self.notify(&decision.changes);
        for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
            match decision.answers.remove(&at) {
                Some(Ok(Response::Withheld(name))) => self.waiters.add(name, waiting.reply),
                // The caller may be gone.
                Some(answer) => drop(waiting.reply.send(answer)),
                None => group.calls.push(waiting),
            }
        }
        if !group.calls.is_empty() {
            self.queues.lock().regroup(group);
        }
        for (name, remembered) in &decision.changes.answered {
            self.waiters.answer(*name, Some(remembered));
        }
    }

    /// Proposes a commit. Returns `None` if it did not fit in the log entry.
    pub(super) async fn commit(&self, commit: &Commit) -> Result<Option<Committed>, LeadError> {
        match self.lead.propose(commit.command()).await? {
            Ok(reply) => Ok(Some(Committed::decode(reply).map_err(RequestError::internal)?)),
            Err(Rejected::TooMuch { .. }) => Ok(None),
            Err(rejected) => Err(RequestError::internal(rejected).into()),
        }
    }
}

/// Rejects the calls that write to a dropped table. The others remain in the group.
fn refuse_writers(group: &mut Group, decision: &Decision, table: TableId) {
    for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
        match decision.writers_of(table).any(|writer| writer == at) {
            true => drop(waiting.reply.send(Err(RequestError::TableDropped { id: table }))),
            false => group.calls.push(waiting),
        }
    }
}

/// Fails every call in a group.
fn fail(group: &mut Group, error: &LeadError) {
    let told = match error {
        LeadError::Lost => LOST,
        LeadError::Failed(error) => error.clone(),
    };
    for waiting in group.calls.drain(..) {
        drop(waiting.reply.send(Err(told.clone())));
    }
}
