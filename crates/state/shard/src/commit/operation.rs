//! Operations: the changes that a commit makes to a shard's own records.
//!
//! ```text
//! 1 | envelope              send        6 | id | failure                      fail
//! 2 | envelope | timer      set timer   7 | id                                retry
//! 3 | key | service | name  cancel      8 | home | number | floor | outcome   receipt
//! 4 | id | flag [key]       fire        9                                     resume effects
//! 5 | id | outcome          end         10 | workflow                         start
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::envelope::{Envelope, Outcome};
use super::pending::{CallId, Failure, Timer, TimerName};
use super::receipts::Receipt;
use super::workflow::Workflow;

const SEND: u8 = 1;
const SET_TIMER: u8 = 2;
const CANCEL_TIMER: u8 = 3;
const FIRE: u8 = 4;
const END: u8 = 5;
const FAIL: u8 = 6;
const RETRY: u8 = 7;
const RECEIPT: u8 = 8;
const RESUME_EFFECTS: u8 = 9;
const START: u8 = 10;

/// A change to a shard's pending calls or receipts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Stores a send or an effect.
    Send(Envelope),
    /// Stores a timer, and removes the sender's timer with the same name.
    SetTimer(Envelope, Timer),
    /// Removes a timer, if it exists.
    CancelTimer {
        /// The partition key that set the timer.
        key: Bytes,
        /// The name of the timer.
        name: TimerName,
    },
    /// Turns a tick of a timer into a send or an effect.
    Fire {
        /// The timer.
        id: CallId,
        /// The key of the call, if the current release derives another one than is stored.
        key: Option<Bytes>,
    },
    /// Ends a call, or one tick of a recurring timer. Dropping a timer ends all its ticks.
    End {
        /// The call.
        id: CallId,
        /// How the call ended.
        outcome: Outcome,
    },
    /// Records a failed attempt, which delays or parks the call.
    Fail {
        /// The call.
        id: CallId,
        /// The result of [`PendingCall::failed`](super::pending::PendingCall::failed).
        failure: Failure,
    },
    /// Forgets the failures of a call, so that it runs again at once. A dead letter becomes a send
    /// or an effect with a new number.
    Retry {
        /// The call.
        id: CallId,
    },
    /// Records that a send from another shard has ended in this shard.
    Receipt(Receipt),
    /// Releases the effects that a restored shard holds.
    ResumeEffects,
    /// Stores a workflow and the calls of its first stage.
    Start(Box<Workflow>),
}

impl Operation {
    /// Whether the shard's state permits the operation. A commit with an operation that is not
    /// possible writes nothing, so a call that ends a pending call takes effect at most once.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn is_possible(&self, transaction: &Transaction<'_>) -> Result<bool, StoreError> {
        match self {
            Self::Fire { id, .. }
            | Self::End { id, .. }
            | Self::Fail { id, .. }
            | Self::Retry { id } => id.is_pending(transaction),
            // The lane's commit count guards a receipt: every attempt of a send uses one lane.
            Self::Receipt(_)
            | Self::Send(_)
            | Self::Start(_)
            | Self::SetTimer(..)
            | Self::CancelTimer { .. }
            | Self::ResumeEffects => Ok(true),
        }
    }

    /// Whether the operation adds a pending call.
    #[must_use]
    pub const fn adds_call(&self) -> bool {
        matches!(self, Self::Send(_) | Self::SetTimer(..) | Self::Start(_))
    }

    /// The number of pending calls that the operation adds, counting all steps of a workflow.
    #[must_use]
    pub fn calls_added(&self) -> usize {
        match self {
            Self::Start(workflow) => workflow.steps.len(),
            other => usize::from(other.adds_call()),
        }
    }

    /// Whether the operation requires [`Level::WORKFLOWS`](breccia_types::Level::WORKFLOWS).
    #[must_use]
    pub const fn needs_workflows(&self) -> bool {
        match self {
            Self::Start(_) => true,
            Self::Send(envelope) | Self::SetTimer(envelope, _) => envelope.context.is_some(),
            Self::End { outcome, .. } | Self::Receipt(Receipt { outcome, .. }) => {
                matches!(outcome, Outcome::Returned(_))
            }
            _ => false,
        }
    }

    /// The approximate size of the operation in the log, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The bytes counted for ids, timestamps and length prefixes.
        const OVERHEAD: usize = 32;
        let name = |name: &TimerName| name.service.len() + name.name.len();
        let payload = |outcome: &Outcome| match outcome {
            Outcome::Rejected(rejection) => rejection.message.len() + rejection.details.len(),
            other => other.response().len(),
        };
        let contents = match self {
            Self::Send(envelope) => envelope.bytes(),
            Self::Start(workflow) => workflow.bytes(),
            Self::SetTimer(envelope, timer) => {
                envelope.bytes() + timer.name.as_ref().map_or(0, name)
            }
            Self::CancelTimer { key, name: timer } => key.len() + name(timer),
            Self::Fire { key, .. } => key.as_ref().map_or(0, Bytes::len),
            Self::End { outcome, .. } | Self::Receipt(Receipt { outcome, .. }) => payload(outcome),
            Self::Fail { failure, .. } => failure.error.len(),
            Self::Retry { .. } | Self::ResumeEffects => 0,
        };
        contents + OVERHEAD
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Send(envelope) => {
                to.put_u8(SEND);
                envelope.put(to);
            }
            Self::SetTimer(envelope, timer) => {
                to.put_u8(SET_TIMER);
                envelope.put(to);
                timer.put(to);
            }
            Self::CancelTimer { key, name } => {
                to.put_u8(CANCEL_TIMER);
                to.put_bytes(key);
                name.put(to);
            }
            Self::Fire { id, key } => {
                to.put_u8(FIRE);
                id.put(to);
                to.put_option(key.as_deref(), Writer::put_bytes);
            }
            Self::End { id, outcome } => {
                to.put_u8(END);
                id.put(to);
                outcome.put(to);
            }
            Self::Fail { id, failure } => {
                to.put_u8(FAIL);
                id.put(to);
                failure.put(to);
            }
            Self::Retry { id } => {
                to.put_u8(RETRY);
                id.put(to);
            }
            Self::Receipt(receipt) => {
                to.put_u8(RECEIPT);
                receipt.put(to);
            }
            Self::ResumeEffects => to.put_u8(RESUME_EFFECTS),
            Self::Start(workflow) => {
                to.put_u8(START);
                workflow.put(to);
            }
        }
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match from.take_u8()? {
            SEND => Self::Send(Envelope::take(from)?),
            SET_TIMER => Self::SetTimer(Envelope::take(from)?, Timer::take(from)?),
            CANCEL_TIMER => {
                Self::CancelTimer { key: from.take_bytes()?, name: TimerName::take(from)? }
            }
            FIRE => {
                Self::Fire { id: CallId::take(from)?, key: from.take_option(Reader::take_bytes)? }
            }
            END => Self::End { id: CallId::take(from)?, outcome: Outcome::take(from)? },
            FAIL => Self::Fail { id: CallId::take(from)?, failure: Failure::take(from)? },
            RETRY => Self::Retry { id: CallId::take(from)? },
            RECEIPT => Self::Receipt(Receipt::take(from)?),
            RESUME_EFFECTS => Self::ResumeEffects,
            START => Self::Start(Box::new(Workflow::take(from)?)),
            tag => return Err(from.unknown("commit operation", tag)),
        })
    }
}
