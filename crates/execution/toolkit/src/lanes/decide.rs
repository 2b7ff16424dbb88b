//! Runs a group of calls on a snapshot to determine their effects. This code may block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use breccia_shard::DroppedTables;
use breccia_shard::commit::envelope::Outcome;
use breccia_shard::commit::pending::{CallId, PendingCall};
use breccia_shard::commit::receipts::Attempt;
use breccia_shard::commit::{self, Changes, Lane, NameReused, Operation, find_timer};
use breccia_store::{Reader, StoreError, Transaction as Work};
use breccia_types::kv::KvWrite;
use breccia_types::{RequestError, ShardId, TableId, Timestamp};
use bytes::Bytes;

use super::invoke::{Context, Invoked, invoke};
use super::task::{DueTimer, PlacedCall, Response, Task};
use super::waits::response_of;
use super::watch::Progress;
use crate::limits::{GROUP_BYTES, GROUP_TIME};
use crate::registry::Registry;
use crate::sends::{failure_of, is_transient, outcome_of};
use crate::wire::Answer;

/// The effects of a group of calls, and their responses.
#[derive(Debug, Default)]
pub(super) struct Decision {
    /// The counters of the group's lanes in the snapshot.
    pub(super) lanes: Vec<(Lane, u64)>,
    /// The calls to commit.
    pub(super) calls: Vec<commit::Call>,
    /// The position in the group of each call in `calls`.
    positions: Vec<usize>,
    /// The response to each call, by position. Calls without one have not run.
    pub(super) answers: BTreeMap<usize, Result<Response, RequestError>>,
    /// What the commit changes for the leader's other tasks.
    pub(super) changes: Changes,
}

/// A task of a group, and the reason why its function must not run, if there is one.
pub(super) type GroupTask = (Arc<Task>, Option<Arc<str>>);

/// The response to a task, and what must be committed before the response is sent.
type Step = (Result<Response, RequestError>, commit::Call);

impl Decision {
    /// Restricts the decision to one key of a lane. Its calls were at `places`, and are now
    /// the whole group.
    pub(super) fn only(self, lane: Lane, places: &[usize]) -> Self {
        let place = |at: usize| places.binary_search(&at).ok();
        let calls = self.positions.into_iter().zip(self.calls);
        let (positions, calls) = calls.filter_map(|(at, it)| Some((place(at)?, it))).unzip();
        let answers = self.answers.into_iter().filter_map(|(at, it)| Some((place(at)?, it)));
        let lanes = self.lanes.into_iter().filter(|(of, _)| *of == lane).collect();
        // A waiting call may depend on a send of another lane. Its response is read later instead.
        let changes = Changes { answered: Vec::new(), ..self.changes };
        Self { lanes, calls, positions, answers: answers.collect(), changes }
    }

    /// The positions of the calls that write to a table.
    pub(super) fn writers_of(&self, table: TableId) -> impl Iterator<Item = usize> {
        let writes = move |write: &KvWrite| write.table().is_some_and(|of| of.id == table);
        let calls = self.positions.iter().zip(&self.calls);
        calls.filter(move |(_, call)| call.writes.iter().any(writes)).map(|(at, _)| *at)
    }
}

