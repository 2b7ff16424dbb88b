//! The encoding of a placement.
//!
//! ```text
//! 02, 03 or 04 | epoch varint | highest replica id varint | shards: count, and each
//!   shard id varint, not in 02 | first slot varint | as of: term varint, index varint | replicas
//! only in 04:
//!   the point of each shard, varints
//!   | ended shards: count, and each id | first slot | last slot, varints
//!   | splits: count, and each parent | both children | first replica id, varints | replicas
//! replicas: count, and each replica id varint | node u64, big-endian | role: 1 voter, 2 learner
//! ```
//!
//! Version 4 is used once a shard has been split. Otherwise, version 2 is used whenever the id of
//! every shard is its position.
//!
//! Shards are sorted by slot, starting at slot 0, and replicas are sorted by id. A placement
//! therefore has exactly one encoding, and placements can be compared as bytes.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_types::id::SLOT_COUNT;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Epoch, NodeId, ReplicaId, ShardId};
use bytes::Bytes;

use super::{LogPoint, Placement, ReplicaPlace, Role, ShardPlace, Split};

const VERSION: u8 = 2;
const VERSION_WITH_IDS: u8 = 3;
const VERSION_WITH_SPLITS: u8 = 4;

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
        let version = self.version();
        to.put_u8(version);
        to.put_varint(self.epoch.get());
        to.put_varint(self.last_replica.get());
        to.put_many(&self.shards, |to, shard| {
            if version != VERSION {
                to.put_varint(u64::from(shard.id.get()));
            }
            to.put_varint(u64::from(shard.start));
            to.put_varint(shard.as_of.term);
            to.put_varint(shard.as_of.index);
            to.put_many(&shard.replicas, put_replica);
        });
        if version == VERSION_WITH_SPLITS {
            self.put_splits(&mut to);
        }
        out
    }

    fn put_splits(&self, to: &mut Writer<'_>) {
        self.shards.iter().for_each(|shard| to.put_varint(u64::from(shard.point)));
        to.put_many(&self.ended.iter().collect::<Vec<_>>(), |to, (id, slots)| {
            to.put_varint(u64::from(id.get()));
            [slots.start(), slots.end()].into_iter().for_each(|it| to.put_varint(u64::from(*it)));
        });
        to.put_many(&self.splits, |to, split| {
            let ids = std::iter::once(split.parent).chain(split.children);
            ids.for_each(|id| to.put_varint(u64::from(id.get())));
            to.put_varint(split.first_replica.get());
            to.put_many(&split.replicas, put_replica);
        });
    }

    /// Decodes a placement written by [`Placement::encode`].
    ///
    /// # Errors
    /// Any [`DecodeError`]. An impossible combination of slots, nodes and replica ids results in
    /// [`DecodeError::OutOfRange`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let version = bytes.first().copied().unwrap_or(VERSION).clamp(VERSION, VERSION_WITH_SPLITS);
        let (mut from, has_ids) = (Reader::versioned(bytes, version)?, version != VERSION);
        let epoch = Epoch::new(from.take_varint()?);
        let last_replica = ReplicaId::new(from.take_varint()?);
        let invalid = DecodeError::OutOfRange { at: from.position() };
        let count = u32::try_from(from.take_count(SHARD_BYTES_MIN)?).unwrap_or(u32::MAX);
        if count == 0 || count > u32::from(SLOT_COUNT) {
            return Err(invalid);
        }
        let (mut shards, mut replicas) = (Vec::<ShardPlace>::new(), BTreeSet::new());
        for position in 0..count {
            let id = ShardId::new(if has_ids { from.take_number()? } else { position });
            let start = take_start(&mut from, shards.last())?;
            let as_of = LogPoint { term: from.take_varint()?, index: from.take_varint()? };
            let replicas = take_replicas(&mut from, last_replica, &mut replicas)?;
            shards.push(ShardPlace { id, start, point: 0, as_of, replicas });
        }
        let Ok(mut placement) = Self::indexed(epoch, last_replica, shards) else {
            return Err(invalid);
        };
        if version == VERSION_WITH_SPLITS {
            placement.take_splits(&mut from, &mut replicas)?;
        }
        from.finish()?;
        if placement.version() == version { Ok(placement) } else { Err(invalid) }
    }

    fn take_splits(
        &mut self,
        from: &mut Reader,
        replicas: &mut BTreeSet<ReplicaId>,
    ) -> Result<(), DecodeError> {
        let invalid = DecodeError::OutOfRange { at: from.position() };
        for shard in &mut self.shards {
            shard.point = from.take_number()?;
        }
        let ended = from.take_many(3, |from| {
            Ok((ShardId::take(from)?, from.take_number()?..=from.take_number()?))
        })?;
        let is_sorted = ended.is_sorted_by(|a, b| a.0 < b.0);
        self.ended = Arc::new(ended.into_iter().collect());
        for _ in 0..from.take_count(5)? {
            let parent = ShardId::take(from)?;
            let children = [ShardId::take(from)?, ShardId::take(from)?];
            let first_replica = ReplicaId::new(from.take_varint()?);
            let replicas = take_replicas(from, self.last_replica, replicas)?;
            self.splits.push(Split { parent, children, replicas, first_replica });
        }
        let points: BTreeSet<_> = self.shards.iter().map(|shard| shard.point).collect();
        let is_valid = is_sorted
            && points.into_iter().eq((0..).take(self.shards.len()))
            && self.ended.keys().all(|id| self.place(*id).is_none())
            && self
                .splits
                .iter()
                .all(|it| self.has_ended(it.parent) && self.successors(it.parent) == it.children);
        if is_valid { Ok(()) } else { Err(invalid) }
    }

    /// The lowest version that can express the placement.
    fn version(&self) -> u8 {
        match (self.ended.is_empty(), self.needs_ids()) {
            (false, _) => VERSION_WITH_SPLITS,
            (true, true) => VERSION_WITH_IDS,
            (true, false) => VERSION,
        }
    }

    /// Whether the id of any shard differs from its position.
    pub(super) fn needs_ids(&self) -> bool {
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
