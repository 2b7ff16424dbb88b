//! A Redis protocol (RESP2) client, for Breccia and for a real Redis. It passes commands and
//! replies through unchanged, so server errors are returned as replies.

pub mod blocking;

use std::fmt;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};

/// The longest reply, in bytes; a longer one is not from a server of this protocol.
const REPLY_BYTES_MAX: usize = 512 << 20;
const READ_BYTES: usize = 64 << 10;

/// A reply. Displayed, it is as it came, but for the lengths and ends of lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// `+OK` and other short texts.
    Status(String),
    /// An error, with its code.
    Error(String),
    /// A number.
    Number(i64),
    /// A value.
    Value(Bytes),
    /// No value.
    Null,
    /// So many replies follow.
    Array(usize),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Number(number) => write!(f, ":{number}"),
            Self::Value(value) => f.write_str(&String::from_utf8_lossy(value)),
            Self::Null => f.write_str("(nil)"),
            Self::Array(count) => write!(f, "*{count}"),
        }
    }
}

/// Adds a command to what goes out.
fn encode<W: AsRef<[u8]>>(out: &mut Vec<u8>, words: &[W]) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.as_ref().len()).as_bytes());
        out.extend_from_slice(word.as_ref());
        out.extend_from_slice(b"\r\n");
    }
}

/// Takes one reply from the front of what came in; `None` if it is not all there yet.
fn decode(incoming: &mut BytesMut) -> io::Result<Option<Reply>> {
    let Some(end) = incoming.windows(2).position(|pair| pair == b"\r\n") else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(incoming.get(..end).unwrap_or_default()).into_owned();
    let malformed = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the server does not speak the Redis protocol: {line:?}"),
        )
    };
    let (kind, rest) = line.split_at_checked(1).ok_or_else(malformed)?;
    let length = || rest.parse().ok().filter(|bytes| *bytes <= REPLY_BYTES_MAX);
    let after = end + 2;
    let reply = match kind {
        "+" => Reply::Status(rest.to_owned()),
        "-" => Reply::Error(rest.to_owned()),
        ":" => Reply::Number(rest.parse().map_err(|_| malformed())?),
        "_" => Reply::Null,
        "$" | "*" if rest == "-1" => Reply::Null,
        "*" | ">" | "~" => Reply::Array(length().ok_or_else(malformed)?),
        "%" => Reply::Array(2 * length().ok_or_else(malformed)?),
        "$" => {
            let length = length().ok_or_else(malformed)?;
            if incoming.len() < after + length + 2 {
                incoming.reserve(length + 2);
                return Ok(None);
            }
            incoming.advance(after);
            let value = incoming.split_to(length).freeze();
            incoming.advance(2);
            return Ok(Some(Reply::Value(value)));
        }
        _ => return Err(malformed()),
    };
    incoming.advance(after);
    Ok(Some(reply))
}

/// A connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    out: Vec<u8>,
    incoming: BytesMut,
}

impl Connection {
    /// Connects.
    ///
    /// # Errors
    /// If nobody listens there.
    pub async fn open(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, out: Vec::new(), incoming: BytesMut::with_capacity(READ_BYTES) })
    }

    /// Adds a command to those that are sent next.
    pub fn add<W: AsRef<[u8]>>(&mut self, words: &[W]) {
        encode(&mut self.out, words);
    }

    /// Sends the commands that were added.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn send(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// The next reply. Those of an array follow it.
    ///
    /// # Errors
    /// If the connection breaks, or what comes is no reply.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = decode(&mut self.incoming)? {
                return Ok(reply);
            }
            if self.stream.read_buf(&mut self.incoming).await? == 0 {
                let closed = "the server closed the connection";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, closed));
            }
        }
    }

    /// The next reply, and all that follow it if it is an array.
    ///
    /// # Errors
    /// As [`Connection::reply`].
    pub async fn replies(&mut self) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::new();
        let mut left = 1_usize;
        while left > 0 {
            let reply = self.reply().await?;
            left -= 1;
            if let Reply::Array(count) = reply {
                left += count;
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Sends a command, and returns its reply as [`Connection::replies`] does.
    ///
    /// # Errors
    /// As [`Connection::reply`].
    pub async fn ask<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<Vec<Reply>> {
        self.add(words);
        self.send().await?;
        self.replies().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_taken_when_they_are_all_there() {
        let text = b"+OK\r\n$3\r\nabc\r\n$-1\r\n:5\r\n-ERR no\r\n*2\r\n$0\r\n\r\n";
        let mut incoming = BytesMut::new();
        let mut replies = Vec::new();
        for byte in text {
            incoming.extend_from_slice(&[*byte]);
            replies.extend(decode(&mut incoming).expect("valid"));
        }
        assert_eq!(
            replies,
            [
                Reply::Status("OK".into()),
                Reply::Value(Bytes::from_static(b"abc")),
                Reply::Null,
                Reply::Number(5),
                Reply::Error("ERR no".into()),
                Reply::Array(2),
                Reply::Value(Bytes::new()),
            ]
        );
        assert!(incoming.is_empty());
    }

    #[test]
    fn another_protocol_is_an_error() {
        assert!(decode(&mut BytesMut::from(&b"HTTP/1.1 400\r\n"[..])).is_err());
        assert!(decode(&mut BytesMut::from(&b"$99999999999\r\n"[..])).is_err());
    }
}
