//! The wire format of messages between replicas.
//!
//! One stream from each node to each other node carries the messages of all their shards. Every
//! message names its recipient, so a replica never accepts a message that was meant for another, in
//! particular for its predecessor on the same node.
//!
//! ```text
//! frame     version u8 = 3 | messages, each: length varint | message
//! message   shard varint | from replica varint | to replica varint | kind u8 | body
//! append    1 | flag [proof] | ballot | previous log id | committed varint | sent varint
//!             | count, entries
//! appended  2 | stamp | ballot | sent varint | received varint | durable varint
//!             | flag [conflicting log id]
//! vote      3 | ballot | last log id | reason u8: 0 pre-vote, 1 election timeout, 2 transfer
//! voted     4 | ballot | reason u8 | granted flag | promised ballot
//! take over 5 | ballot
//! stamp     run u64 BE | microseconds varint
//! proof     stamp | lead age varint, microseconds | applied index varint
//! ```
//!
//! Versions 1 and 2, which used one stream per replica, are rejected. A snapshot uses its own
//! stream, which begins with the frame version, the shard and both replicas.

use std::time::Duration;

use breccia_raft::{Append, Appended, LogEntry, Message, Moment, VoteReason, VoteRequest, Voted};
use breccia_transport::Method;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{LogIndex, ReplicaId, ShardId};
use bytes::Bytes;

use super::codec;
use super::freshness::{FreshnessProof, ReplicaStamp, RunId};
use super::peers::PeerMessage;

const VERSION: u8 = 3;
const APPEND: u8 = 1;
const APPENDED: u8 = 2;
const VOTE: u8 = 3;
const VOTED: u8 = 4;
const TAKE_OVER: u8 = 5;

/// The one-way stream that carries the messages from all replicas on one node to those on another.
pub(crate) const MESSAGES: Method = Method(1);
/// The stream that carries a snapshot, once the receiver has responded that it is ready.
pub(crate) const SNAPSHOT: Method = Method(5);
/// The call in which a follower sends a [`MessageAddress`], and its leader responds with the frame
/// version and the floor of the log as a varint.
pub(crate) const LOG_FLOOR: Method = Method(4);

/// The shard, sender and recipient of a message or snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct MessageAddress {
    pub(crate) shard: ShardId,
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
}

impl MessageAddress {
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

pub(crate) fn encode_floor(floor: u64) -> Bytes {
    encoded(|to| {
        to.put_u8(VERSION);
        to.put_varint(floor);
    })
}

pub(crate) fn decode_floor(response: Bytes) -> Result<u64, DecodeError> {
    let mut from = Reader::versioned(response, VERSION)?;
    let floor = from.take_varint()?;
    from.finish()?;
    Ok(floor)
}

/// Encodes messages for one node as a frame.
pub(crate) fn encode_frame(messages: &[PeerMessage]) -> Bytes {
    let bytes: usize = messages.iter().map(PeerMessage::bytes).sum();
    let mut frame = Vec::with_capacity(bytes + 1);
    frame.push(VERSION);
    let mut message = Vec::new();
    for peer_message in messages {
        message.clear();
        put_message(&mut Writer::new(&mut message), peer_message);
        Writer::new(&mut frame).put_bytes(&message);
    }
    Bytes::from(frame)
}

/// Decodes a frame that [`encode_frame`] wrote. The entries share the frame's memory.
///
/// # Errors
/// [`DecodeError`], in which case no part of the frame may be used.
pub(crate) fn decode_frame(frame: Bytes) -> Result<Vec<PeerMessage>, DecodeError> {
    let mut from = Reader::versioned(frame, VERSION)?;
    let mut messages = Vec::new();
    while from.remaining() > 0 {
        let mut message = Reader::new(from.take_bytes()?);
        messages.push(take_message(&mut message)?);
        message.finish()?;
    }
    Ok(messages)
}

fn put_message(to: &mut Writer<'_>, peer_message: &PeerMessage) {
    peer_message.address().put(to);
    match &peer_message.message {
        Message::Append(append) => {
            to.put_u8(APPEND);
            to.put_option(peer_message.proof.as_ref(), put_proof);
            put_append(to, append);
        }
        Message::Appended(answer) => {
            to.put_u8(APPENDED);
            put_stamp(to, peer_message.stamp);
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

fn take_message(from: &mut Reader) -> Result<PeerMessage, DecodeError> {
    let MessageAddress { shard, from: sender, to } = MessageAddress::take(from)?;
    let (mut proof, mut stamp) = (None, ReplicaStamp::default());
    let message = match from.take_u8()? {
        APPEND => {
            proof = from.take_option(take_proof)?;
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
        tag => return Err(from.unknown("message kind", tag)),
    };
    Ok(PeerMessage { shard, from: sender, to, message, proof, stamp })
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

/// Decodes entries and checks that they are consecutive, which `Raft` relies on.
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
        tag => Err(from.unknown("vote reason", tag)),
    }
}

fn put_stamp(to: &mut Writer<'_>, stamp: ReplicaStamp) {
    to.put_array(&stamp.run.get().to_be_bytes());
    to.put_varint(stamp.micros);
}

fn take_stamp(from: &mut Reader) -> Result<ReplicaStamp, DecodeError> {
    let run = RunId::new(u64::from_be_bytes(from.take_array()?));
    Ok(ReplicaStamp { run, micros: from.take_varint()? })
}

fn put_proof(to: &mut Writer<'_>, proof: &FreshnessProof) {
    put_stamp(to, proof.echo);
    // Round up, so that the age is never understated.
    let lead_age = proof.lead_age.as_nanos().div_ceil(1_000);
    to.put_varint(u64::try_from(lead_age).unwrap_or(u64::MAX));
    to.put_varint(proof.applied.get());
}

fn take_proof(from: &mut Reader) -> Result<FreshnessProof, DecodeError> {
    let echo = take_stamp(from)?;
    let lead_age = Duration::from_micros(from.take_varint()?);
    Ok(FreshnessProof { echo, lead_age, applied: LogIndex::new(from.take_varint()?) })
}

#[cfg(test)]
mod tests;
