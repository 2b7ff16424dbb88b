//! The encoding of a placement.
//!
//! ```text
//! 02 or 03 | epoch varint | highest replica id varint | shards: count, and each
//!   shard id varint, only in 03 | first slot varint | as of: term varint, index varint
//!   | replicas: count, and each replica id varint | node u64, big-endian | role: 1 voter, 2 learner
//! ```
//!
//! Version 2 is used whenever the id of every shard is its position, so that nodes of earlier
//! releases can read it.
//!
//! Shards are sorted by slot, starting at slot 0, and replicas are sorted by id. A placement
//! therefore has exactly one encoding, and placements can be compared as bytes.

use std::collections::BTreeSet;

use breccia_types::id::SLOT_COUNT;
use breccia_types::limits::SHARDS_MAX;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Epoch, NodeId, ReplicaId, ShardId};
use bytes::Bytes;

use super::{LogPoint, Placement, ReplicaPlace, Role, ShardPlace};

const VERSION: u8 = 2;
const VERSION_WITH_IDS: u8 = 3;

const VOTER: u8 = 1;
const LEARNER: u8 = 2;

/// A first slot and a count of replicas.
const SHARD_BYTES_MIN: usize = 2;
/// A replica id, a node and a role.
const REPLICA_BYTES_MIN: usize = 10;

impl Placement {
    /// Encodes the placement; see `docs/internals/formats.md`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        let has_ids = self.needs_ids();
        to.put_u8(if has_ids { VERSION_WITH_IDS } else { VERSION });
        to.put_varint(self.epoch.get());
        to.put_varint(self.last_replica.get());
        to.put_many(&self.shards, |to, shard| {
            if has_ids {
                to.put_varint(u64::from(shard.id.get()));
            }
            to.put_varint(u64::from(shard.start));
            to.put_varint(shard.as_of.term);
            to.put_varint(shard.as_of.index);
            to.put_many(&shard.replicas, put_replica);
        });
        out
    }

    /// Decodes a placement written by [`Placement::encode`].
    ///
    /// # Errors
    /// Any [`DecodeError`]. An impossible combination of slots, nodes and replica ids results in
    /// [`DecodeError::OutOfRange`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let has_ids = bytes.first() == Some(&VERSION_WITH_IDS);
        let mut from = Reader::versioned(bytes, if has_ids { VERSION_WITH_IDS } else { VERSION })?;
        let epoch = Epoch::new(from.take_varint()?);
        let last_replica = ReplicaId::new(from.take_varint()?);
        let invalid = DecodeError::OutOfRange { at: from.position() };
        let count = u32::try_from(from.take_count(SHARD_BYTES_MIN)?).unwrap_or(u32::MAX);
        if count == 0 || count > SHARDS_MAX {
            return Err(invalid);
        }
        let (mut shards, mut replicas) = (Vec::<ShardPlace>::new(), BTreeSet::new());
        for position in 0..count {
            let id = ShardId::new(if has_ids { from.take_number()? } else { position });
            let start = take_start(&mut from, shards.last())?;
            let as_of = LogPoint { term: from.take_varint()?, index: from.take_varint()? };
            let replicas = take_replicas(&mut from, last_replica, &mut replicas)?;
            shards.push(ShardPlace { id, start, as_of, replicas });
        }
        from.finish()?;
        match Self::indexed(epoch, last_replica, shards) {
            Ok(placement) if placement.needs_ids() == has_ids => Ok(placement),
            _ => Err(invalid),
        }
    }

    /// Whether the id of any shard differs from its position.
    fn needs_ids(&self) -> bool {
        self.shards.iter().zip(0..).any(|(shard, position)| shard.id.get() != position)
    }
}

/// Decodes the first slot of the shard that follows `previous`.
fn take_start(from: &mut Reader, previous: Option<&ShardPlace>) -> Result<u16, DecodeError> {
    let at = from.position();
    let follows = |start: &u16| previous.map_or(*start == 0, |previous| previous.start < *start);
    let start = u16::try_from(from.take_varint()?).ok().filter(|start| *start < SLOT_COUNT);
    start.filter(follows).ok_or(DecodeError::OutOfRange { at })
}

/// Decodes the replicas of a shard. `ids` contains the replica ids of the shards decoded so far.
fn take_replicas(
    from: &mut Reader,
    last_replica: ReplicaId,
    ids: &mut BTreeSet<ReplicaId>,
) -> Result<Vec<ReplicaPlace>, DecodeError> {
    let count = from.take_count(REPLICA_BYTES_MIN)?;
    let mut replicas: Vec<ReplicaPlace> = Vec::new();
    for _ in 0..count {
        let at = from.position();
        let place = take_replica(from)?;
        let ascends = replicas.last().is_none_or(|before| before.replica < place.replica);
        let alone = replicas.iter().all(|other| other.node != place.node);
        let given_out = (1..=last_replica.get()).contains(&place.replica.get());
        if !(ascends && alone && given_out && ids.insert(place.replica)) {
            return Err(DecodeError::OutOfRange { at });
        }
        replicas.push(place);
    }
    Ok(replicas)
}

fn put_replica(to: &mut Writer<'_>, place: &ReplicaPlace) {
    to.put_varint(place.replica.get());
    to.put_array(&place.node.get().to_be_bytes());
    to.put_u8(match place.role {
        Role::Voter => VOTER,
        Role::Learner => LEARNER,
    });
}

fn take_replica(from: &mut Reader) -> Result<ReplicaPlace, DecodeError> {
    let replica = ReplicaId::new(from.take_varint()?);
    let node = NodeId::new(u64::from_be_bytes(from.take_array()?));
    let role = match from.take_u8()? {
        VOTER => Role::Voter,
        LEARNER => Role::Learner,
        tag => return Err(from.unknown("role", tag)),
    };
    Ok(ReplicaPlace { replica, node, role })
}

#[cfg(test)]
mod tests;
