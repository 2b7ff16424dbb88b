//! The replies of a Redis server, in RESP2 and the part of RESP3 that tracking uses.
//!
//! This reader takes each byte once, and limits the depth. The crate `redis-protocol` parses an
//! incomplete reply again from its start, which is quadratic for a large one, and limits nothing.

use std::io;
use std::str::FromStr;

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// The maximum length of a line, which is any part of a reply other than a bulk string.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of arrays around a value.
const DEPTH_MAX: usize = 16;
/// The most memory that is reserved for a bulk string before its bytes arrive.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// A reply. The accessors treat a reply of another type like null, which is what a key that has
/// just been deleted yields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) enum Reply {
    #[default]
    Null,
    /// A string or a number.
    Text(Bytes),
    Error(String),
    /// An array, or the alternating keys and values of a map.
    Array(Vec<Reply>),
    /// A message that is not the reply to a command.
    Push(Vec<Reply>),
}

/// An array or a push whose items are being read.
struct Open {
    is_push: bool,
    items: Vec<Reply>,
    length: usize,
}

impl Reply {
    /// Reads a reply. Fails with `InvalidData` if the bytes are not one.
    pub(super) async fn read(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Self> {
        let (mut open, mut line) = (Vec::<Open>::new(), Vec::new());
        loop {
            line.clear();
            (&mut *from).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
            let Some((&tag, rest)) = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first)
            else {
                return Err(if line.is_empty() { closed() } else { invalid() });
            };
            let mut reply = match (tag, parse::<usize>(rest)) {
                (b'+' | b':', _) => Self::Text(Bytes::copy_from_slice(rest)),
                (b'-', _) => Self::Error(String::from_utf8_lossy(rest).into_owned()),
                (b'_', _) => Self::Null,
                (b'$' | b'*', None) if rest == b"-1" => Self::Null,
                (b'$', Some(length)) => Self::Text(read_bulk(from, length).await?),
                (b'*' | b'%', Some(0)) => Self::Array(Vec::new()),
                (b'*' | b'%' | b'>', Some(count @ 1..)) if open.len() < DEPTH_MAX => {
                    let length = if tag == b'%' { count.saturating_mul(2) } else { count };
                    open.push(Open { is_push: tag == b'>', items: Vec::new(), length });
                    continue;
                }
                _ => return Err(invalid()),
            };
            loop {
                let Some(innermost) = open.last_mut() else { return Ok(reply) };
                innermost.items.push(reply);
                let Some(full) = open.pop_if(|it| it.items.len() == it.length) else { break };
                reply = if full.is_push { Self::Push(full.items) } else { Self::Array(full.items) };
            }
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        if let Self::Text(bytes) = self { bytes } else { Bytes::new() }
    }

    pub(super) fn into_items(self) -> std::vec::IntoIter<Self> {
        if let Self::Array(items) = self { items } else { Vec::new() }.into_iter()
    }

    /// The first items of an array, padded with nulls.
    pub(super) fn into_tuple<const N: usize>(self) -> [Self; N] {
        let mut items = self.into_items();
        std::array::from_fn(|_| items.next().unwrap_or_default())
    }

    /// The next cursor, unless the scan is over, and the items of a reply to SCAN or its variants.
    pub(super) fn into_page(self) -> (Option<Bytes>, Self) {
        let [cursor, items] = self.into_tuple();
        (Some(cursor.into_bytes()).filter(|cursor| !cursor.is_empty() && cursor != "0"), items)
    }

    pub(super) fn parse<T: FromStr>(&self) -> Option<T> {
        if let Self::Text(bytes) = self { parse(bytes) } else { None }
    }

    /// The value that follows a name, in an array of alternating names and values.
    pub(super) fn field(&self, name: &str) -> &Self {
        let Self::Array(items) = self else { return &Self::Null };
        let mut pairs = items.as_chunks().0.iter();
        let found = pairs.find(|[key, _]| matches!(key, Self::Text(key) if key == name));
        found.map_or(&Self::Null, |[_, value]| value)
    }
}

async fn read_bulk(from: &mut (impl AsyncBufRead + Unpin), length: usize) -> io::Result<Bytes> {
    let total = length.saturating_add(2);
    let mut bytes = Vec::with_capacity(total.min(RESERVED_BYTES_MAX));
    if from.take(total as u64).read_to_end(&mut bytes).await? < total {
        return Err(closed());
    }
    bytes.truncate(length);
    Ok(bytes.into())
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed it")
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it does not follow the Redis protocol")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nested_replies_are_read_and_other_bytes_are_rejected() {
        let read =
            async |text: &str| Reply::read(&mut text.as_bytes()).await.map_err(|it| it.kind());
        let text = |text: &'static str| Reply::Text(text.into());
        let push = Reply::Push(vec![text("a\r\n"), Reply::Array(vec![text("1"), Reply::Null])]);
        assert_eq!(read(">2\r\n$3\r\na\r\n\r\n%1\r\n:1\r\n_\r\n").await, Ok(push));
        assert_eq!(read("*-1\r\n").await, Ok(Reply::Null));
        for cut in ["", "*2\r\n:1\r\n", "$99999999999999\r\nab"] {
            assert_eq!(read(cut).await, Err(io::ErrorKind::UnexpectedEof), "{cut}");
        }
        for other in ["HTTP/1.1 400\r\n", "$x\r\n", ">0\r\n", &"*1\r\n".repeat(DEPTH_MAX + 1)] {
            assert_eq!(read(other).await, Err(io::ErrorKind::InvalidData), "{other}");
        }
    }
}
