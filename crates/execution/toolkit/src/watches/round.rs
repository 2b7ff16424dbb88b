//! The messages of one round of a watch.
//!
//! ```text
//! round    version u8 = 1 | call to the read method | flag [seen]
//! outcome  version u8 = 1 | seen | flag [answer], if it has changed
//! seen     digest of the answer, 16 bytes | shard varint | term varint | count varint
//! ```

use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use crate::wire::Call;

const VERSION: u8 = 1;

/// A request for the next response of a watch.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) call: Call,
    /// Absent in the first round.
    pub(super) seen: Option<Seen>,
}

/// The leader's response to a [`Round`].
#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) seen: Seen,
    /// The encoded answer of the read method, if it has changed.
    pub(super) answer: Option<Bytes>,
}

/// The last read of a watch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    pub(super) digest: [u8; 16],
    pub(super) position: Position,
}

/// The commits to a key that one leader had counted before a read. While the position stays the
/// same, the leader need not read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) shard: u64,
    pub(super) term: u64,
    pub(super) count: u64,
}

impl Round {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        self.call.put(&mut to);
        to.put_option(self.seen, |to, seen| seen.put(to));
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let round = Self { call: Call::take(&mut from)?, seen: from.take_option(Seen::take)? };
        from.finish()?;
        Ok(round)
    }
}

impl Outcome {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        self.seen.put(&mut to);
        to.put_option(self.answer.as_ref(), |to, answer| to.put_bytes(answer));
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let (seen, answer) = (Seen::take(&mut from)?, from.take_option(Reader::take_bytes)?);
        from.finish()?;
        Ok(Self { seen, answer })
    }
}

impl Seen {
    fn put(self, to: &mut Writer<'_>) {
        let Position { shard, term, count } = self.position;
        to.put_array(&self.digest);
        [shard, term, count].into_iter().for_each(|number| to.put_varint(number));
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let digest = from.take_array()?;
        let (shard, term, count) = (from.take_varint()?, from.take_varint()?, from.take_varint()?);
        Ok(Self { digest, position: Position { shard, term, count } })
    }
}
