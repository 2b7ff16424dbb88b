//! The encoding of the data that groups store and send: log ids, ballots, memberships and entries.
//!
//! The log on disk and the messages between replicas share this encoding, and each adds its own
//! version byte.
//!
//! ```text
//! ballot      term varint | replica varint
//! log id      ballot | index varint
//! vote        ballot | 0 (earlier versions also wrote 1; ignored)
//! membership  sets of voters: count, each (count, replica varint ...)
//!             nodes: count, each (replica varint | node u64 BE)
//! stored      flag [log id] | membership
//! entry       log id | 0                                blank
//!                    | 1 | length varint | payload      commands
//!                    | 2 | membership                   a change of replicas
//! payload     timestamp zigzag | count, each
//!             (service varint | flag [id, 16 bytes] | length | bytes)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use breccia_raft::{Ballot, Content, LogEntry, LogId, Membership, StoredMembership};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, Entry, LogIndex, NodeId, ReplicaId, Timestamp};
use bytes::Bytes;

const BLANK: u8 = 0;
const COMMANDS: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Writes a ballot.
pub fn put_ballot(to: &mut Writer<'_>, ballot: Ballot) {
    to.put_varint(ballot.term);
    to.put_varint(ballot.replica.get());
}

/// Reads a ballot.
///
/// # Errors
/// [`DecodeError`] if the bytes are not what [`put_ballot`] writes.
pub fn take_ballot(from: &mut Reader) -> Result<Ballot, DecodeError> {
    let term = from.take_varint()?;
    Ok(Ballot::new(term, ReplicaId::new(from.take_varint()?)))
}

/// Writes a log id.
pub fn put_log_id(to: &mut Writer<'_>, log_id: &LogId) {
    put_ballot(to, log_id.ballot);
    to.put_varint(log_id.index.get());
}

/// Reads a log id.
///
/// # Errors
/// [`DecodeError`] if the bytes are not what [`put_log_id`] writes.
pub fn take_log_id(from: &mut Reader) -> Result<LogId, DecodeError> {
    let ballot = take_ballot(from)?;
    Ok(LogId::new(ballot, LogIndex::new(from.take_varint()?)))
}

/// Writes the ballot that a replica has promised itself to.
pub fn put_vote(to: &mut Writer<'_>, promised: Ballot) {
    put_ballot(to, promised);
    to.put_bool(false);
}

/// Reads a vote that [`put_vote`] or an earlier version wrote.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a valid vote.
pub fn take_vote(from: &mut Reader) -> Result<Ballot, DecodeError> {
    let promised = take_ballot(from)?;
    from.take_bool()?;
    Ok(promised)
}

/// Writes a membership and the id of the entry that introduced it.
pub fn put_stored_membership(to: &mut Writer<'_>, stored: &StoredMembership) {
    to.put_option(stored.log_id.as_ref(), put_log_id);
    put_membership(to, &stored.membership);
}

/// Reads a membership and the id of the entry that introduced it.
///
/// # Errors
/// [`DecodeError`] if the bytes are not what [`put_stored_membership`] writes.
pub fn take_stored_membership(from: &mut Reader) -> Result<StoredMembership, DecodeError> {
    let log_id = from.take_option(take_log_id)?;
    Ok(StoredMembership { log_id, membership: take_membership(from)? })
}

/// Writes an entry.
pub fn put_entry(to: &mut Writer<'_>, entry: &LogEntry) {
    put_log_id(to, &entry.id);
    match &entry.content {
        Content::Blank => to.put_u8(BLANK),
        Content::Commands(payload) => {
            to.put_u8(COMMANDS);
            to.put_bytes(payload);
        }
        Content::Members(membership) => {
            to.put_u8(MEMBERSHIP);
            put_membership(to, membership);
        }
    }
}

/// Reads an entry; its payload shares the reader's memory.
///
/// # Errors
/// [`DecodeError`] if the bytes are not what [`put_entry`] writes.
pub fn take_entry(from: &mut Reader) -> Result<LogEntry, DecodeError> {
    let id = take_log_id(from)?;
    let at = from.position();
    let content = match from.take_u8()? {
        BLANK => Content::Blank,
        COMMANDS => Content::Commands(from.take_bytes()?),
        MEMBERSHIP => Content::Members(take_membership(from)?),
        tag => return Err(DecodeError::UnknownTag { at, field: "entry kind", tag }),
    };
    Ok(LogEntry { id, content })
}

/// Encodes the payload of an entry: its timestamp and its commands.
#[must_use]
pub fn encode_payload(timestamp: Timestamp, commands: &[Command]) -> Bytes {
    let bytes: usize = commands.iter().map(|command| command.payload.len() + 24).sum();
    let mut encoded = Vec::with_capacity(bytes + 16);
    let mut to = Writer::new(&mut encoded);
    to.put_zigzag(timestamp.as_micros());
    to.put_many(commands, |to, command| command.put(to));
    Bytes::from(encoded)
}