/// Runs calls one after another, each seeing the writes of the earlier ones. Each lane comes with
/// its commit counter, which was read before the snapshot was taken.
///
/// # Errors
/// Any error from reading the shard.
pub(super) fn decide(
    registry: &Registry,
    (id, shard, dropped): (ShardId, &dyn Reader, &DroppedTables),
    now: Timestamp,
    (lanes, group): (Vec<(Lane, u64)>, &[GroupTask]),
    progress: &Progress,
) -> Result<Decision, StoreError> {
    let mut work = Work::new(shard);
    let context = Context { registry, shard: id, dropped };
    let mut decision = Decision { lanes, ..Decision::default() };
    let (mut now, mut bytes, begun) = (now, 0, Instant::now());
    let mut sends_run = BTreeSet::new();
    for (at, (task, abandoned)) in group.iter().enumerate() {
        if bytes >= GROUP_BYTES || at > 0 && begun.elapsed() >= GROUP_TIME {
            break;
        }
        if !progress.begin(at) {
            break;
        }
        if must_wait_for_commit(task, &work, shard)? {
            continue;
        }
        now = now.next();
        work.begin(now);
        let (response, call) =
            match (without_function(task, &work, (&sends_run, &decision.changes))?, abandoned) {
                (Some(step), _) => step,
                (None, Some(reason)) => {
                    let answer = Ok(Answer::Failed(reason.as_ref().to_owned()));
                    conclude(registry, task, (answer, commit::Call::default()), now)
                }
                (None, None) => {
                    let Invoked { work: after, answer, effects } = invoke(&context, task, work)?;
                    let is_undone =
                        !matches!(answer, Ok(Answer::Reply(_))) && !effects.writes.is_empty();
                    work = if is_undone { without(shard, &decision, now)? } else { after };
                    let step = conclude(registry, task, (answer, effects), now);
                    sends_run.extend(task.pending_id().filter(|_| !step.1.is_empty()));
                    step
                }
            };
        decision.answers.insert(at, response);
        // A call that changes nothing is safe to run again, so it is not committed.
        if !call.is_empty() {
            call.note(&mut work, &mut decision.changes)?;
            bytes += call.bytes();
            decision.calls.push(call);
            decision.positions.push(at);
        }
    }
    Ok(decision)
}

/// Whether a task would drop a timer that an earlier task of the group has moved. The new ID depends
/// on the timestamp of the commit, so an operation that predicted it would conflict again and again.
fn must_wait_for_commit(
    task: &Task,
    work: &Work<'_>,
    shard: &dyn Reader,
) -> Result<bool, StoreError> {
    let Task::DropTimer { call, .. } = task else { return Ok(false) };
    let Some(id) = current_id(call, work)? else { return Ok(false) };
    Ok(!id.is_pending(&Work::new(shard))?)
}

/// Decides a task that has already run, must not run yet, or has no function. Returns `None` if the
/// task's function must run.
fn without_function(
    task: &Task,
    work: &Work<'_>,
    (sends_run, changes): (&BTreeSet<CallId>, &Changes),
) -> Result<Option<Step>, StoreError> {
    let only = |response| (response, commit::Call::default());
    let attempt = |attempt| Ok(Response::Attempt(attempt));
    Ok(match task {
        Task::Call(placed) => known(placed, work, changes)?.map(only),
        Task::Send { delivery, at, origin } => {
            let known = delivery.check(work, (*at, *origin), |id| sends_run.contains(&id))?;
            match (known, task.send().zip(delivery.imposed.clone())) {
                (Some(known @ Attempt::Ended(_)), _) | (Some(known), None) => {
                    Some(only(attempt(known)))
                }
                (_, Some((send, outcome))) => {
                    let end = delivery.end(send, *origin, outcome.clone());
                    Some((attempt(Attempt::Ended(outcome)), operating(vec![end])))
                }
                (None, None) => None,
            }
        }
        Task::Timer(timer) => {
            let DueTimer { call, key, runs, after } = timer.as_ref();
            if !call.id.is_pending(work)? {
                Some(only(attempt(Attempt::Ended(Outcome::Unknown))))
            } else if after.map_or(Ok(false), |earlier| earlier.is_pending(work))? {
                Some(only(attempt(Attempt::Deferred)))
            } else {
                let fire = || operating(vec![Operation::Fire { id: call.id, key: key.clone() }]);
                (!runs).then(|| (attempt(Attempt::Ended(Outcome::Done)), fire()))
            }
        }
        Task::DropTimer { call, compensates } => {
            let outcome = Outcome::Dropped { compensates: *compensates };
            let end = current_id(call, work)?.map(|id| Operation::End { id, outcome });
            Some((Ok(Response::Applied(end.is_some())), operating(end.into_iter().collect())))
        }
        Task::Operations(operations) => {
            for operation in operations {
                if !operation.is_possible(work)? {
                    return Ok(Some(only(Ok(Response::Applied(false)))));
                }
            }
            Some((Ok(Response::Applied(true)), operating(operations.clone())))
        }
    })
}

/// The id under which a timer is stored now, unless it has ended or been replaced.
fn current_id(timer: &PendingCall, work: &Work<'_>) -> Result<Option<CallId>, StoreError> {
    let found = match timer.timer.as_ref().and_then(|schedule| schedule.name.as_ref()) {
        Some(name) => find_timer(work, &timer.envelope.from, name)?,
        None => timer.id.is_pending(work)?.then_some(timer.id),
    };
    Ok(found.filter(|id| id.number == timer.id.number))
}

