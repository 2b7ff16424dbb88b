//! Runs one write function, and checks what it has scheduled and sent. This code may block.

use breccia_ring::partition::Partition;
use breccia_shard::DroppedTables;
use breccia_shard::commit::envelope::{Address, Target};
use breccia_shard::commit::later::{self, LaterCall, LaterId};
use breccia_shard::commit::pending::Counts;
use breccia_shard::commit::{self, Operation};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::id::digest;
use breccia_types::wire::Writer;
use breccia_types::{RequestError, ShardId};
use bytes::Bytes;
use tonic::Status;

use super::task::{Invocation, PlacedCall, Task};
use super::{BUILT_IN, IMPORT};
use crate::limits::{LATER_CALLS_MAX, LATER_CALLS_PER_SHARD_MAX, WRITE_REPLY_BYTES_MAX};
use crate::reads::caught;
use crate::registry::{Method, Place, Registry};
use crate::sends::{Inputs, Unsendable, Unsent, add_trace, check_workflows, schedule, success};
use crate::transaction::{Transaction, Written};
use crate::view::{Failure, Scope};
use crate::wire::Answer;

/// What all functions of a group share.
pub(super) struct Context<'c> {
    pub(super) registry: &'c Registry,
    pub(super) shard: ShardId,
    pub(super) dropped: &'c DroppedTables,
}

/// The result of a write function.
pub(super) struct Invoked<'w> {
    /// The rows including the function's writes, even if it has failed.
    pub(super) work: Work<'w>,
    pub(super) answer: Result<Answer, RequestError>,
    /// The function's writes, scheduled calls and operations.
    pub(super) effects: commit::Call,
}

/// Runs the function of a task.
///
/// # Errors
/// Any error from reading the shard.
pub(super) fn invoke<'w>(
    context: &Context<'_>,
    task: &Task,
    work: Work<'w>,
) -> Result<Invoked<'w>, StoreError> {
    let Some(invocation) = task.invocation() else {
        let answer = Ok(Answer::Failed("the call has no key".to_owned()));
        return Ok(Invoked { work, answer, effects: commit::Call::default() });
    };
    let scope = Scope::Partition(invocation.key.to_vec());
    let transaction = Transaction::new(work, scope, context.dropped.clone());
    let firing = if let Task::Timer(timer) = task { Some(&timer.call) } else { None };
    let known = context.registry.services.get_key_value(invocation.service);
    let inputs = Inputs::of(task.context(), |name| context.registry.find_service(name));
    let mut transaction = transaction.of(known.map_or(BUILT_IN, |(name, _)| name), firing, inputs);
    let (registry, method) = (context.registry, (invocation.service, invocation.method));
    let mut answer = registry.isolation.run_write(method, invocation.key, context.shard, || {
        let observed = registry.observe(method, invocation.trace);
        observed.run(|| invocation.by.run(|| run(registry, &invocation, task, &mut transaction)))
    });
    let Written { work, writes, later, unsent, failure, .. } = transaction.end();
    let mut effects = commit::Call { writes, later, ..commit::Call::default() };
    match failure {
        Some(Failure::Store(error)) => return Err(error),
        Some(Failure::Misuse(reason)) => answer = Ok(Answer::Failed(reason)),
        Some(Failure::Dropped(id)) => answer = Err(RequestError::TableDropped { id }),
        None if matches!(answer, Ok(Answer::Reply(_))) => {
            let problem = match settle(registry, &invocation, &mut effects, &unsent) {
                Ok(()) => {
                    derive_effect_ids(task, &mut effects.operations);
                    check_room(context, task, &effects, &work)?
                }
                Err(error) => Some(Ok(error.into())),
            };
            answer = problem.unwrap_or(answer);
        }
        None | Some(Failure::GivenUp) => {}
    }
    Ok(Invoked { work, answer, effects })
}

/// Runs a function. The key of a stored call may come from an earlier release.
fn run(
    registry: &Registry,
    Invocation { service, method, request, key, .. }: &Invocation<'_>,
    task: &Task,
    transaction: &mut Transaction<'_>,
) -> Answer {
    if (*service, *method) == (BUILT_IN, IMPORT) {
        return caught(|| crate::import::run(registry, transaction, Bytes::clone(request)));
    }
    let Some(Method::Write { place, run }) =
        registry.opened(service).and_then(|it| it.method(method))
    else {
        return Answer::Failed(format!("the leader has no write method {service}/{method}"));
    };
    let (is_stored, mut has_key) = (task.pending_id().is_some(), true);
    let answer = caught(|| {
        has_key = !is_stored || place(request).is_ok_and(|found| found.as_bytes() == *key);
        if has_key { run(transaction, Bytes::clone(request)) } else { Ok(Bytes::new()) }
    });
    match answer {
        _ if !has_key => Answer::Failed(format!(
            "{service}/{method} no longer derives the key with which the call was stored: restore \
             the method's key, or drop the call"
        )),
        Answer::Reply(reply) if reply.len() > WRITE_REPLY_BYTES_MAX => Answer::Failed(format!(
            "the response has {} bytes; at most {WRITE_REPLY_BYTES_MAX} are allowed for a write",
            reply.len()
        )),
        // A response that its workflow cannot store must fail the call before its rows are kept.
        Answer::Reply(reply) if task.context().is_some() => success(reply.clone(), task.context())
            .map_or_else(Answer::Failed, |_| Answer::Reply(reply)),
        answer => answer,
    }
}

