//! The kinds of work that a lane runs, and their responses.

use std::sync::Arc;

use breccia_shard::commit::context::CallContext;
use breccia_shard::commit::envelope::Target;
use breccia_shard::commit::later::LaterId;
use breccia_shard::commit::pending::{CallId, PendingCall};
use breccia_shard::commit::receipts::{Attempt, DeliveredSend, Delivery, Origin};
use breccia_shard::commit::{CallName, Operation};
use breccia_types::{RequestError, Trace};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::called_by::CalledBy;
use crate::wire::Call;

/// Work that is queued in a lane.
pub(super) enum Task {
    /// A call from a client, or one that was scheduled below the feature level of sends.
    Call(PlacedCall),
    /// The send at a position of a delivery.
    Send { delivery: Arc<Delivery>, at: usize, origin: Origin },
    /// A timer that is due.
    Timer(Box<DueTimer>),
    /// Drops a timer. The record of a named timer may have moved since it was read.
    DropTimer { call: Box<PendingCall>, compensates: bool },
    /// Operations that need no function. They are committed together, or not at all.
    Operations(Vec<Operation>),
}

/// A call together with the partition key of its request.
pub(super) struct PlacedCall {
    pub(super) call: Call,
    pub(super) partition: Vec<u8>,
    /// The ID of the scheduled call, if this is one.
    pub(super) was: Option<LaterId>,
}

/// A timer that is due.
pub(super) struct DueTimer {
    pub(super) call: PendingCall,
    /// The key of the call in this release, if it differs from the stored one.
    pub(super) key: Option<Bytes>,
    /// Whether the function runs in this commit. Otherwise the timer becomes a send or an effect.
    pub(super) runs: bool,
    /// The earlier timer between the same keys, which must fire first.
    pub(super) after: Option<CallId>,
}

/// The write function that a task runs.
pub(super) struct Invocation<'i> {
    pub(super) service: &'i str,
    pub(super) method: &'i str,
    pub(super) request: &'i Bytes,
    pub(super) key: &'i [u8],
    pub(super) by: &'i CalledBy,
    pub(super) trace: Option<Trace>,
}

/// The result of a task.
#[derive(Debug)]
pub(super) enum Response {
    /// The encoded answer to a call.
    Answer(Bytes),
    /// The call has been committed, and its answer is withheld until its sends have ended.
    Withheld(CallName),
    /// The result of a send or a timer.
    Attempt(Attempt),
    /// Whether the operations were possible.
    Applied(bool),
}

/// The channel for the result of a task.
pub(super) type Responder = oneshot::Sender<Result<Response, RequestError>>;

static SERVICE: CalledBy = CalledBy::Service;

impl Task {
    /// The size of the task while it is queued, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Call(placed) => placed.call.bytes(),
            Self::Send { .. } => {
                let context = self.context().map_or(0, CallContext::bytes);
                self.send().map_or(0, |send| send.target.bytes()) + context
            }
            Self::Timer(timer) => timer.call.envelope.bytes(),
            Self::DropTimer { call, .. } => call.envelope.bytes(),
            Self::Operations(operations) => operations.iter().map(Operation::bytes).sum(),
        }
    }

    /// The write function that the task runs, if any.
    pub(super) fn invocation(&self) -> Option<Invocation<'_>> {
        let trace = self.context().and_then(|context| context.trace);
        match self {
            Self::Call(PlacedCall { call, partition, .. }) => {
                let Call { service, method, request, by, .. } = call;
                Some(Invocation { service, method, request, key: partition, by, trace: call.trace })
            }
            Self::Send { .. } => Invocation::of(&self.send()?.target, None, trace),
            Self::Timer(timer) => {
                Invocation::of(&timer.call.envelope.target, timer.key.as_ref(), trace)
            }
            Self::DropTimer { .. } | Self::Operations(_) => None,
        }
    }

    /// The send or timer that the task attempts.
    pub(super) fn pending_id(&self) -> Option<CallId> {
        match self {
            Self::Send { delivery, .. } => self.send().map(|send| delivery.id_of(send)),
            Self::Timer(timer) => Some(timer.call.id),
            Self::Call(_) | Self::DropTimer { .. } | Self::Operations(_) => None,
        }
    }

    /// The context of the send or timer that the task attempts.
    pub(super) fn context(&self) -> Option<&CallContext> {
        match self {
            Self::Timer(timer) => timer.call.envelope.context.as_deref(),
            _ => self.send()?.context.as_deref(),
        }
    }

    pub(super) fn send(&self) -> Option<&DeliveredSend> {
        if let Self::Send { delivery, at, .. } = self { delivery.sends.get(*at) } else { None }
    }
}

impl<'i> Invocation<'i> {
    fn of(target: &'i Target, key: Option<&'i Bytes>, trace: Option<Trace>) -> Option<Self> {
        let Target { service, method, request, .. } = target;
        Some(Self { service, method, request, key: key.or(target.key())?, by: &SERVICE, trace })
    }
}

impl Response {
    /// The encoded answer to a call.
    pub(super) fn into_answer(self) -> Result<Bytes, RequestError> {
        match self {
            Self::Answer(answer) => Ok(answer),
            _ => Err(RequestError::internal("a call got the response to another kind of task")),
        }
    }
}

/// The result of a send or a timer. An error is a failure only if the call itself caused it.
pub(super) fn attempt_of(response: Result<Response, RequestError>) -> Attempt {
    match response {
        Ok(Response::Attempt(attempt)) => attempt,
        Err(error @ (RequestError::TableDropped { .. } | RequestError::BatchTooLarge { .. })) => {
            Attempt::Failed(error.to_string())
        }
        Ok(_) | Err(_) => Attempt::Deferred,
    }
}