/// The response to an earlier attempt of a call, if the shard remembers one.
fn known(
    placed: &PlacedCall,
    work: &Work<'_>,
    changes: &Changes,
) -> Result<Option<Result<Response, RequestError>>, StoreError> {
    if let Some(was) = placed.was
        && !was.is_waiting(work)?
    {
        return Ok(Some(Ok(Response::Answer(Answer::Reply(Bytes::new()).encode()))));
    }
    let Some(name) = placed.call.name else { return Ok(None) };
    Ok(name.find_reply(work)?.map(|found| match found {
        // The call's last send has ended in this group, perhaps in a lane that is not committed.
        Ok(_) if changes.answered.iter().any(|(call, _)| call.id() == name.id()) => {
            Ok(Response::Withheld(name))
        }
        Ok(remembered) => Ok(response_of(name, remembered)),
        Err(NameReused) => Err(RequestError::RequestIdReused),
    }))
}

/// Decides a task whose function has run. The function's effects count only if it succeeded.
fn conclude(
    registry: &Registry,
    task: &Task,
    (answer, effects): (Result<Answer, RequestError>, commit::Call),
    now: Timestamp,
) -> Step {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return (Err(error), commit::Call::default()),
    };
    let mut call = if matches!(answer, Answer::Reply(_)) { effects } else { operating(Vec::new()) };
    let (outcome, operation) = match (task, task.send()) {
        (Task::Call(placed), _) => return conclude_call(registry, placed, &answer, call),
        (Task::Send { delivery, origin, .. }, Some(send)) => {
            let outcome = outcome_of(answer, task.context());
            let end = |outcome| delivery.end(send, *origin, outcome);
            (outcome.clone(), outcome.ok().map(end))
        }
        (Task::Timer(timer), _) => {
            let id = timer.call.id;
            let outcome = outcome_of(answer, None);
            let operation = match outcome.clone() {
                Ok(outcome) => Operation::End { id, outcome },
                Err(error) => Operation::Fail { id, failure: failure_of(&timer.call, &error, now) },
            };
            (outcome, Some(operation))
        }
        (Task::Send { .. } | Task::DropTimer { .. } | Task::Operations(_), _) => {
            return (
                Err(RequestError::internal("the task has no function")),
                operating(Vec::new()),
            );
        }
    };
    // The timer ends first, because its function may set or cancel a timer with the same name.
    call.operations.splice(..0, operation);
    (Ok(Response::Attempt(outcome.map_or_else(Attempt::Failed, Attempt::Ended))), call)
}

fn conclude_call(
    registry: &Registry,
    PlacedCall { call: asked, was, .. }: &PlacedCall,
    answer: &Answer,
    mut call: commit::Call,
) -> Step {
    match answer {
        Answer::Refused(status) if is_transient(status) => {}
        // No client requests the response to a scheduled call, and a rejection finishes it.
        Answer::Reply(_) | Answer::Refused(_) if was.is_some() => call.was = *was,
        Answer::Reply(reply) => {
            let traits = || registry.traits((&asked.service, &asked.method));
            call.waits = !call.operations.is_empty() && traits().is_some_and(|it| it.waits);
            (call.name, call.reply) = (asked.name, reply.clone());
        }
        Answer::Refused(_) | Answer::Failed(_) => {}
    }
    let response = match call.awaited().and(call.name) {
        Some(name) => Response::Withheld(name),
        None => Response::Answer(answer.encode()),
    };
    (Ok(response), call)
}

fn operating(operations: Vec<Operation>) -> commit::Call {
    commit::Call { operations, ..commit::Call::default() }
}

/// Discards the writes of a failed call by rebuilding the transaction from the earlier calls.
fn without<'s>(
    shard: &'s dyn Reader,
    before: &Decision,
    now: Timestamp,
) -> Result<Work<'s>, StoreError> {
    let mut work = Work::new(shard);
    work.begin(now);
    for call in &before.calls {
        call.apply(&mut work, &mut DroppedTables::default())?;
    }
    Ok(work)
}
