//! The reply side of the Redis protocol.

use std::fmt::{self, Write};

use bytes::{BufMut, Bytes, BytesMut};

use crate::number::format_double;

/// The version of the protocol that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Protocol {
    /// The version that every client starts with.
    #[default]
    Resp2,
    /// The version after `HELLO 3`, which has types for maps, sets and null.
    Resp3,
}

impl Protocol {
    /// The version number.
    pub(crate) const fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// Replies, encoded one after the other.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    bytes: BytesMut,
    /// The protocol version of the replies.
    pub(crate) protocol: Protocol,
}

impl Encoder {
    /// Creates an empty encoder.
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self { bytes: BytesMut::new(), protocol }
    }

    /// Returns the encoded replies.
    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }

    /// The encoded replies.
    pub(crate) const fn bytes(&self) -> &BytesMut {
        &self.bytes
    }

    /// The length of the encoded replies, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether nothing was encoded.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Discards everything after a previously measured length.
    pub(crate) fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
    }

    /// Discards the replies, and frees the buffer if its capacity exceeds `most` bytes.
    pub(crate) fn clear(&mut self, most: usize) {
        if self.bytes.capacity() > most {
            self.bytes = BytesMut::new();
        }
        self.bytes.clear();
    }

    /// Appends bytes that are already encoded.
    pub(crate) fn raw(&mut self, encoded: &[u8]) {
        self.bytes.extend_from_slice(encoded);
    }

    /// `OK`.
    pub(crate) fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// A short text without line breaks.
    pub(crate) fn simple(&mut self, text: &str) {
        self.bytes.reserve(text.len() + 3);
        self.raw(b"+");
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    /// An error: its text starts with its code. Line breaks in it become blanks.
    pub(crate) fn error(&mut self, error: &dyn fmt::Display) {
        self.raw(b"-");
        // Writing to memory does not fail.
        let _ = write!(OneLine(&mut self.bytes), "{error}");
        self.raw(b"\r\n");
    }

    /// An integer.
    pub(crate) fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// A count, which is shown as an integer.
    pub(crate) fn count(&mut self, count: usize) {
        self.header(b':', i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// A value.
    pub(crate) fn bulk(&mut self, value: &[u8]) {
        self.bytes.reserve(value.len() + 24);
        self.sized(b'$', value.len());
        self.raw(value);
        self.raw(b"\r\n");
    }

    /// Multi-line text for humans.
    pub(crate) fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => {
                self.sized(b'=', text.len() + 4);
                self.raw(b"txt:");
                self.raw(text.as_bytes());
                self.raw(b"\r\n");
            }
        }
    }

    /// A null reply.
    pub(crate) fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"$-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// A value, or a null reply.
    pub(crate) fn optional(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.bulk(value),
            None => self.null(),
        }
    }

    /// A null reply in place of an array.
    pub(crate) fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"*-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// A floating-point number, such as a score.
    pub(crate) fn double(&mut self, number: f64) {
        self.formatted_double(&format_double(number));
    }

    /// A floating-point number that is already formatted.
    pub(crate) fn formatted_double(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => [b",", text.as_bytes(), b"\r\n"].iter().for_each(|it| self.raw(it)),
        }
    }

    /// An array of values.
    pub(crate) fn bulks<V: AsRef<[u8]>>(&mut self, values: impl ExactSizeIterator<Item = V>) {
        self.array(values.len());
        values.for_each(|value| self.bulk(value.as_ref()));
    }

    /// The header of a list of pairs, which is flat in RESP2. Each pair starts with
    /// [`Encoder::pair`].
    pub(crate) fn pairs(&mut self, count: usize) {
        self.array(if self.protocol == Protocol::Resp2 { count.saturating_mul(2) } else { count });
    }

    /// The header of one pair in a list of [pairs](Encoder::pairs).
    pub(crate) fn pair(&mut self) {
        if self.protocol == Protocol::Resp3 {
            self.array(2);
        }
    }

    /// The header of a message that the client did not request. `length` replies must follow.
    pub(crate) fn push(&mut self, length: usize) {
        self.sized(if self.protocol == Protocol::Resp2 { b'*' } else { b'>' }, length);
    }

    /// The header of an array. `length` replies must follow.
    pub(crate) fn array(&mut self, length: usize) {
        self.sized(b'*', length);
    }

    /// The header of a map. `pairs` pairs of replies must follow.
    pub(crate) fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.sized(b'*', pairs.saturating_mul(2)),
            Protocol::Resp3 => self.sized(b'%', pairs),
        }
    }

    /// The header of a set. `length` replies must follow.
    pub(crate) fn set(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.sized(b'*', length),
            Protocol::Resp3 => self.sized(b'~', length),
        }
    }

    fn sized(&mut self, kind: u8, size: usize) {
        self.header(kind, i64::try_from(size).unwrap_or(i64::MAX));
    }

    fn header(&mut self, kind: u8, number: i64) {
        self.bytes.put_u8(kind);
        self.raw(itoa::Buffer::new().format(number).as_bytes());
        self.raw(b"\r\n");
    }
}

struct OneLine<'a>(&'a mut BytesMut);

impl Write for OneLine<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let on_one_line = |byte| {
            if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }
        };
        self.0.extend(text.bytes().map(on_one_line));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(protocol: Protocol, encode: impl Fn(&mut Encoder)) -> String {
        let mut encoder = Encoder { protocol, ..Encoder::default() };
        encode(&mut encoder);
        String::from_utf8(encoder.bytes.to_vec()).expect("text")
    }

    #[test]
    fn both_protocols_encode_each_reply_in_their_way() {
        type Encode = fn(&mut Encoder);
        for (encode, resp2, resp3) in [
            ((|e| e.ok()) as Encode, "+OK\r\n", "+OK\r\n"),
            (|e| e.error(&"ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n"),
            (|e| e.integer(0), ":0\r\n", ":0\r\n"),
            (|e| e.integer(-120), ":-120\r\n", ":-120\r\n"),
            (|e| e.integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"),
            (|e| e.bulk(b""), "$0\r\n\r\n", "$0\r\n\r\n"),
            (|e| e.bulk(b"0123456789"), "$10\r\n0123456789\r\n", "$10\r\n0123456789\r\n"),
            (|e| e.verbatim("hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
            (|e| e.null(), "$-1\r\n", "_\r\n"),
            (|e| e.array(3), "*3\r\n", "*3\r\n"),
            (|e| e.map(2), "*4\r\n", "%2\r\n"),
            (|e| e.set(2), "*2\r\n", "~2\r\n"),
        ] {
            assert_eq!(encoded(Protocol::Resp2, encode), resp2);
            assert_eq!(encoded(Protocol::Resp3, encode), resp3);
        }
    }
}
