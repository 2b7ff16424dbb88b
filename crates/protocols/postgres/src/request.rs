//! The messages of a client, with the checks of length and encoding that `pgwire` lacks.

use breccia_postgres_values::{Error, Result, SqlState, text};
use bytes::{Buf, BufMut, BytesMut};
use pgwire::messages::extendedquery::{self, Bind, Close, Describe, Execute, Flush, Parse};
use pgwire::messages::simplequery::Query;
use pgwire::messages::{DecodeContext, Message};

use crate::limits::{MESSAGE_BYTES_MAX, SHORT_MESSAGE_BYTES_MAX};

/// The size of a `CopyData` message, which is never in memory as a whole.
const COPY_DATA_BYTES_MAX: usize = 1 << 30;
/// The part of a `CopyData` message that has arrived is passed on once it has this size.
const COPY_PART_BYTES_MIN: usize = 2 << 10;

/// The types of messages that may arrive next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The messages have no type byte.
    Startup,
    Password,
    Requests,
    /// The same messages as for `Requests`, in the middle of `copy … from stdin`.
    Copy,
}

/// A complete message whose body has not been checked.
pub(crate) struct Frame {
    tag: u8,
    pub(crate) body: BytesMut,
}

/// A message of a client that has signed in.
pub(crate) enum Request {
    Query(String),
    Parse(Parse),
    Bind(Bind),
    Describe(Target),
    Execute(Execute),
    Close(Target),
    Flush,
    Sync,
    /// The data of a rejected `copy`, which a client may send before it sees the error.
    CopyInput,
}

/// The name of a prepared statement or a portal, which is empty for the unnamed one.
pub(crate) enum Target {
    Statement(String),
    Portal(String),
}

