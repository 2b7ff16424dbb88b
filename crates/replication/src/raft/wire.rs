//! The messages between replicas.
//!
//! One stream goes from each node to each other, and carries the messages of all their shards. Every
//! message says whom it is for, so that no replica ever takes one that was meant for another, a
//! predecessor on the same node above all.
//!
//! ```text
//! frame     version u8 = 3 | messages, each: length varint | message
//! message   shard varint | from replica varint | to replica varint | kind u8 | body
//! append    1 | flag [voucher] | ballot | previous log id | committed varint | sent varint
//!             | count, entries
//! appended  2 | stamp | ballot | sent varint | received varint | durable varint
//!             | flag [conflicting log id]
//! vote      3 | ballot | last log id | why u8: 0 would you, 1 silence, 2 taking over
//! voted     4 | ballot | why u8 | granted flag | promised ballot
//! take over 5 | ballot
//! stamp     run u64 BE | microseconds varint
//! voucher   stamp | age of the lead varint, microseconds | applied index varint
//! ```
//!
//! Versions 1 and 2 had a stream for each replica; they are refused. A snapshot has a stream of its
//! own, which begins with the frame's version, the shard and both replicas.

use std::time::Duration;

use breccia_raft::{Append, Appended, LogEntry, Message, Moment, VoteReason, VoteRequest, Voted};
use breccia_transport::Method;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{LogIndex, ReplicaId, ShardId};
use bytes::Bytes;

use super::codec;
use super::freshness::{Run, Stamp, Voucher};
use super::peers::Parcel;

const VERSION: u8 = 3;
const APPEND: u8 = 1;
const APPENDED: u8 = 2;
const VOTE: u8 = 3;
const VOTED: u8 = 4;
const TAKE_OVER: u8 = 5;

/// The messages of all replicas of a node to those of another: a stream, one way.
pub(crate) const MESSAGES: Method = Method(1);
/// A shard's files: a stream.
pub(crate) const SNAPSHOT: Method = Method(6);

/// Whom a snapshot is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) shard: ShardId,
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
}

impl Address {
    pub(crate) fn encode(&self) -> Bytes {
        encoded(|to| {
            to.put_u8(VERSION);
            self.put(to);
        })
    }

    pub(crate) fn decode(message: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(message, VERSION)?;
        let address = Self::take(&mut from)?;
        from.finish()?;
        Ok(address)
    }

    fn put(&self, to: &mut Writer<'_>) {
        to.put_varint(u64::from(self.shard.get()));
        to.put_varint(self.from.get());
        to.put_varint(self.to.get());
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let shard = ShardId::take(from)?;
        let sender = ReplicaId::new(from.take_varint()?);
        Ok(Self { shard, from: sender, to: ReplicaId::new(from.take_varint()?) })
    }
}

