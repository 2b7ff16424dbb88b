//! The wire format of forwarded requests and their replies.
//!
//! ```text
//! request   01 | epoch varint | shard varint | hops left u8 | visited: count, (node u64 BE ...)
//!              | time left varint, microseconds | body
//! body      1 | commands: count, (service varint | flag [request id, 16 bytes] | bytes ...)
//!           2 | service varint | request bytes | consistency
//!           3 | name of the method | request bytes | flag: safe to retry
//! consistency   0 linearizable; 1 strict; 2 | varint, microseconds: stale
//!
//! reply     01 | kind, and
//!   1 outcomes: by u64 BE | count, each 1 | bytes, or 0 | a rejection, see `Rejected::put`
//!   2 by u64 BE | bytes: the response to a read or to a route method
//!   3 wrong owner: flag [leader u64 BE] | epoch varint      the request had no effect
//!   4 not now: reason bytes                                 the request had no effect
//!   5 unknown                                               it may have taken effect
//!   6 failed: an error, see `RequestError::put`             returned to the client unchanged
//! ```

use std::time::Duration;

use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, Epoch, NodeId, Outcome, Rejected, RequestError, ServiceId, ShardId};
use bytes::Bytes;

use crate::local::{ShardRead, ShardRoute};
use crate::route::Consistency;

const VERSION: u8 = 1;

const WRITE: u8 = 1;
const READ: u8 = 2;
const ROUTE: u8 = 3;

const LINEARIZABLE: u8 = 0;
const STRICT: u8 = 1;
const STALE: u8 = 2;

const OUTCOMES: u8 = 1;
const BYTES: u8 = 2;
const WRONG_OWNER: u8 = 3;
const NOT_NOW: u8 = 4;
const UNKNOWN: u8 = 5;
const FAILED: u8 = 6;

/// The operation that a request performs on a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// Appends commands to the shard's log.
    Write {
        /// The commands.
        commands: Vec<Command>,
    },
    /// Reads from the shard.
    Read(ShardRead),
    /// Calls a route method.
    Route(ShardRoute),
}

/// The effect of executing a request twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Repetition {
    /// The request is a read, or is as safe to repeat as a read.
    Harmless,
    /// The request takes effect only once, because every command carries a request id.
    Recognised,
    /// The request could take effect twice.
    Harmful,
}

/// A request that one node forwards to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedRequest {
    /// The epoch of the placement that the sender used.
    pub epoch: Epoch,
    /// The target shard.
    pub shard: ShardId,
    /// The number of further nodes to which the receiver may relay the request.
    pub hops_left: u8,
    /// The nodes that the request has passed through, ending with the sender.
    pub visited: Vec<NodeId>,
    /// The time remaining until the client's deadline.
    pub time_left: Duration,
    /// The operation to perform.
    pub body: Body,
}

/// The reply to a forwarded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardedReply {
    /// The response to a write.
    Outcomes {
        /// The node that executed the write.
        by: NodeId,
        /// The outcomes of the commands, in order.
        outcomes: Vec<Outcome>,
    },
    /// The response to a read or to a route method.
    Bytes {
        /// The node that executed the request.
        by: NodeId,
        /// The response, in the service's encoding.
        bytes: Bytes,
    },
    /// The request must go to another node. It had no effect.
    WrongOwner {
        /// The shard's leader, if known.
        leader: Option<NodeId>,
        /// The placement epoch of the responding node.
        epoch: Epoch,
    },
    /// The request had no effect, and may succeed a little later.
    NotNow {
        /// Why the node cannot serve the request.
        reason: String,
    },
    /// The request may or may not have taken effect.
    Unknown,
    /// The request failed with an error for the client.
    Failed(RequestError),
}

impl ForwardedRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64 + self.body.bytes());
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        to.put_varint(self.epoch.get());
        to.put_varint(u64::from(self.shard.get()));
        to.put_u8(self.hops_left);
        to.put_many(&self.visited, |to, node| put_node(to, *node));
        to.put_duration(self.time_left);
        match &self.body {
            Body::Write { commands } => {
                to.put_u8(WRITE);
                to.put_many(commands, |to, command| command.put(to));
            }
            Body::Read(ShardRead { service, request, consistency }) => {
                to.put_u8(READ);
                to.put_varint(u64::from(service.get()));
                to.put_bytes(request);
                put_consistency(&mut to, *consistency);
            }
            Body::Route(ShardRoute { method, request, may_repeat }) => {
                to.put_u8(ROUTE);
                to.put_bytes(method);
                to.put_bytes(request);
                to.put_bool(*may_repeat);
            }
        }
        out.into()
    }

    /// Decodes a request. Its byte fields share the memory of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a request in a version that this build supports.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let request = Self {
            epoch: Epoch::new(from.take_varint()?),
            shard: ShardId::take(&mut from)?,
            hops_left: from.take_u8()?,
            visited: from.take_many(size_of::<u64>(), take_node)?,
            time_left: from.take_duration()?,
            body: take_body(&mut from)?,
        };
        from.finish()?;
        Ok(request)
    }
}

