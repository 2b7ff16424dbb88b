//! Log entries: the commands of many clients, in the order in which every replica applies
//! them.

use bytes::Bytes;
use thiserror::Error;

use crate::id::{LogIndex, RequestId, ServiceId};
use crate::time::Timestamp;
use crate::wire::{DecodeError, Reader, Writer};

/// A client's write command, as it is stored in a shard's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The service that applies the command.
    pub service: ServiceId,
    /// The request id, if the client wants the command to be applied only once despite retries.
    pub request_id: Option<RequestId>,
    /// The command, in its service's encoding.
    pub payload: Bytes,
}

impl Command {
    /// The minimum size of an encoded command: one byte each for the service, flag and length.
    pub const BYTES_MIN: usize = 3;

    /// Writes the command: service varint, optional request id of 16 bytes, payload.
    pub fn put(&self, to: &mut Writer<'_>) {
        to.put_varint(u64::from(self.service.get()));
        to.put_option(self.request_id, |to, id| to.put_array(id.as_bytes()));
        to.put_bytes(&self.payload);
    }

    /// Reads what [`Command::put`] wrote; the payload shares the reader's memory.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            service: ServiceId::take(from)?,
            request_id: from.take_option(Reader::take_array)?.map(RequestId::new),
            payload: from.take_bytes()?,
        })
    }
}

/// A batch of commands at one position of a shard's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The index of the entry in the log.
    pub index: LogIndex,
    /// The timestamp that the leader assigned to the first command. Each further command is one
    /// microsecond later, and the next entry's timestamp is later than all of them.
    pub timestamp: Timestamp,
    /// The commands.
    pub commands: Vec<Command>,
}

/// The result of a command: either its reply, in its service's encoding, or a rejection.
pub type Outcome = Result<Bytes, Rejected>;

/// The reason why a logged command was not applied. Every replica reaches the same decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum Rejected {
    /// The node does not run the command's service.
    #[error("{service} does not run on this node")]
    UnknownService {
        /// The command's service.
        service: ServiceId,
    },
    /// The service cannot decode the command.
    #[error("{service} cannot decode the command")]
    Malformed {
        /// The command's service.
        service: ServiceId,
    },
    /// The shard is missing a prerequisite that must be logged before the command. The command had
    /// no effect, and its request id is still unused.
    #[error("the shard is missing a prerequisite of {service}; the command was not applied")]
    Missing {
        /// The command's service.
        service: ServiceId,
    },
    /// The command was skipped, because the earlier commands in its entry wrote or returned too
    /// much data. The command had no effect.
    #[error("the log entry reached its limits before this command was applied; retry it")]
    TooMuch {
        /// The command's service.
        service: ServiceId,
    },
    /// The request id was already used for a different request. The command had no effect.
    #[error("the request id was already used for a different request; the command was not applied")]
    RequestIdReused {
        /// The command's service.
        service: ServiceId,
    },
    /// The shard was sealed for a split before the command. The command had no effect.
    #[error("the shard is being split; the command was not applied")]
    Sealed {
        /// The command's service.
        service: ServiceId,
    },
    /// A transaction has locked a row that the command needs. The command had no effect, and its
    /// request id is still unused.
    #[error("a transaction has locked a row; the command was not applied")]
    Locked {
        /// The command's service.
        service: ServiceId,
    },
}

const UNKNOWN_SERVICE: u8 = 1;
const MALFORMED: u8 = 2;
const TOO_MUCH: u8 = 3;
const MISSING: u8 = 4;
const REQUEST_ID_REUSED: u8 = 5;
const SEALED: u8 = 6;
const LOCKED: u8 = 7;

impl Rejected {
    /// Writes the rejection: its tag, followed by the service id.
    pub fn put(&self, to: &mut Writer<'_>) {
        let (tag, service) = match self {
            Self::UnknownService { service } => (UNKNOWN_SERVICE, service),
            Self::Malformed { service } => (MALFORMED, service),
            Self::TooMuch { service } => (TOO_MUCH, service),
            Self::Missing { service } => (MISSING, service),
            Self::RequestIdReused { service } => (REQUEST_ID_REUSED, service),
            Self::Sealed { service } => (SEALED, service),
            Self::Locked { service } => (LOCKED, service),
        };
        to.put_u8(tag);
        to.put_varint(u64::from(service.get()));
    }

    /// Reads what [`Rejected::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        match from.take_u8()? {
            UNKNOWN_SERVICE => Ok(Self::UnknownService { service: ServiceId::take(from)? }),
            MALFORMED => Ok(Self::Malformed { service: ServiceId::take(from)? }),
            MISSING => Ok(Self::Missing { service: ServiceId::take(from)? }),
            REQUEST_ID_REUSED => Ok(Self::RequestIdReused { service: ServiceId::take(from)? }),
            SEALED => Ok(Self::Sealed { service: ServiceId::take(from)? }),
            LOCKED => Ok(Self::Locked { service: ServiceId::take(from)? }),
            TOO_MUCH => Ok(Self::TooMuch { service: ServiceId::take(from)? }),
            tag => Err(from.unknown("rejection", tag)),
        }
    }
}
