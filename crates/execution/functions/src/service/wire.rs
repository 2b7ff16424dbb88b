//! The encoding of the commands and reads that are sent to a shard, and of their replies.
//!
//! ```text
//! write:  format u8 | 1 | call          call      format u8 | head | keys | arguments
//!         format u8 | 2 | digest, 32 bytes | module                           install
//!         format u8 | 3 | digest, 32 bytes                                    uninstall
//! call:   head: JSON, the function's version and the table | keys | arguments
//! trial:  2 | option: request id, 16 bytes | call
//! reply:  format u8 | 1 | bytes         what the function returned
//!         format u8 | 2 | text          why it failed
//!         format u8 | 3                 the table is dropped
//!         format u8 | 4                 done
//! ```
//!
//! Bytes and text are preceded by their length, and lists by their count; see
//! `breccia_types::wire`.

use breccia_ring::slot_of;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{
    Function, FunctionLimits, ModuleDigest, RequestError, RequestId, Slot, Table, TableOptions,
    Timestamp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::rows::Place;
use crate::FunctionError;

const FORMAT: u8 = 1;
/// The first byte of a [`Trial`].
const TRIAL: u8 = 2;

const CALL: u8 = 1;
const INSTALL: u8 = 2;
const UNINSTALL: u8 = 3;

const RETURNED: u8 = 1;
const FAILED: u8 = 2;
const TABLE_DROPPED: u8 = 3;
const DONE: u8 = 4;

/// The version of a function that one call uses on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FunctionVersion {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) digest: ModuleDigest,
    pub(crate) limits: FunctionLimits,
}

impl From<&Function> for FunctionVersion {
    fn from(function: &Function) -> Self {
        let Function { name, version, digest, limits, .. } = function;
        Self { name: name.clone(), version: *version, digest: *digest, limits: *limits }
    }
}

impl FunctionVersion {
    /// The function's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The limits of a call.
    #[must_use]
    pub const fn limits(&self) -> &FunctionLimits {
        &self.limits
    }

    /// Converts the failure of a call into a request error.
    pub(crate) fn failed(&self, error: &FunctionError) -> RequestError {
        RequestError::FunctionFailed { name: self.name.clone(), reason: error.to_string() }
    }
}

/// A call of a read or write function.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Call {
    pub(crate) function: FunctionVersion,
    /// The table, without its columns.
    pub(crate) table: Table,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) args: Vec<Bytes>,
}

/// A trial run of a write function. It runs as a read, so it does not block other writes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Trial {
    /// Identifies the call. A call that was already applied is not tried, because it has a reply.
    pub(crate) request_id: Option<RequestId>,
    pub(crate) call: Call,
}

/// A command in a shard's log.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Write {
    Call(Box<Call>),
    Install { digest: ModuleDigest, module: Bytes },
    Uninstall { digest: ModuleDigest },
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Returned(Bytes),
    Failed(String),
    TableDropped,
    Done,
}

#[derive(Serialize, Deserialize)]
struct Head {
    function: FunctionVersion,
    table: Table,
}

impl Call {
    /// A call on rows of a table.
    pub(crate) fn new(
        function: &Function,
        table: &Table,
        keys: Vec<Bytes>,
        args: Vec<Bytes>,
    ) -> Self {
        let options =
            TableOptions { columns: Vec::new(), key_template: None, ..table.options.clone() };
        let table = Table { name: table.name.clone(), options, ..*table };
        Self { function: function.into(), table, keys, args }
    }