pub(crate) fn encoded(put: impl FnOnce(&mut Writer<'_>)) -> Bytes {
    let mut bytes = Vec::new();
    put(&mut Writer::new(&mut bytes));
    Bytes::from(bytes)
}

/// Encodes messages that go to a node together.
pub(crate) fn encode_frame(parcels: &[Parcel]) -> Bytes {
    let bytes: usize = parcels.iter().map(Parcel::bytes).sum();
    let mut frame = Vec::with_capacity(bytes + 1);
    frame.push(VERSION);
    let mut message = Vec::new();
    for parcel in parcels {
        message.clear();
        put_parcel(&mut Writer::new(&mut message), parcel);
        Writer::new(&mut frame).put_bytes(&message);
    }
    Bytes::from(frame)
}

/// Decodes what [`encode_frame`] wrote; entries share its memory.
///
/// # Errors
/// [`DecodeError`], and nothing of the frame is to be used then.
pub(crate) fn decode_frame(frame: Bytes) -> Result<Vec<Parcel>, DecodeError> {
    let mut from = Reader::versioned(frame, VERSION)?;
    let mut parcels = Vec::new();
    while from.remaining() > 0 {
        let mut message = Reader::new(from.take_bytes()?);
        parcels.push(take_parcel(&mut message)?);
        message.finish()?;
    }
    Ok(parcels)
}

fn put_parcel(to: &mut Writer<'_>, parcel: &Parcel) {
    parcel.address().put(to);
    match &parcel.message {
        Message::Append(append) => {
            to.put_u8(APPEND);
            to.put_option(parcel.voucher.as_ref(), put_voucher);
            put_append(to, append);
        }
        Message::Appended(answer) => {
            to.put_u8(APPENDED);
            put_stamp(to, parcel.stamp);
            put_appended(to, answer);
        }
        Message::Vote(VoteRequest { ballot, last, why }) => {
            to.put_u8(VOTE);
            codec::put_ballot(to, *ballot);
            codec::put_log_id(to, last);
            put_why(to, *why);
        }
        Message::Voted(Voted { ballot, why, granted, promised }) => {
            to.put_u8(VOTED);
            codec::put_ballot(to, *ballot);
            put_why(to, *why);
            to.put_bool(*granted);
            codec::put_ballot(to, *promised);
        }
        Message::TakeOver { ballot } => {
            to.put_u8(TAKE_OVER);
            codec::put_ballot(to, *ballot);
        }
    }
}

fn take_parcel(from: &mut Reader) -> Result<Parcel, DecodeError> {
    let Address { shard, from: sender, to } = Address::take(from)?;
    let (mut voucher, mut stamp) = (None, Stamp::default());
    let message = match from.take_u8()? {
        APPEND => {
            voucher = from.take_option(take_voucher)?;
            Message::Append(take_append(from)?)
        }
        APPENDED => {
            stamp = take_stamp(from)?;
            Message::Appended(take_appended(from)?)
        }
        VOTE => Message::Vote(VoteRequest {
            ballot: codec::take_ballot(from)?,
            last: codec::take_log_id(from)?,
            why: take_why(from)?,
        }),
        VOTED => Message::Voted(Voted {
            ballot: codec::take_ballot(from)?,
            why: take_why(from)?,
            granted: from.take_bool()?,
            promised: codec::take_ballot(from)?,
        }),
        TAKE_OVER => Message::TakeOver { ballot: codec::take_ballot(from)? },
        tag => return Err(from.unknown("message", tag)),
    };
    Ok(Parcel { shard, from: sender, to, message, voucher, stamp })
}

fn put_append(to: &mut Writer<'_>, append: &Append) {
    codec::put_ballot(to, append.ballot);
    codec::put_log_id(to, &append.previous);
    to.put_varint(append.committed.get());
    to.put_varint(append.sent.micros());
    to.put_many(&append.entries, codec::put_entry);
}

fn take_append(from: &mut Reader) -> Result<Append, DecodeError> {
    Ok(Append {
        ballot: codec::take_ballot(from)?,
        previous: codec::take_log_id(from)?,
        committed: LogIndex::new(from.take_varint()?),
        sent: Moment::new(from.take_varint()?),
        entries: take_entries(from)?,
    })
}

/// Entries that follow each other: the consensus relies on it.
fn take_entries(from: &mut Reader) -> Result<Vec<LogEntry>, DecodeError> {
    let at = from.position();
    let entries = from.take_many(4, codec::take_entry)?;
    let follow = |pair: &[LogEntry]| match pair {
        [one, next] => next.id.index == one.id.index.next() && next.id.ballot >= one.id.ballot,
        _ => true,
    };
    match entries.windows(2).all(follow) {
        true => Ok(entries),
        false => Err(DecodeError::OutOfRange { at }),
    }
}

fn put_appended(to: &mut Writer<'_>, answer: &Appended) {
    codec::put_ballot(to, answer.ballot);
    to.put_varint(answer.sent.micros());
    to.put_varint(answer.received.get());
    to.put_varint(answer.durable.get());
    to.put_option(answer.conflict.as_ref(), codec::put_log_id);
}

fn take_appended(from: &mut Reader) -> Result<Appended, DecodeError> {
    Ok(Appended {
        ballot: codec::take_ballot(from)?,
        sent: Moment::new(from.take_varint()?),
        received: LogIndex::new(from.take_varint()?),
        durable: LogIndex::new(from.take_varint()?),
        conflict: from.take_option(codec::take_log_id)?,
    })
}

fn put_why(to: &mut Writer<'_>, why: VoteReason) {
    to.put_u8(match why {
        VoteReason::PreVote => 0,
        VoteReason::ElectionTimeout => 1,
        VoteReason::Transfer => 2,
    });
}

fn take_why(from: &mut Reader) -> Result<VoteReason, DecodeError> {
    match from.take_u8()? {
        0 => Ok(VoteReason::PreVote),
        1 => Ok(VoteReason::ElectionTimeout),
        2 => Ok(VoteReason::Transfer),
        tag => Err(from.unknown("reason of a vote", tag)),
    }
}

fn put_stamp(to: &mut Writer<'_>, stamp: Stamp) {
    to.put_array(&stamp.run.get().to_be_bytes());
    to.put_varint(stamp.micros);
}

fn take_stamp(from: &mut Reader) -> Result<Stamp, DecodeError> {
    let run = Run::new(u64::from_be_bytes(from.take_array()?));
    Ok(Stamp { run, micros: from.take_varint()? })
}

fn put_voucher(to: &mut Writer<'_>, voucher: &Voucher) {
    put_stamp(to, voucher.echo);
    // Rounded up: never younger than it is.
    let lead_age = voucher.lead_age.as_nanos().div_ceil(1_000);
    to.put_varint(u64::try_from(lead_age).unwrap_or(u64::MAX));
    to.put_varint(voucher.applied.get());
}

fn take_voucher(from: &mut Reader) -> Result<Voucher, DecodeError> {
    let echo = take_stamp(from)?;
    let lead_age = Duration::from_micros(from.take_varint()?);
    Ok(Voucher { echo, lead_age, applied: LogIndex::new(from.take_varint()?) })
}

#[cfg(test)]
mod tests;
