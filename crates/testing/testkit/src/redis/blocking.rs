//! A blocking Redis protocol client, for tests without a runtime.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::BytesMut;

use super::{decode, encode};

/// How long a reply may take.
const DEADLINE: Duration = Duration::from_secs(180);
const READ_BYTES: usize = 16 << 10;

/// A connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    incoming: BytesMut,
}

impl Connection {
    /// Connects to a node that must be there.
    pub fn open(address: &str) -> Self {
        Self::try_open(address).expect("connects")
    }

    /// Connects, unless the node is gone.
    pub fn try_open(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        Some(Self { stream, incoming: BytesMut::new() })
    }

    /// Sends commands together. `None` once the node is gone.
    pub fn send<W: AsRef<[u8]>>(&mut self, commands: &[Vec<W>]) -> Option<()> {
        let mut out = Vec::new();
        commands.iter().for_each(|words| encode(&mut out, words));
        self.stream.write_all(&out).ok()
    }

    /// One reply as it is displayed. `None` once the node is gone.
    pub fn reply(&mut self) -> Option<String> {
        let mut bytes = [0; READ_BYTES];
        loop {
            if let Some(reply) = decode(&mut self.incoming).ok()? {
                return Some(reply.to_string());
            }
            let read = self.stream.read(&mut bytes).ok().filter(|read| *read > 0)?;
            self.incoming.extend_from_slice(bytes.get(..read)?);
        }
    }

    /// The reply to one command of a node that must be there.
    #[track_caller]
    pub fn ask(&mut self, command: &[&str]) -> String {
        self.send(&[command.to_vec()]).expect("sends");
        self.reply().expect("a reply")
    }
}
