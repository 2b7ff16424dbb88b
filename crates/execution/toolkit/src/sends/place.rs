//! Determines where a function's sends run, and turns them into the operations of its commit.

use std::sync::Arc;

use breccia_shard::commit::Operation;
use breccia_shard::commit::context::CallContext;
use breccia_shard::commit::envelope::{Address, Envelope, Target};
use breccia_shard::commit::later::LaterCall;
use breccia_shard::commit::pending::{Timer, TimerName};
use breccia_shard::commit::workflow::{Step, Workflow};
use breccia_types::Trace;
use bytes::Bytes;
use tonic::{Code, Status};

use super::chain::{Chain, DraftStep};
use super::{Draft, Drafts, Request, Schedule, Unsendable, Unsent};
use crate::Result;
use crate::limits::LATER_CALLS_MAX;
use crate::registry::{AnyService, Place, Registry};

impl Registry {
    /// Looks up a service by its full name.
    pub(crate) fn find_service(&self, name: &str) -> Option<&dyn AnyService> {
        self.services.get(name).map(AsRef::as_ref)
    }
}

impl Unsent {
    /// Takes the sends and timers, and returns the operations that store them. The sender is the
    /// function's service and key.
    ///
    /// # Errors
    /// [`Unsendable`].
    pub(crate) fn place(
        &self,
        registry: &Registry,
        sender: (&str, &[u8]),
    ) -> Result<Vec<Operation>, Unsendable> {
        self.place_by(sender, |call| {
            locate(registry.find_service(&call.service).ok_or_else(missing)?, call)
        })
    }

    /// Like [`Unsent::place`], with a function that splits a call by key.
    pub(crate) fn place_by(
        &self,
        (service, key): (&str, &[u8]),
        locate: impl Fn(&Request) -> Result<Vec<Target>>,
    ) -> Result<Vec<Operation>, Unsendable> {
        let Drafts { list, problem, .. } = std::mem::take(&mut *self.0.lock());
        problem.map_or(Ok(()), Err)?;
        let from = Bytes::copy_from_slice(key);
        let named = |name| TimerName { service: service.to_owned(), name };
        let target_of = |call: &Request| undivided(call, locate(call));
        let mut operations = Vec::with_capacity(list.len());
        for draft in list {
            let (chain, schedule) = match draft {
                Draft::Calls(chain, schedule) => (chain, schedule),
                Draft::Cancel(name) => {
                    operations
                        .push(Operation::CancelTimer { key: from.clone(), name: named(name) });
                    continue;
                }
            };
            let Some(call) = chain.single() else {
                operations.extend(start(&chain, &from, &target_of)?);
                continue;
            };
            if chain.or_else.is_empty() && schedule.is_none() {
                let parts = locate(call).map_err(|status| unsendable(call, &status))?;
                let sends = parts.into_iter().map(|part| Envelope::new(from.clone(), part));
                operations.extend(sends.map(Operation::Send));
                continue;
            }
            let mut envelope = Envelope::new(from.clone(), target_of(call)?);
            envelope.or_else = chain.or_else.iter().map(target_of).collect::<Result<_, _>>()?;
            operations.push(match schedule {
                None => Operation::Send(envelope),
                Some(Schedule { name, due, every }) => {
                    let timer = Timer { name: Some(named(name)), due, every, tick: None };
                    Operation::SetTimer(envelope, timer)
                }
            });
        }
        if operations.iter().map(|it| it.calls_added().max(1)).sum::<usize>() > LATER_CALLS_MAX {
            let reason = format!("the function sent more than {LATER_CALLS_MAX} calls");
            return Err(Unsendable::TooLarge(reason));
        }
        Ok(operations)
    }
}

/// The operation that starts a workflow, unless the workflow has no step.
fn start(
    chain: &Chain,
    from: &Bytes,
    target_of: &dyn Fn(&Request) -> Result<Target, Unsendable>,
) -> Result<Option<Operation>, Unsendable> {
    let step = |DraftStep { stage, is_joined, call, undo }: &DraftStep| {
        let (target, undo) = (target_of(call)?, undo.as_ref().map(target_of).transpose()?);
        Ok(Step { stage: *stage, is_joined: *is_joined, target, undo })
    };
    let workflow = Workflow {
        from: from.clone(),
        steps: chain.steps.iter().map(step).collect::<Result<_, Unsendable>>()?,
        or_else: chain.or_else.iter().map(target_of).collect::<Result<_, _>>()?,
        responder: chain.responder,
        trace: None,
    };
    Ok((!workflow.steps.is_empty()).then(|| Operation::Start(Box::new(workflow))))
}

