//! The contents of a pending call, and the ways in which the call can end.

use std::sync::Arc;

use breccia_types::Slot;
use breccia_types::Trace;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::context::{self, CallContext, StepRef};
use super::pending::{ERROR_BYTES_MAX, slot_of_key, truncated};

const KEY: u8 = 1;
const EFFECT: u8 = 2;

const DONE: u8 = 1;
const REJECTED: u8 = 2;
const DROPPED: u8 = 3;
const UNKNOWN: u8 = 4;
const RETURNED: u8 = 5;

/// The gRPC status codes `ABORTED` and `DATA_LOSS`.
const ABORTED: u8 = 10;
const DATA_LOSS: u8 = 15;

/// A call that a function has made, together with its sender and its compensations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The partition key of the function that made the call.
    pub from: Bytes,
    /// The call.
    pub target: Target,
    /// The calls to make after a rejection. Each is sent if the one before it is rejected.
    pub or_else: Vec<Target>,
    /// Whether the call follows the rules of `after` and `at`: a rejection leaves no dead letter,
    /// and after a failure it is retried indefinitely and delays no other call.
    pub is_lenient: bool,
    /// What the call carries besides its request.
    pub context: Option<Arc<CallContext>>,
}

/// A method, its request, and where it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The encoded request.
    pub request: Bytes,
    /// Where the call runs.
    pub address: Address,
}

/// Where a pending call runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// In the lane of this partition key.
    Key(Bytes),
    /// On the leader of its home, as an effect with this id.
    Effect([u8; 16]),
}

/// How a pending call has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The function succeeded.
    Done,
    /// The function succeeded, and a workflow needs this response.
    Returned(Bytes),
    /// The function rejected the call. Its `or_else` is sent, or it becomes a dead letter.
    Rejected(Rejection),
    /// An operator dropped the call.
    Dropped {
        /// Whether the call's `or_else` is sent.
        compensates: bool,
    },
    /// The call is below its receiver's floor, so it ended before its home was recovered to an
    /// earlier state. It becomes a dead letter.
    Unknown,
}

/// The error with which a function rejected a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The gRPC status code.
    pub code: u8,
    /// The error message.
    pub message: String,
    /// The encoded details of the status.
    pub details: Bytes,
}

impl Envelope {
    /// Creates a plain send.
    #[must_use]
    pub const fn new(from: Bytes, target: Target) -> Self {
        Self { from, target, or_else: Vec::new(), is_lenient: false, context: None }
    }

    /// The trace of the request that caused the call.
    #[must_use]
    pub fn trace(&self) -> Option<Trace> {
        self.context.as_ref()?.trace
    }

    /// The call's place in a workflow.
    #[must_use]
    pub fn step(&self) -> Option<StepRef> {
        self.context.as_ref()?.step
    }

    /// Whether an `or_else` call or a workflow handles a rejection of the call.
    #[must_use]
    pub fn is_handled(&self) -> bool {
        !self.or_else.is_empty() || self.step().is_some_and(|step| step.is_handled)
    }

    /// The slot of the sender.
    #[must_use]
    pub fn home(&self) -> Slot {
        slot_of_key(&self.from)
    }

    /// The approximate encoded size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let or_else: usize = self.or_else.iter().map(Target::bytes).sum();
        let context = self.context.as_deref().map_or(0, CallContext::bytes);
        self.from.len() + self.target.bytes() + or_else + context
    }

    /// A send to the first of `targets`, which has the others as its `or_else` calls.
    pub(super) fn chain(from: &Bytes, targets: &[Target]) -> Option<Self> {
        let (target, or_else) = targets.split_first()?;
        Some(Self { or_else: or_else.to_vec(), ..Self::new(from.clone(), target.clone()) })
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(&self.from);
        self.target.put(to);
        to.put_many(&self.or_else, |to, target| target.put(to));
        context::put(to, self.is_lenient, self.context.as_deref());
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (sender, target) = (from.take_bytes()?, Target::take(from)?);
        let or_else = from.take_many(5, Target::take)?;
        let (is_lenient, context) = context::take(from)?;
        Ok(Self { from: sender, target, or_else, is_lenient, context })
    }
}

impl Target {
    /// The partition key of the call, unless it is an effect.
    #[must_use]
    pub const fn key(&self) -> Option<&Bytes> {
        match &self.address {
            Address::Key(key) => Some(key),
            Address::Effect(_) => None,
        }
    }

    /// The approximate encoded size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The bytes counted for the length prefixes and an effect's id.
        const OVERHEAD: usize = 24;
        let key = self.key().map_or(0, Bytes::len);
        self.service.len() + self.method.len() + self.request.len() + key + OVERHEAD
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(self.service.as_bytes());
        to.put_bytes(self.method.as_bytes());
        to.put_bytes(&self.request);
        match &self.address {
            Address::Key(key) => {
                to.put_u8(KEY);
                to.put_bytes(key);
            }
            Address::Effect(id) => {
                to.put_u8(EFFECT);
                to.put_array(id);
            }
        }
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (service, method, request) = (from.take_text()?, from.take_text()?, from.take_bytes()?);
        let address = match from.take_u8()? {
            KEY => Address::Key(from.take_bytes()?),
            EFFECT => Address::Effect(from.take_array()?),
            tag => return Err(from.unknown("address", tag)),
        };
        Ok(Self { service, method, request, address })
    }
}

impl Outcome {
    /// The response that the outcome carries, which is empty if there is none.
    pub(super) fn response(&self) -> &[u8] {
        if let Self::Returned(response) = self { response } else { &[] }
    }

    /// The error that a waiting caller receives, unless the call succeeded.
    pub(super) fn error(&self, Target { service, method, .. }: &Target) -> Option<Rejection> {
        let (code, what) = match self {
            Self::Done | Self::Returned(_) => return None,
            Self::Rejected(rejection) => return Some(rejection.clone()),
            Self::Dropped { .. } => (ABORTED, "was dropped by an operator"),
            Self::Unknown => (
                DATA_LOSS,
                "had already ended when its sender's shard was recovered to an earlier state; \
                 check its result, and then drop or retry it",
            ),
        };
        Some(Rejection::new(code, &format!("the call to {service}/{method} {what}"), &[]))
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Done => to.put_u8(DONE),
            Self::Returned(response) => {
                to.put_u8(RETURNED);
                to.put_bytes(response);
            }
            Self::Rejected(rejection) => {
                to.put_u8(REJECTED);
                rejection.put(to);
            }
            Self::Dropped { compensates } => {
                to.put_u8(DROPPED);
                to.put_bool(*compensates);
            }
            Self::Unknown => to.put_u8(UNKNOWN),
        }
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match from.take_u8()? {
            DONE => Self::Done,
            RETURNED => Self::Returned(from.take_bytes()?),
            REJECTED => Self::Rejected(Rejection::take(from)?),
            DROPPED => Self::Dropped { compensates: from.take_bool()? },
            UNKNOWN => Self::Unknown,
            tag => return Err(from.unknown("outcome", tag)),
        })
    }
}

impl Rejection {
    /// Creates a rejection. The message is truncated to [`ERROR_BYTES_MAX`], and longer details
    /// are omitted.
    #[must_use]
    pub fn new(code: u8, message: &str, details: &[u8]) -> Self {
        let details = if details.len() <= ERROR_BYTES_MAX { details } else { &[] };
        Self { code, message: truncated(message), details: Bytes::copy_from_slice(details) }
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_u8(self.code);
        to.put_bytes(self.message.as_bytes());
        to.put_bytes(&self.details);
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { code: from.take_u8()?, message: from.take_text()?, details: from.take_bytes()? })
    }
}