/// Determines the keys of the calls that a function has scheduled and sent, and turns them into
/// the operations of its commit.
///
/// # Errors
/// [`Unsendable`].
fn settle(
    registry: &Registry,
    sender: &Invocation<'_>,
    effects: &mut commit::Call,
    unsent: &Unsent,
) -> Result<(), Unsendable> {
    if !unsent.is_empty() {
        effects.operations = unsent.place(registry, (sender.service, sender.key))?;
        let method = (sender.service, sender.method);
        check_workflows(&effects.operations, method, |name| registry.find_service(name))
            .map_err(Unsendable::Misuse)?;
    }
    for call in std::mem::take(&mut effects.later) {
        let parts = parts(registry, &call).map_err(|status| {
            let LaterCall { service, method, .. } = &call;
            let reason = status.message();
            Unsendable::Misuse(format!("cannot schedule a call to {service}/{method}: {reason}"))
        })?;
        for (part, key) in parts {
            effects.operations.push(schedule(part, sender.key, key.as_bytes()));
        }
    }
    if effects.operations.len() > LATER_CALLS_MAX {
        let reason = format!("the function scheduled more than {LATER_CALLS_MAX} calls");
        return Err(Unsendable::Misuse(reason));
    }
    add_trace(&mut effects.operations, sender.trace);
    Ok(())
}

/// Splits a scheduled call into one call per key, and checks that each can run.
fn parts(registry: &Registry, call: &LaterCall) -> crate::Result<Vec<(LaterCall, Partition)>> {
    let missing = || Status::unimplemented("there is no such method");
    let known = registry.services.get(call.service.as_str()).ok_or_else(missing)?;
    let requests = known.divide(&call.method, call.request.clone())?;
    let part = |(number, request): (usize, Bytes)| {
        let Place::Write(key) = known.place(&call.method, &request).ok_or_else(missing)?? else {
            return Err(Status::unimplemented("only write methods can be scheduled"));
        };
        let id = if number == 0 { call.id } else { LaterId::new(call.id.due(), rand::random()) };
        Ok((LaterCall { id, request, ..call.clone() }, key))
    };
    requests.into_iter().enumerate().map(part).collect()
}

/// Replaces the random IDs of the effects that a send or a timer has caused. If a restored cluster
/// runs that call again, the same effects get the same IDs, so the other system can recognize them.
fn derive_effect_ids(task: &Task, operations: &mut [Operation]) {
    let Some(cause) = task.pending_id() else { return };
    let timer = if let Task::Timer(due) = task { due.call.timer.as_ref() } else { None };
    let step = task.context().and_then(|context| context.step);
    let (mut effects, is_effect) = (Vec::new(), |target: &&mut Target| target.key().is_none());
    for operation in operations {
        match operation {
            Operation::Send(it) | Operation::SetTimer(it, _) => {
                let targets = std::iter::once(&mut it.target).chain(&mut it.or_else);
                effects.extend(targets.filter(is_effect));
            }
            Operation::Start(workflow) => effects.extend(workflow.targets_mut().filter(is_effect)),
            _ => {}
        }
    }
    for (ordinal, target) in effects.into_iter().enumerate() {
        let mut identity = Vec::new();
        let mut to = Writer::new(&mut identity);
        to.put_count(ordinal);
        // A step that a restored shard sends again has a new number, but the same workflow.
        to.put_varint(step.map_or(cause.number, |step| step.workflow));
        to.put_varint(u64::from(cause.home.get()));
        to.put_option(timer, |to, timer| to.put_zigzag(timer.due.as_micros()));
        to.put_bytes(&target.request);
        to.put_bytes(target.method.as_bytes());
        to.put_bytes(target.service.as_bytes());
        if let Some(step) = step {
            to.put_count(step.index);
            to.put_bool(step.is_undo);
        }
        target.address = Address::Effect(digest(&identity));
    }
}

/// Returns the response to a call that would add pending calls to a shard that has too many.
fn check_room(
    context: &Context<'_>,
    task: &Task,
    effects: &commit::Call,
    work: &Work<'_>,
) -> Result<Option<Result<Answer, RequestError>>, StoreError> {
    let added: usize = effects.operations.iter().map(Operation::calls_added).sum();
    // A pending call that only adds its successor does not increase the total.
    let replaced = usize::from(!matches!(task, Task::Call(PlacedCall { was: None, .. })));
    if added <= replaced {
        return Ok(None);
    }
    let stored = later::count(work)?.saturating_add(Counts::read(work)?.total());
    Ok(match task {
        Task::Call(_) if stored >= LATER_CALLS_PER_SHARD_MAX => {
            Some(Err(RequestError::Busy { shard: context.shard }))
        }
        // Sends and timers get more room, so that they can drain a shard that clients have filled.
        _ if stored >= 2 * LATER_CALLS_PER_SHARD_MAX => Some(Ok(Answer::Failed(format!(
            "the shard has {stored} pending calls and accepts no more: see `breccia calls`"
        )))),
        _ => None,
    })
}
