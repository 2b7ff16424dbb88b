//! Decodes the replies that command lists produce, for callers other than a client's connection.

use breccia_types::strings::StringReply;
use bytes::{Buf, Bytes};

use crate::number::parse_integer;

/// A reply in RESP2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// A null value or a null array.
    Null,
    /// An integer.
    Integer(i64),
    /// A value, or a status such as `OK`.
    Text(Bytes),
    /// An error, which starts with its code.
    Error(String),
    /// An array.
    Array(Vec<Self>),
}

impl Reply {
    /// Decodes the first reply in `encoded`. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(encoded: &Bytes) -> Option<Self> {
        Self::take(&mut encoded.clone())
    }

    /// Decodes the reply to a command list.
    #[must_use]
    pub fn of(reply: &StringReply) -> Option<Self> {
        let StringReply::Encoded { reply, .. } = reply else { return None };
        Self::parse(reply)
    }

    fn take(rest: &mut Bytes) -> Option<Self> {
        let (kind, line) = take_line(rest)?;
        Some(match (kind, length(&line)) {
            (b'+', _) => Self::Text(line),
            (b'-', _) => Self::Error(String::from_utf8_lossy(&line).into_owned()),
            (b':', _) => Self::Integer(parse_integer(&line)?),
            (b'$' | b'*', None) => Self::Null,
            (b'$', Some(bytes)) => Self::Text(take_value(rest, bytes)?),
            (b'*', Some(count)) => {
                Self::Array((0..count).map(|_| Self::take(rest)).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

/// Splits the first reply, in RESP2 or RESP3, off encoded replies.
pub(crate) fn split_first(encoded: &mut Bytes) -> Option<Bytes> {
    let (mut rest, mut expected) = (encoded.clone(), 1usize);
    while expected > 0 {
        let (kind, line) = take_line(&mut rest)?;
        expected -= 1;
        match (kind, length(&line)) {
            (b'$' | b'=', Some(bytes)) => drop(take_value(&mut rest, bytes)?),
            (b'*' | b'~', Some(count)) => expected += count,
            (b'%', Some(pairs)) => expected += 2 * pairs,
            _ => {}
        }
    }
    Some(encoded.split_to(encoded.len() - rest.len()))
}

/// Splits a line off encoded replies, and returns its first byte and the rest of its text.
pub(crate) fn take_line(rest: &mut Bytes) -> Option<(u8, Bytes)> {
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    let mut line = take_value(rest, end)?;
    Some((line.try_get_u8().ok()?, line))
}

/// Splits a value of this length, and the line break after it, off encoded replies.
pub(crate) fn take_value(rest: &mut Bytes, bytes: usize) -> Option<Bytes> {
    let mut value = (bytes + 2 <= rest.len()).then(|| rest.split_to(bytes + 2))?;
    value.truncate(bytes);
    Some(value)
}

/// The number in the text of a line, unless it is negative.
pub(crate) fn length(line: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(line)?).ok()
}
