//! Signals: what commands cause besides their writes and replies.
//!
//! Signals travel with the reply to the node of the client, which passes them on to its own clients
//! and to the other nodes. They are therefore delivered once, however many replicas apply the
//! commands, and not at all if that node fails first.

use breccia_store::collection::Kind;
use breccia_types::redis::Database;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use crate::front::metrics::Lookups;

const READY: u8 = 1;
const MESSAGE: u8 = 2;
const RANKS: u8 = 3;
const BLOCKED: u8 = 4;
const LOOKUPS: u8 = 5;

/// An effect of a command outside the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Signal {
    /// Clients that are blocked on this key may now be served.
    Ready { database: Database, kind: Kind, key: Bytes },
    /// A message for the subscribers of a channel.
    Message { audience: Audience, channel: Bytes, payload: Bytes },
    /// A sorted set needs a rank index.
    Ranks { database: Database, key: Bytes },
    /// The client's command found nothing, and the client must wait.
    Blocked {
        /// The longest wait in milliseconds; 0 for no limit.
        timeout_ms: u64,
        /// The command to retry, if it differs from the one that the client sent.
        retry: Vec<Bytes>,
    },
    /// The keys that a read has looked up, for the statistics of the client's node.
    Lookups(Lookups),
}

/// The subscribers that a message is for. The numbers are sent between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The subscribers of the channel and of matching patterns.
    All = 0,
    /// The subscribers of the shard channel.
    Shard = 1,
    /// Like `All`, but only those that may read the key that the message names.
    Readers = 2,
    /// Like `Readers`, for a key in database 0 of the standalone endpoint.
    StandaloneReaders = 3,
    /// The clients that have sent MONITOR. The channel is the table of the command's database.
    Monitors = 4,
}

/// Encodes signals, one after the other. No signals take no bytes.
pub(crate) fn encode<'s>(signals: impl IntoIterator<Item = &'s Signal>) -> Bytes {
    let mut encoded = Vec::new();
    let mut to = Writer::new(&mut encoded);
    for signal in signals {
        match signal {
            Signal::Ready { database, kind, key } => {
                to.put_array(&[READY, database.get(), *kind as u8]);
                to.put_bytes(key);
            }
            Signal::Message { audience, channel, payload } => {
                to.put_array(&[MESSAGE, *audience as u8]);
                to.put_bytes(channel);
                to.put_bytes(payload);
            }
            Signal::Ranks { database, key } => {
                to.put_array(&[RANKS, database.get()]);
                to.put_bytes(key);
            }
            Signal::Blocked { timeout_ms, retry } => {
                to.put_u8(BLOCKED);
                to.put_varint(*timeout_ms);
                to.put_many(retry, |to, word| to.put_bytes(word));
            }
            Signal::Lookups(Lookups { hits, misses }) => {
                to.put_u8(LOOKUPS);
                to.put_varint(*hits);
                to.put_varint(*misses);
            }
        }
    }
    encoded.into()
}

/// Decodes signals, up to the first one that this build does not know.
pub(crate) fn decode(encoded: Bytes) -> impl Iterator<Item = Signal> {
    let mut from = Reader::new(encoded);
    std::iter::from_fn(move || (from.remaining() > 0).then(|| take(&mut from).ok())?)
}

fn take(from: &mut Reader) -> Result<Signal, DecodeError> {
    Ok(match from.take_u8()? {
        READY => Signal::Ready {
            database: take_database(from)?,
            kind: Kind::take(from)?,
            key: from.take_bytes()?,
        },
        MESSAGE => Signal::Message {
            audience: match from.take_u8()? {
                0 => Audience::All,
                1 => Audience::Shard,
                2 => Audience::Readers,
                3 => Audience::StandaloneReaders,
                4 => Audience::Monitors,
                audience => return Err(from.unknown("audience", audience)),
            },
            channel: from.take_bytes()?,
            payload: from.take_bytes()?,
        },
        RANKS => Signal::Ranks { database: take_database(from)?, key: from.take_bytes()? },
        BLOCKED => Signal::Blocked {
            timeout_ms: from.take_varint()?,
            retry: from.take_many(1, Reader::take_bytes)?,
        },
        LOOKUPS => {
            Signal::Lookups(Lookups { hits: from.take_varint()?, misses: from.take_varint()? })
        }
        signal => return Err(from.unknown("signal", signal)),
    })
}

/// Reads the id of a database.
pub(crate) fn take_database(from: &mut Reader) -> Result<Database, DecodeError> {
    let id = from.take_u8()?;
    Database::with_id(id).ok_or_else(|| from.unknown("database", id))
}