impl ForwardedReply {
    /// Encodes the reply.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        match self {
            Self::Outcomes { by, outcomes } => {
                to.put_u8(OUTCOMES);
                put_node(&mut to, *by);
                to.put_many(outcomes, put_outcome);
            }
            Self::Bytes { by, bytes } => {
                to.put_u8(BYTES);
                put_node(&mut to, *by);
                to.put_bytes(bytes);
            }
            Self::WrongOwner { leader, epoch } => {
                to.put_u8(WRONG_OWNER);
                to.put_option(*leader, put_node);
                to.put_varint(epoch.get());
            }
            Self::NotNow { reason } => {
                to.put_u8(NOT_NOW);
                to.put_bytes(reason.as_bytes());
            }
            Self::Unknown => to.put_u8(UNKNOWN),
            Self::Failed(error) => {
                to.put_u8(FAILED);
                error.put(&mut to);
            }
        }
        out.into()
    }

    /// Decodes a reply. Its byte fields share the memory of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a reply in a version that this build supports.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let reply = match from.take_u8()? {
            OUTCOMES => Self::Outcomes {
                by: take_node(&mut from)?,
                outcomes: from.take_many(2, take_outcome)?,
            },
            BYTES => Self::Bytes { by: take_node(&mut from)?, bytes: from.take_bytes()? },
            WRONG_OWNER => Self::WrongOwner {
                leader: from.take_option(take_node)?,
                epoch: Epoch::new(from.take_varint()?),
            },
            NOT_NOW => {
                let reason = from.take_text()?;
                Self::NotNow { reason }
            }
            UNKNOWN => Self::Unknown,
            FAILED => Self::Failed(RequestError::take(&mut from)?),
            kind => return Err(from.unknown("kind of reply", kind)),
        };
        from.finish()?;
        Ok(reply)
    }
}

impl Body {
    /// The consistency that the operation requires. A write observes all earlier writes, and the
    /// in-memory state of a route method is equally current.
    #[must_use]
    pub const fn consistency(&self) -> Consistency {
        match self {
            Self::Write { .. } | Self::Route(_) => Consistency::Linearizable,
            Self::Read(read) => read.consistency,
        }
    }

    /// The approximate size of the operation in bytes, for limiting the requests in flight.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The bytes counted for each command in addition to its payload.
        const OVERHEAD: usize = 32;
        match self {
            Self::Write { commands } => {
                commands.iter().map(|command| command.payload.len() + OVERHEAD).sum()
            }
            Self::Read(read) => read.request.len() + OVERHEAD,
            Self::Route(route) => route.request.len() + OVERHEAD,
        }
    }

    /// The effect of executing the operation twice.
    #[must_use]
    pub fn repetition(&self) -> Repetition {
        match self {
            Self::Read(_) | Self::Route(ShardRoute { may_repeat: true, .. }) => {
                Repetition::Harmless
            }
            Self::Route(_) => Repetition::Harmful,
            Self::Write { commands } => {
                match commands.iter().all(|command| command.request_id.is_some()) {
                    true => Repetition::Recognised,
                    false => Repetition::Harmful,
                }
            }
        }
    }
}

fn take_body(from: &mut Reader) -> Result<Body, DecodeError> {
    Ok(match from.take_u8()? {
        WRITE => Body::Write { commands: from.take_many(Command::BYTES_MIN, Command::take)? },
        READ => Body::Read(ShardRead {
            service: ServiceId::take(from)?,
            request: from.take_bytes()?,
            consistency: take_consistency(from)?,
        }),
        ROUTE => Body::Route(ShardRoute {
            method: from.take_bytes()?,
            request: from.take_bytes()?,
            may_repeat: from.take_bool()?,
        }),
        kind => return Err(from.unknown("kind of request", kind)),
    })
}

pub(crate) fn put_consistency(to: &mut Writer<'_>, consistency: Consistency) {
    match consistency {
        Consistency::Linearizable => to.put_u8(LINEARIZABLE),
        Consistency::Strict => to.put_u8(STRICT),
        Consistency::Stale { max } => {
            to.put_u8(STALE);
            to.put_duration(max);
        }
    }
}

pub(crate) fn take_consistency(from: &mut Reader) -> Result<Consistency, DecodeError> {
    Ok(match from.take_u8()? {
        LINEARIZABLE => Consistency::Linearizable,
        STRICT => Consistency::Strict,
        STALE => Consistency::Stale { max: from.take_duration()? },
        wanted => return Err(from.unknown("consistency", wanted)),
    })
}

fn put_outcome(to: &mut Writer<'_>, outcome: &Outcome) {
    to.put_bool(outcome.is_ok());
    match outcome {
        Ok(reply) => to.put_bytes(reply),
        Err(rejected) => rejected.put(to),
    }
}

fn take_outcome(from: &mut Reader) -> Result<Outcome, DecodeError> {
    Ok(if from.take_bool()? { Ok(from.take_bytes()?) } else { Err(Rejected::take(from)?) })
}

pub(crate) fn put_node(to: &mut Writer<'_>, node: NodeId) {
    to.put_array(&node.get().to_be_bytes());
}

pub(crate) fn take_node(from: &mut Reader) -> Result<NodeId, DecodeError> {
    from.take_array().map(|bytes| NodeId::new(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests;
