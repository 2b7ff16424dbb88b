//! Decodes the messages of a client, and checks their lengths and their encoding.

use breccia_postgres_values::{Error, Result, SqlState, text};
use bytes::{Buf, BufMut, Bytes, BytesMut};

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
    Execute {
        portal: String,
        rows_max: i32,
    },
    Close(Target),
    Flush,
    Sync,
    /// The data of a rejected `copy`, which a client may send before it sees the error.
    CopyInput,
}

/// A Parse message.
pub(crate) struct Parse {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) type_oids: Vec<u32>,
}

/// A Bind message.
pub(crate) struct Bind {
    pub(crate) portal: String,
    pub(crate) statement: String,
    pub(crate) parameter_formats: Vec<i16>,
    /// `None` is null.
    pub(crate) parameters: Vec<Option<Bytes>>,
    pub(crate) result_formats: Vec<i16>,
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
        input.advance(start + 4);
        Ok(Some(Self { tag, body: input.split_to(length - 4) }))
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
        let body = self.body.freeze();
        let rest = &mut &*body;
        let request = match self.tag {
            b'Q' => Request::Query(take_string(rest)?.to_owned()),
            b'P' => Request::Parse(Parse {
                name: take_string(rest)?.to_owned(),
                text: take_string(rest)?.to_owned(),
                type_oids: take_list(rest, |rest| take(rest).map(u32::from_be_bytes))?,
            }),
            b'B' => Request::Bind(Bind {
                portal: take_string(rest)?.to_owned(),
                statement: take_string(rest)?.to_owned(),
                parameter_formats: take_formats(rest)?,
                parameters: take_list(rest, |rest| {
                    Ok(take_value(rest)?.map(|it| body.slice_ref(it)))
                })?,
                result_formats: take_formats(rest)?,
            }),
            b'E' => Request::Execute {
                portal: take_string(rest)?.to_owned(),
                rows_max: i32::from_be_bytes(take(rest)?),
            },
            b'D' => Request::Describe(take_target(rest)?),
            b'C' => Request::Close(take_target(rest)?),
            b'H' => Request::Flush,
            b'S' => Request::Sync,
            b'F' => return Err(Error::unsupported("the FunctionCall message")),
            _ => return Ok(Request::CopyInput),
        };
        if rest.is_empty() { Ok(request) } else { Err(wrong_length()) }
    }

    pub(crate) fn password(&self) -> Result<&str> {
        let mut rest = &*self.body;
        let password = take_string(&mut rest)?;
        if rest.is_empty() { Ok(password) } else { Err(wrong_length()) }
    }
}

fn take_target(bytes: &mut &[u8]) -> Result<Target> {
    let [kind] = take(bytes)?;
    let name = take_string(bytes)?.to_owned();
    match kind {
        b'S' => Ok(Target::Statement(name)),
        b'P' => Ok(Target::Portal(name)),
        _ => Err(violation(format!("invalid message subtype {kind}"))),
    }
}

fn take_formats(bytes: &mut &[u8]) -> Result<Vec<i16>> {
    take_list(bytes, |bytes| take(bytes).map(i16::from_be_bytes))
}

/// Removes a parameter, which is null if its length is -1.
fn take_value<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>> {
    let length = match i32::from_be_bytes(take(bytes)?) {
        -1 => return Ok(None),
        length => {
            usize::try_from(length).map_err(|_| violation("a parameter has a negative length"))?
        }
    };
    bytes.split_off(..length).map(Some).ok_or_else(wrong_length)
}

/// Removes a count, and that many items.
fn take_list<'a, T>(
    bytes: &mut &'a [u8],
    item: impl Fn(&mut &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    (0..u16::from_be_bytes(take(bytes)?)).map(|_| item(bytes)).collect()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk().ok_or_else(wrong_length)?;
    *bytes = rest;
    Ok(*taken)
}

/// Removes a null-terminated UTF-8 string from the start of `bytes`.
pub(crate) fn take_string<'a>(bytes: &mut &'a [u8]) -> Result<&'a str> {
    let string = std::ffi::CStr::from_bytes_until_nul(bytes)
        .map_err(|_| violation("a string in a message is not terminated"))?;
    *bytes = bytes.get(string.count_bytes() + 1..).unwrap_or_default();
    text::utf8(string.to_bytes())
}

fn wrong_length() -> Error {
    violation("the fields of a message do not match its length")
}

pub(crate) fn violation(message: impl Into<String>) -> Error {
    Error::new(SqlState::PROTOCOL_VIOLATION, message)
}