/// Checks that a step that responds fits the method that has started its workflow. `find` looks up
/// a service.
pub(crate) fn check_workflows<'s>(
    operations: &[Operation],
    (service, method): (&str, &str),
    find: impl Fn(&str) -> Option<&'s dyn AnyService>,
) -> Result<(), String> {
    let mut has_responder = false;
    for operation in operations {
        let Operation::Start(workflow) = operation else { continue };
        let responder = workflow.responder.and_then(|step| workflow.steps.get(step));
        let Some((Step { target, .. }, sender)) = responder.zip(find(service)) else { continue };
        if std::mem::replace(&mut has_responder, true) {
            return Err("only one step can `respond`".to_owned());
        }
        if !sender.traits(method).is_some_and(|traits| traits.waits) {
            return Err(format!("`respond` needs the option `wait`, which {method} does not have"));
        }
        let given = find(&target.service).and_then(|it| it.response_type(&target.method));
        if let Some((given, wanted)) = given.zip(sender.response_type(method))
            && given != wanted
        {
            let step = &target.method;
            return Err(format!("{step} cannot `respond` with {given}: {method} returns {wanted}"));
        }
    }
    Ok(())
}

/// Passes the trace of a call on to its sends, timers and workflows. A recurring timer gets none,
/// because its trace would never end.
pub(crate) fn add_trace(operations: &mut [Operation], trace: Option<Trace>) {
    let Some(context) = CallContext::of(trace, None) else { return };
    for operation in operations {
        match operation {
            Operation::Send(call) | Operation::SetTimer(call, Timer { every: None, .. }) => {
                call.context = Some(Arc::clone(&context));
            }
            Operation::Start(workflow) => workflow.trace = trace,
            _ => {}
        }
    }
}

/// Splits a call into one call per key, and determines where each runs.
pub(crate) fn locate(known: &dyn AnyService, call: &Request) -> Result<Vec<Target>> {
    let Request { service, method, request } = call;
    let part = |request: Bytes| {
        let address = match known.place(method, &request).ok_or_else(missing)?? {
            Place::Write(partition) => Address::Key(Bytes::copy_from_slice(partition.as_bytes())),
            Place::Effect => Address::Effect(rand::random()),
            _ => return Err(Status::unimplemented("only write methods and effects can be sent")),
        };
        Ok(Target { service: service.clone(), method: method.clone(), request, address })
    };
    known.divide(method, request.clone())?.into_iter().map(part).collect()
}

/// The operation that stores a call of `after` or `at` from the key `from` to the key `to`.
pub(crate) fn schedule(call: LaterCall, from: &[u8], to: &[u8]) -> Operation {
    let LaterCall { id, service, method, request } = call;
    let address = Address::Key(Bytes::copy_from_slice(to));
    let (from, target) =
        (Bytes::copy_from_slice(from), Target { service, method, request, address });
    let envelope = Envelope { is_lenient: true, ..Envelope::new(from, target) };
    Operation::SetTimer(envelope, Timer { name: None, due: id.due(), every: None, tick: None })
}

fn undivided(call: &Request, parts: Result<Vec<Target>>) -> Result<Target, Unsendable> {
    let parts = parts.map_err(|status| unsendable(call, &status))?;
    let [target] = <[Target; 1]>::try_from(parts).map_err(|parts| {
        let reason = format!(
            "its request has {} keys, but must have one in a workflow, in a timer or with `or_else`",
            parts.len()
        );
        unsendable(call, &Status::internal(reason))
    })?;
    Ok(target)
}

fn unsendable(Request { service, method, .. }: &Request, status: &Status) -> Unsendable {
    let reason = format!("cannot send a call to {service}/{method}: {}", status.message());
    match status.code() {
        Code::InvalidArgument => Unsendable::Invalid(reason),
        _ => Unsendable::Misuse(reason),
    }
}

fn missing() -> Status {
    Status::unimplemented("there is no such method")
}