impl Frame {
    /// Removes the first message from `input` if it is complete. After an error, the start of the
    /// next message is unknown, so the connection must close.
    pub(crate) fn split(input: &mut BytesMut, phase: Phase) -> Result<Option<Self>> {
        let Some(&tag) = input.first() else { return Ok(None) };
        let bytes_max = match (phase, tag) {
            (Phase::Requests | Phase::Copy, b'd') => COPY_DATA_BYTES_MAX,
            (Phase::Requests | Phase::Copy, b'Q' | b'P' | b'B' | b'F') => MESSAGE_BYTES_MAX,
            (
                Phase::Requests | Phase::Copy,
                b'D' | b'E' | b'C' | b'H' | b'S' | b'X' | b'c' | b'f',
            )
            | (Phase::Password, b'p')
            | (Phase::Startup, _) => SHORT_MESSAGE_BYTES_MAX,
            _ => return Err(violation(format!("invalid frontend message type {tag}"))),
        };
        let start = usize::from(phase != Phase::Startup);
        let Some(prefix) = input.get(start..).and_then(<[u8]>::first_chunk) else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*prefix) as usize;
        if !(4..=bytes_max).contains(&length) {
            return Err(violation(format!(
                "message length {length} is not between 4 and {bytes_max}"
            )));
        }
        if input.len() < start + length {
            let is_data = tag == b'd' && phase != Phase::Startup;
            if !is_data || input.len() < COPY_PART_BYTES_MIN {
                return Ok(None);
            }
            // The boundaries of these messages have no meaning, so the rest becomes another one.
            let body = BytesMut::from(input.get(5..).unwrap_or_default());
            input.truncate(1);
            input.put_u32(u32::try_from(length - body.len()).map_err(Error::internal)?);
            return Ok(Some(Self { tag, body }));
        }
        Ok(Some(Self { tag, body: input.split_to(start + length).split_off(start + 4) }))
    }

    pub(crate) fn is_terminate(&self) -> bool {
        self.tag == b'X'
    }

    pub(crate) fn is_sync(&self) -> bool {
        self.tag == b'S'
    }

    /// Whether the response ends with `ReadyForQuery`, even after an error.
    pub(crate) fn ends_cycle(&self) -> bool {
        matches!(self.tag, b'Q' | b'S' | b'F')
    }

    /// Returns the data that a message adds to a `copy`, or `None` if the data is complete.
    pub(crate) fn copy_data(&self) -> Result<Option<&[u8]>> {
        let mut body: &[u8] = &self.body;
        match self.tag {
            b'd' => Ok(Some(body)),
            b'c' => Ok(None),
            // A driver sends these after Execute, before it knows that the statement is a `copy`.
            b'H' | b'S' => Ok(Some(&[])),
            b'f' => {
                let message = format!("the client has aborted COPY: {}", take_string(&mut body)?);
                Err(Error::new(SqlState::QUERY_CANCELED, message))
            }
            tag => Err(violation(format!("unexpected message type {tag} during COPY"))),
        }
    }

    pub(crate) fn into_request(self) -> Result<Request> {
        Ok(match self.tag {
            b'Q' => Request::Query(self.decode::<Query>(1)?.query),
            b'P' => Request::Parse(self.decode(2)?),
            b'B' if has_negative_length(&self.body) == Some(true) => {
                return Err(violation("a parameter has a negative length"));
            }
            b'B' => Request::Bind(self.decode(2)?),
            b'E' => Request::Execute(self.decode(1)?),
            b'D' => {
                let message: Describe = self.decode(1)?;
                Request::Describe(Target::new(message.target_type, message.name)?)
            }
            b'C' => {
                let message: Close = self.decode(1)?;
                Request::Close(Target::new(message.target_type, message.name)?)
            }
            b'H' => self.decode::<Flush>(0).map(|_| Request::Flush)?,
            b'S' => self.decode::<extendedquery::Sync>(0).map(|_| Request::Sync)?,
            b'F' => return Err(Error::unsupported("the FunctionCall message")),
            _ => Request::CopyInput,
        })
    }

    /// Decodes a message whose body starts with this many strings.
    pub(crate) fn decode<M: Message>(mut self, strings: usize) -> Result<M> {
        let mut rest = &*self.body;
        for _ in 0..strings {
            take_string(&mut rest)?;
        }
        let length = self.body.len() + 4;
        match M::decode_body(&mut self.body, length, &DecodeContext::default()) {
            Ok(message) if self.body.is_empty() => Ok(message),
            _ => Err(violation("the fields of a message do not match its length")),
        }
    }
}

impl Target {
    fn new(kind: u8, name: Option<String>) -> Result<Self> {
        match kind {
            b'S' => Ok(Self::Statement(name.unwrap_or_default())),
            b'P' => Ok(Self::Portal(name.unwrap_or_default())),
            _ => Err(violation(format!("invalid message subtype {kind}"))),
        }
    }
}

/// In a Bind message, only the length -1 means null, but `pgwire` accepts any negative length.
/// Returns `None` if the message is too short.
fn has_negative_length(body: &[u8]) -> Option<bool> {
    let mut rest = body.splitn(3, |&byte| byte == 0).nth(2)?;
    let formats = rest.try_get_u16().ok()?;
    rest = rest.get(2 * usize::from(formats)..)?;
    for _ in 0..rest.try_get_u16().ok()? {
        match rest.try_get_i32().ok()? {
            ..-1 => return Some(true),
            length => rest = rest.get(usize::try_from(length).unwrap_or(0)..)?,
        }
    }
    Some(false)
}

/// Removes a null-terminated UTF-8 string from the start of `bytes`.
pub(crate) fn take_string<'a>(bytes: &mut &'a [u8]) -> Result<&'a str> {
    let string = std::ffi::CStr::from_bytes_until_nul(bytes)
        .map_err(|_| violation("a string in a message is not terminated"))?;
    *bytes = bytes.get(string.count_bytes() + 1..).unwrap_or_default();
    text::utf8(string.to_bytes())
}

pub(crate) fn violation(message: impl Into<String>) -> Error {
    Error::new(SqlState::PROTOCOL_VIOLATION, message)
}
