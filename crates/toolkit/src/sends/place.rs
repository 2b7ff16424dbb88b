//! Determines where a function's sends run, and turns them into the operations of its commit.

use breccia_service::commit::Operation;
use breccia_service::commit::envelope::{Address, Envelope, Target};
use breccia_service::commit::later::LaterCall;
use breccia_service::commit::pending::{Timer, TimerName};
use bytes::Bytes;
use tonic::{Code, Status};

use super::{Draft, Drafts, Request, Schedule, Unsendable, Unsent};
use crate::Result;
use crate::limits::LATER_CALLS_MAX;
use crate::registry::{AnyService, Place, Registry};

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
            locate(registry.services.get(call.service.as_str()).ok_or_else(missing)?.as_ref(), call)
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
        let envelope =
            |target, or_else| Envelope { from: from.clone(), target, or_else, is_lenient: false };
        let mut operations = Vec::with_capacity(list.len());
        for draft in list {
            let (calls, schedule) = match draft {
                Draft::Calls(calls, schedule) => (calls, schedule),
                Draft::Cancel(name) => {
                    operations
                        .push(Operation::CancelTimer { key: from.clone(), name: named(name) });
                    continue;
                }
            };
            if let ([call], None) = (calls.as_slice(), &schedule) {
                let parts = locate(call).map_err(|status| unsendable(call, &status))?;
                let sends = parts.into_iter().map(|part| envelope(part, Vec::new()));
                operations.extend(sends.map(Operation::Send));
                continue;
            }
            let targets = calls.iter().map(|call| undivided(call, locate(call)));
            let mut targets = targets.collect::<Result<Vec<_>, _>>()?.into_iter();
            let Some(target) = targets.next() else { continue };
            let envelope = envelope(target, targets.collect());
            operations.push(match schedule {
                None => Operation::Send(envelope),
                Some(Schedule { name, due, every }) => {
                    let timer = Timer { name: Some(named(name)), due, every, tick: None };
                    Operation::SetTimer(envelope, timer)
                }
            });
        }
        if operations.len() > LATER_CALLS_MAX {
            let reason = format!("the function sent more than {LATER_CALLS_MAX} calls");
            return Err(Unsendable::Misuse(reason));
        }
        Ok(operations)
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
    let envelope = Envelope { from, target, or_else: Vec::new(), is_lenient: true };
    Operation::SetTimer(envelope, Timer { name: None, due: id.due(), every: None, tick: None })
}

fn undivided(call: &Request, parts: Result<Vec<Target>>) -> Result<Target, Unsendable> {
    let parts = parts.map_err(|status| unsendable(call, &status))?;
    let [target] = <[Target; 1]>::try_from(parts).map_err(|parts| {
        let reason = format!(
            "its request has {} keys, but must have one in a timer or with `or_else`",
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
