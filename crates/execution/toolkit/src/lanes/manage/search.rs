//! Finds the calls of a shard that match an operator's filter, and describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_node::LeadError;
use breccia_ring::key::show_component;
use breccia_shard::commit::context::StepRef;
use breccia_shard::commit::envelope::{Address, Envelope, Target};
use breccia_shard::commit::hold;
use breccia_shard::commit::later::{self, LaterCall, LaterId};
use breccia_shard::commit::pending::{self, CallId, Counts, PendingCall as Record, Queue};
use breccia_shard::commit::workflow::{self, Workflow};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::id::digest;
use breccia_types::{Slot, Trace};
use bytes::Bytes;
use prost_reflect::DynamicMessage;

use super::Response;
use crate::effect::show_id;
use crate::lanes::LaneState;
use crate::limits::CALLS_REQUEST_SHOWN_BYTES_MAX;
use crate::pending::{CallFilter, CallKind, CallState, PendingCall, WorkflowStep};
use crate::registry::{Place, Registry};

/// The number of records that are read at once. Each can have a request of a megabyte.
const READ_AT_ONCE: usize = 64;

/// Identifies the record of a call within its shard.
#[derive(Clone, Copy)]
pub(super) enum RecordId {
    Pending(CallId),
    /// A call that was scheduled below the feature level of sends.
    Scheduled(LaterId),
}

/// A call that matches a filter.
pub(super) struct Match {
    pub(super) id: RecordId,
    /// The description, without the request and the workflow.
    pub(super) call: PendingCall,
    request: Bytes,
    /// The home of the call's workflow, and the call's place in it.
    step: Option<(Slot, StepRef)>,
}

/// Returns the matching calls that are due first.
pub(super) async fn list(
    shared: &Arc<LaneState>,
    filter: CallFilter,
) -> Result<Response, LeadError> {
    let state = Arc::clone(shared);
    let listing = shared.read(move |work| {
        let (mut first, mut matched) = (BTreeMap::new(), 0);
        search(&state, work, &filter, |Match { call, request, step, .. }| {
            matched += 1;
            let request =
                (request.len() <= CALLS_REQUEST_SHOWN_BYTES_MAX).then(|| request.to_vec());
            first.insert((call.due_micros, call.id.clone(), matched), (call, request, step));
            if first.len() > filter.listed() {
                first.pop_last();
            }
        })?;
        let (mut calls, mut steps) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (call, request, step) in first.into_values() {
            if let Some((home, step)) = step {
                steps.entry((home, step.workflow)).or_default().push((calls.len(), step));
            }
            let request = request.and_then(|request| to_json(&state.registry, &call, &request));
            calls.push(PendingCall { request, ..call });
        }
        // A plan can be large, so it is read once for all the calls of a join.
        for ((home, number), steps) in steps {
            let Some(plan) = workflow::find(work, home, number)? else { continue };
            for (at, step) in steps {
                if let Some(call) = calls.get_mut(at) {
                    describe_step(call, &plan, home, step);
                }
            }
        }
        Ok(Response { matched, calls, ..Response::default() })
    });
    listing.await
}

/// Counts all calls, their `or_else` calls and the steps of workflows by method.
pub(super) async fn count(shared: &LaneState) -> Result<Response, LeadError> {
    let counting = shared.read(|work| {
        let mut methods = BTreeMap::<_, u64>::new();
        for queue in Queue::ALL {
            visit_queue(work, queue, |Record { envelope, .. }| {
                // The steps of a workflow are counted in its plan.
                if envelope.step().is_some() {
                    return ControlFlow::Continue(());
                }
                for target in std::iter::once(envelope.target).chain(envelope.or_else) {
                    *methods.entry((target.service, target.method)).or_default() += 1;
                }
                ControlFlow::Continue(())
            })?;
        }
        visit_scheduled(work, |call| {
            *methods.entry((call.service, call.method)).or_default() += 1
        })?;
        workflow::visit_targets(work, |Target { service, method, .. }| {
            *methods.entry((service.clone(), method.clone())).or_default() += 1;
        })?;
        Ok(Response { methods: methods.into_iter().collect(), ..Response::default() })
    });
    counting.await
}