    /// The table of the call, and the slot of its first key.
    pub(super) fn place(&self) -> Result<Place<'_>, DecodeError> {
        let slot = self.slot().ok_or(DecodeError::Truncated { at: 0, needed: 1 })?;
        Ok(Place { table: &self.table, slot })
    }

    /// The slot of its keys; `None` if it has none.
    pub(crate) fn slot(&self) -> Option<Slot> {
        let key = self.keys.first()?;
        Some(slot_of(self.table.options.partition, key))
    }

    pub(super) fn input(&self, now: Timestamp) -> crate::Call<'_> {
        crate::Call { keys: &self.keys, args: &self.args, now: now.as_micros() }
    }

    /// The caller's request, independent of the version of the function that runs it.
    pub(super) fn identity(&self) -> Bytes {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        to.put_bytes(self.function.name.as_bytes());
        to.put_varint(u64::from(self.table.id.get()));
        to.put_many(&self.keys, |to, key| to.put_bytes(key));
        to.put_many(&self.args, |to, arg| to.put_bytes(arg));
        out.into()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        self.put(&mut Writer::new(&mut out));
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, FORMAT)?;
        let call = Self::take(&mut from)?;
        from.finish()?;
        Ok(call)
    }

    fn put(&self, to: &mut Writer<'_>) {
        let head = Head { function: self.function.clone(), table: self.table.clone() };
        // Serialization cannot fail, because all map keys are strings.
        to.put_bytes(&serde_json::to_vec(&head).unwrap_or_default());
        to.put_many(&self.keys, |to, key| to.put_bytes(key));
        to.put_many(&self.args, |to, arg| to.put_bytes(arg));
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let at = from.position();
        let head = from.take_bytes()?;
        let Head { function, table } =
            serde_json::from_slice(&head).map_err(|_| DecodeError::OutOfRange { at })?;
        let keys = from.take_many(1, Reader::take_bytes)?;
        let args = from.take_many(1, Reader::take_bytes)?;
        Ok(Self { function, table, keys, args })
    }
}

impl Trial {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![TRIAL];
        let mut to = Writer::new(&mut out);
        to.put_option(self.request_id, |to, id| to.put_array(id.as_bytes()));
        self.call.put(&mut to);
        out.into()
    }

    /// Decodes a trial. Returns `None` if the request is an ordinary read call.
    pub(super) fn decode(request: &Bytes) -> Result<Option<Self>, DecodeError> {
        let mut from = Reader::new(request.clone());
        if from.take_u8()? != TRIAL {
            return Ok(None);
        }
        let request_id = from.take_option(|from| Ok(RequestId::new(from.take_array()?)))?;
        let call = Call::take(&mut from)?;
        from.finish()?;
        Ok(Some(Self { request_id, call }))
    }
}

impl Write {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        let mut to = Writer::new(&mut out);
        match self {
            Self::Call(call) => {
                to.put_u8(CALL);
                call.put(&mut to);
            }
            Self::Install { digest, module } => {
                to.put_u8(INSTALL);
                to.put_array(digest.as_bytes());
                to.put_bytes(module);
            }
            Self::Uninstall { digest } => {
                to.put_u8(UNINSTALL);
                to.put_array(digest.as_bytes());
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, FORMAT)?;
        let write = match from.take_u8()? {
            CALL => Self::Call(Box::new(Call::take(&mut from)?)),
            INSTALL => {
                let digest = ModuleDigest::new(from.take_array()?);
                Self::Install { digest, module: from.take_bytes()? }
            }
            UNINSTALL => Self::Uninstall { digest: ModuleDigest::new(from.take_array()?) },
            tag => return Err(from.unknown("function command", tag)),
        };
        from.finish()?;
        Ok(write)
    }
}

impl Reply {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        let mut to = Writer::new(&mut out);
        match self {
            Self::Returned(bytes) => {
                to.put_u8(RETURNED);
                to.put_bytes(bytes);
            }
            Self::Failed(reason) => {
                to.put_u8(FAILED);
                to.put_bytes(reason.as_bytes());
            }
            Self::TableDropped => to.put_u8(TABLE_DROPPED),
            Self::Done => to.put_u8(DONE),
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, FORMAT)?;
        let reply = match from.take_u8()? {
            RETURNED => Self::Returned(from.take_bytes()?),
            FAILED => Self::Failed(from.take_text()?),
            TABLE_DROPPED => Self::TableDropped,
            DONE => Self::Done,
            tag => return Err(from.unknown("function reply", tag)),
        };
        from.finish()?;
        Ok(reply)
    }
}
