//! The commands that change spills, and their encoding.

use breccia_types::table::TableRef;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{NodeId, ShardId};

use crate::transactions::PlacedStep;
use crate::transactions::codec::{put_steps, take_steps};

const WRITE: u8 = 1;
const UNDO: u8 = 2;
const DISCARD: u8 = 3;
const DRAIN: u8 = 4;

/// Identifies a spill in all shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpillId {
    /// The random number of the transaction, as the owner of row locks.
    pub owner: u64,
    /// Distinguishes the spills of one transaction.
    pub number: u32,
}

/// A state of a spill, as its transaction knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpillRef {
    /// The spill.
    pub id: SpillId,
    /// The table.
    pub table: TableRef,
    /// The last round. The first has the number 1.
    pub round: u64,
    /// The rounds that rollbacks have undone.
    pub undone: Undone,
}

/// A set of rounds, as ascending ranges with inclusive bounds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Undone(Vec<(u64, u64)>);

/// A command for a spill. Each may be repeated. The reply is
/// [`Reply::Done`](crate::transactions::Reply::Done), unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpillCommand {
    /// Adds writes. The shard declines them as it would a prepare.
    Write(Round),
    /// Frees the rows of the undone rounds, if the spill is open.
    Undo(SpillRef),
    /// Removes a spill, if it is open or its table is gone. A full disk does not prevent that.
    Discard(SpillId),
    /// Moves the next writes of a committed spill into their table. While some remain, the reply is
    /// [`Reply::Draining`](crate::transactions::Reply::Draining).
    Drain(SpillId),
}

/// One shard's share of a round. Every shard receives every round, even without steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// The spill's state after this round.
    pub spill: SpillRef,
    /// The shard for which the steps were grouped.
    pub shard: ShardId,
    /// The node of the transaction's client.
    pub node: NodeId,
    /// The revision of the table's schema.
    pub revision: Option<u64>,
    /// The last round to which the transaction can return. Later writes of a row are replaced.
    pub savepoint: u64,
    /// Edits, which see the earlier rounds.
    pub steps: Vec<PlacedStep>,
}

impl Undone {
    /// Adds the rounds from `first` to `last`.
    pub fn add(&mut self, first: u64, last: u64) {
        let from = self.0.partition_point(|(_, end)| end.saturating_add(1) < first);
        let to = self.0.partition_point(|(start, _)| *start <= last.saturating_add(1));
        let joined = self.0.drain(from..to.max(from));
        let joined = joined.fold((first, last), |all, it| (all.0.min(it.0), all.1.max(it.1)));
        self.0.insert(from, joined);
    }

    /// Whether the set has all rounds up to `last`.
    #[must_use]
    pub fn includes_all(&self, last: u64) -> bool {
        last == 0 || self.0.first().is_some_and(|(start, end)| *start == 1 && *end >= last)
    }

    pub(super) fn includes(&self, round: u64) -> bool {
        let at = self.0.partition_point(|(_, end)| *end < round);
        self.0.get(at).is_some_and(|(start, _)| *start <= round)
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(first, last)| self.add(*first, *last));
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_many(&self.0, |to, (first, last)| {
            to.put_varint(*first);
            to.put_varint(*last);
        });
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        from.take_many(2, |from| Ok((from.take_varint()?, from.take_varint()?))).map(Self)
    }
}

impl SpillId {
    pub(super) fn put(self, to: &mut Writer<'_>) {
        to.put_array(&self.owner.to_be_bytes());
        to.put_array(&self.number.to_be_bytes());
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let owner = u64::from_be_bytes(from.take_array()?);
        Ok(Self { owner, number: u32::from_be_bytes(from.take_array()?) })
    }
}

impl SpillRef {
    /// Writes a list of references.
    pub fn put_all(to: &mut Writer<'_>, all: &[Self]) {
        to.put_many(all, |to, spill| spill.put(to));
    }

    /// Reads what [`SpillRef::put_all`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take_all(from: &mut Reader) -> Result<Vec<Self>, DecodeError> {
        from.take_many(size_of::<u64>(), Self::take)
    }

    fn put(&self, to: &mut Writer<'_>) {
        self.id.put(to);
        self.table.put(to);
        to.put_varint(self.round);
        self.undone.put(to);
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            id: SpillId::take(from)?,
            table: TableRef::take(from)?,
            round: from.take_varint()?,
            undone: Undone::take(from)?,
        })
    }
}

impl SpillCommand {
    pub(in crate::transactions) const DRAIN_TAG: u8 = DRAIN;

    pub(in crate::transactions) fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Write(Round { spill, shard, node, revision, savepoint, steps }) => {
                to.put_u8(WRITE);
                spill.put(to);
                to.put_varint(shard.get().into());
                to.put_varint(node.get());
                to.put_option(*revision, Writer::put_varint);
                to.put_varint(*savepoint);
                put_steps(to, steps);
            }
            Self::Undo(spill) => {
                to.put_u8(UNDO);
                spill.put(to);
            }
            Self::Discard(id) => {
                to.put_u8(DISCARD);
                id.put(to);
            }
            Self::Drain(id) => {
                to.put_u8(DRAIN);
                id.put(to);
            }
        }
    }

    pub(in crate::transactions) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match from.take_u8()? {
            WRITE => Self::Write(Round {
                spill: SpillRef::take(from)?,
                shard: ShardId::take(from)?,
                node: NodeId::new(from.take_varint()?),
                revision: from.take_option(Reader::take_varint)?,
                savepoint: from.take_varint()?,
                steps: take_steps(from)?,
            }),
            UNDO => Self::Undo(SpillRef::take(from)?),
            DISCARD => Self::Discard(SpillId::take(from)?),
            DRAIN => Self::Drain(SpillId::take(from)?),
            tag => return Err(from.unknown("spill command", tag)),
        })
    }
}