/// Passes each matching call to `found`. The calls of each queue come in their stored order.
pub(super) fn search(
    shared: &LaneState,
    work: &Work<'_>,
    filter: &CallFilter,
    mut found: impl FnMut(Match),
) -> Result<(), StoreError> {
    let mut offer = |candidate: Match| {
        if filter.matches(&candidate.call) {
            found(candidate);
        }
    };
    let (shard, is_held) = (shared.lead.shard().get(), hold::is_held(work)?);
    let running = shared.attempts.running();
    let is_only_dead = filter.dead && Counts::read(work)?.parked == 0;
    for queue in Queue::ALL.into_iter().filter(|queue| !is_only_dead || *queue == Queue::Dead) {
        visit_queue(work, queue, |record| {
            let is_running = running.contains(&record.id);
            offer(describe(record, shard, is_held, is_running));
            ControlFlow::Continue(())
        })?;
    }
    if filter.dead {
        return Ok(());
    }
    visit_scheduled(work, |call| offer(describe_scheduled(shared, call)))
}

/// Returns the current IDs of those timers that still exist. A timer's record moves whenever the
/// timer ticks or fails.
pub(super) fn find_timers(work: &Work<'_>, timers: &[CallId]) -> Result<Vec<CallId>, StoreError> {
    let mut wanted: BTreeSet<_> = timers.iter().map(|id| (id.home, id.number)).collect();
    let mut found = Vec::new();
    visit_queue(work, Queue::Timers, |Record { id, .. }| {
        found.extend(wanted.remove(&(id.home, id.number)).then_some(id));
        if wanted.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

fn visit_queue(
    work: &Work<'_>,
    queue: Queue,
    mut visit: impl FnMut(Record) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut next = Some(CallId::first(queue));
    while let Some(from) = next {
        let page = pending::first(work, from, READ_AT_ONCE)?;
        next = page.get(READ_AT_ONCE - 1).map(|last| last.id.next());
        if page.into_iter().try_for_each(&mut visit).is_break() {
            break;
        }
    }
    Ok(())
}

fn visit_scheduled(work: &Work<'_>, mut visit: impl FnMut(LaterCall)) -> Result<(), StoreError> {
    let mut next = Some(LaterId::FIRST);
    while let Some(from) = next {
        let page = later::first(work, from, READ_AT_ONCE + 1)?;
        next = page.get(READ_AT_ONCE).map(|following| following.id);
        page.into_iter().take(READ_AT_ONCE).for_each(&mut visit);
    }
    Ok(())
}

fn describe(record: Record, shard: u32, is_held: bool, is_running: bool) -> Match {
    let state = match record.id.queue {
        Queue::Dead => CallState::Dead,
        _ if record.is_parked() => CallState::Parked,
        Queue::Effects if is_held => CallState::Held,
        _ if is_running => CallState::Running,
        _ if record.failure.is_some() => CallState::Failing,
        _ => CallState::Waiting,
    };
    let Record { id, envelope, created, timer, failure, .. } = record;
    let (trace, step) = (envelope.trace(), envelope.step().map(|step| (id.home, step)));
    let due = timer.as_ref().map_or(created, |timer| timer.due);
    let retry_at = failure.as_ref().and_then(|failure| failure.retry_at);
    let Envelope { from, target, or_else, is_lenient, .. } = envelope;
    let key = show_component(target.key().unwrap_or(&from));
    let Target { service, method, request, address } = target;
    let effect = if let Address::Effect(id) = address { Some(id) } else { None };
    let (kind, shown_id) = identify(id, is_lenient, effect);
    let call = PendingCall {
        id: shown_id,
        kind,
        state,
        shard,
        service,
        method,
        key: Some(key),
        sender: Some(show_component(&from)),
        due_micros: retry_at.unwrap_or(due).as_micros(),
        timer: timer.and_then(|timer| Some(timer.name?.name)),
        failures: failure.as_ref().map_or(0, |failure| failure.attempts),
        error: failure.map(|failure| failure.error),
        or_else: or_else.into_iter().next().map(|target| target.method),
        request: None,
        trace_id: trace.map(Trace::id),
        workflow: None,
    };
    Match { id: RecordId::Pending(id), call, request, step }
}

/// The kind of a call, and the ID under which operators see it.
pub(super) fn identify(
    id: CallId,
    is_lenient: bool,
    effect: Option<[u8; 16]>,
) -> (CallKind, String) {
    let kind = match effect {
        _ if is_lenient => CallKind::Scheduled,
        _ if id.queue == Queue::Timers => CallKind::Timer,
        None => CallKind::Send,
        Some(effect) => return (CallKind::Effect, show_id(effect)),
    };
    (kind, show_number(id.home, id.number))
}

fn show_number(home: Slot, number: u64) -> String {
    // After a single digest, consecutive numbers would share the digits that tables show.
    show_id(digest(&digest(&[&home.get().to_be_bytes()[..], &number.to_be_bytes()].concat())))
}

/// Adds what the plan of its workflow says to the description of a call.
fn describe_step(call: &mut PendingCall, plan: &Workflow, home: Slot, step: StepRef) {
    let Some(own) = plan.steps.get(step.index) else { return };
    let in_stage = |stage| plan.steps.iter().filter(move |other| other.stage == stage);
    let later = plan.steps.iter().find(|other| other.stage > own.stage && !step.is_undo);
    let next = later.into_iter().flat_map(|first| in_stage(first.stage));
    let next: BTreeSet<_> = next.map(|other| &other.target.method).collect();
    call.or_else = plan.or_else.first().filter(|_| !step.is_undo).map(|it| it.method.clone());
    call.workflow = Some(WorkflowStep {
        id: show_number(home, step.workflow),
        step: step.index as u64 + 1,
        steps: plan.steps.len() as u64,
        is_undo: step.is_undo,
        joined: in_stage(own.stage).filter(|other| other.is_joined).count() as u64,
        next: next.into_iter().cloned().collect(),
    });
}

fn describe_scheduled(shared: &LaneState, call: LaterCall) -> Match {
    let LaterCall { id, service, method, request } = call;
    let known = shared.registry.services.get(service.as_str());
    let key = match known.and_then(|known| known.place(&method, &request)) {
        Some(Ok(Place::Write(partition))) => Some(show_component(partition.as_bytes())),
        _ => None,
    };
    let (failures, error) = shared.failures.of(id).unzip();
    let call = PendingCall {
        id: show_id(digest(&id.as_bytes())),
        kind: CallKind::Scheduled,
        state: if error.is_some() { CallState::Failing } else { CallState::Waiting },
        shard: shared.lead.shard().get(),
        service,
        method,
        key,
        sender: None,
        timer: None,
        due_micros: id.due().as_micros(),
        failures: failures.unwrap_or_default(),
        error,
        or_else: None,
        request: None,
        trace_id: None,
        workflow: None,
    };
    Match { id: RecordId::Scheduled(id), call, request, step: None }
}

/// Converts the request of a call to JSON, if this release describes its method.
fn to_json(registry: &Registry, call: &PendingCall, request: &[u8]) -> Option<serde_json::Value> {
    let successor = registry.services.get(call.service.as_str())?.successor(&call.method);
    let name = successor.unwrap_or(&call.method);
    let service = registry.pool(&call.service)?.get_service_by_name(&call.service)?;
    let method = service.methods().find(|method| method.name() == name)?;
    serde_json::to_value(DynamicMessage::decode(method.input(), request).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_one_commit_have_different_abbreviated_ids() {
        let ids = (0..1_000).map(|number| show_number(Slot::from_crc(7), number));
        let shown: BTreeSet<String> = ids.map(|id| id.chars().take(8).collect()).collect();
        assert_eq!(shown.len(), 1_000);
    }
}