/// Decodes the payload of the entry at `index`. The commands share the payload's memory.
///
/// # Errors
/// [`DecodeError`] if the bytes are not what [`encode_payload`] writes.
pub fn decode_payload(index: LogIndex, payload: &Bytes) -> Result<Entry, DecodeError> {
    let mut from = Reader::new(payload.clone());
    let timestamp = Timestamp::from_micros(from.take_zigzag()?);
    let commands = from.take_many(Command::BYTES_MIN, Command::take)?;
    from.finish()?;
    Ok(Entry { index, timestamp, commands })
}

fn put_membership(to: &mut Writer<'_>, membership: &Membership) {
    to.put_many(membership.voter_sets(), |to, voters| {
        to.put_count(voters.len());
        for replica in voters {
            to.put_varint(replica.get());
        }
    });
    let nodes: Vec<_> = membership.nodes().iter().collect();
    to.put_many(&nodes, |to, (replica, node)| {
        to.put_varint(replica.get());
        to.put_array(&node.get().to_be_bytes());
    });
}

fn take_membership(from: &mut Reader) -> Result<Membership, DecodeError> {
    let voters = from.take_many(1, |from| {
        let replicas = from.take_many(1, |from| Ok(ReplicaId::new(from.take_varint()?)))?;
        Ok(BTreeSet::from_iter(replicas))
    })?;
    let at = from.position();
    let nodes = from.take_many(9, |from| {
        let replica = ReplicaId::new(from.take_varint()?);
        Ok((replica, NodeId::new(u64::from_be_bytes(from.take_array()?))))
    })?;
    Membership::new(voters, BTreeMap::from_iter(nodes)).ok_or(DecodeError::OutOfRange { at })
}

#[cfg(test)]
mod tests {
    use breccia_types::{RequestId, ServiceId};

    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Ballot::new(term, ReplicaId::new(7)), LogIndex::new(index))
    }

    fn membership() -> Membership {
        let [one, two] = [ReplicaId::new(1), ReplicaId::new(2)];
        let nodes = BTreeMap::from([(one, NodeId::new(u64::MAX)), (two, NodeId::new(3))]);
        Membership::new(vec![BTreeSet::from([one]), BTreeSet::from([one, two])], nodes)
            .expect("every voter has a node")
    }

    fn encoded(put: impl FnOnce(&mut Writer<'_>)) -> Bytes {
        let mut bytes = Vec::new();
        put(&mut Writer::new(&mut bytes));
        Bytes::from(bytes)
    }

    fn command(request_id: Option<RequestId>) -> Command {
        Command { service: ServiceId::new(300), request_id, payload: Bytes::from_static(b"set") }
    }

    #[test]
    fn every_kind_of_entry_comes_back_and_no_prefix_of_it_does() {
        let payload = encode_payload(Timestamp::from_micros(-5), &[command(None)]);
        for content in [Content::Blank, Content::Commands(payload), Content::Members(membership())]
        {
            let entry = LogEntry { id: log_id(9, 400), content };
            let bytes = encoded(|to| put_entry(to, &entry));
            let mut from = Reader::new(bytes.clone());
            assert_eq!(take_entry(&mut from), Ok(entry));
            assert_eq!(from.finish(), Ok(()));
            for end in 0..bytes.len() {
                assert!(take_entry(&mut Reader::new(bytes.slice(..end))).is_err());
            }
        }
    }

    #[test]
    fn a_payload_comes_back_as_the_entry_at_its_position() {
        let commands = vec![command(None), command(Some(RequestId::new([9; 16])))];
        let timestamp = Timestamp::from_micros(1_700_000_000_000_000);
        let index = LogIndex::new(12);
        let payload = encode_payload(timestamp, &commands);
        assert_eq!(decode_payload(index, &payload), Ok(Entry { index, timestamp, commands }));
    }

    #[test]
    fn votes_and_memberships_come_back() {
        let promised = Ballot::new(3, ReplicaId::new(1));
        let bytes = encoded(|to| put_vote(to, promised));
        assert_eq!(take_vote(&mut Reader::new(bytes)), Ok(promised));
        // As an earlier version wrote it of a leader that it followed.
        let followed = Bytes::from_static(&[3, 1, 1]);
        assert_eq!(take_vote(&mut Reader::new(followed)), Ok(promised));
        let stored = StoredMembership { log_id: Some(log_id(1, 2)), membership: membership() };
        let bytes = encoded(|to| put_stored_membership(to, &stored));
        assert_eq!(take_stored_membership(&mut Reader::new(bytes)), Ok(stored));
    }

    #[test]
    fn a_membership_whose_voter_has_no_node_is_refused() {
        let bytes = encoded(|to| {
            to.put_many(&[1u64], |to, replica| {
                to.put_count(1);
                to.put_varint(*replica);
            });
            to.put_count(0);
        });
        assert_eq!(
            take_membership(&mut Reader::new(bytes)),
            Err(DecodeError::OutOfRange { at: 3 })
        );
    }
}
