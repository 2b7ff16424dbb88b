//! The stored form of spills.
//!
//! ```text
//! `spills`                                1 | count | spill...       one of the shard's own records
//! table 10 | owner | number | raw key     1 | count | (round | instant | write)...
//! ```
//!
//! The raw key is that of the written row, with the highest timestamp in a versioned table. That of
//! an index entry has the entry's value instead.

use std::sync::Arc;

use breccia_store::{Bounds, Reader as Shard, StoreError, Transaction, key, row};
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::table::{RowKind, SPILLS_TABLE_ID, TableRef};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{IndexId, NodeId, Timestamp};
use bytes::{Buf, Bytes};

use super::{Spill, SpillId, SpillState, Spills, Undone};
use crate::kv::codec::{put_write, take_row_write};
use crate::transactions::Attempt;
use crate::transactions::codec::{STEP_BYTES, put_slot, put_time, take_slot, take_time};
use crate::transactions::records::{decode, encode};

const RECORD: &[u8] = b"spills";

const OPEN: u8 = 0;
const PREPARED: u8 = 1;
const COMMITTED: u8 = 2;

/// The write of one round to a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The round.
    pub round: u64,
    /// A put or a deletion.
    pub write: KvWrite,
    /// A timestamp that follows all stored versions of the row.
    pub(super) instant: Timestamp,
}

impl Spills {
    /// Reads the spills of a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(shard: &dyn Shard) -> Result<Self, StoreError> {
        let Some(stored) = shard.get(&key::own(RECORD))? else { return Ok(Self::default()) };
        let all = decode(stored, |from| from.take_many(1, Spill::take))?;
        Ok(Self(Arc::new(all.into_iter().map(|spill| (spill.id, spill)).collect())))
    }

    pub(super) fn store(&mut self, transaction: &mut Transaction<'_>, spill: Spill) {
        Arc::make_mut(&mut self.0).insert(spill.id, spill);
        self.put(transaction);
    }

    /// Removes a spill with all its writes.
    pub(super) fn remove(&mut self, transaction: &mut Transaction<'_>, id: SpillId) {
        Arc::make_mut(&mut self.0).remove(&id);
        transaction.delete_raw_range(id.bounds_of(&Bounds::all()));
        self.put(transaction);
    }

    fn put(&self, transaction: &mut Transaction<'_>) {
        if self.is_empty() {
            return transaction.delete_own(RECORD);
        }
        let all = Vec::from_iter(self.iter());
        transaction.put_own(RECORD, encode(0, |to| to.put_many(&all, |to, spill| spill.put(to))));
    }
}

impl Spill {
    fn put(&self, to: &mut Writer<'_>) {
        self.id.put(to);
        to.put_varint(self.node.get());
        self.table.put(to);
        to.put_varint(self.round);
        self.undone.put(to);
        to.put_option(self.revision, Writer::put_varint);
        to.put_many(&self.indexes, |to, index| to.put_varint(index.get().into()));
        match &self.state {
            SpillState::Open => to.put_u8(OPEN),
            SpillState::Prepared { attempt, at, slot } => {
                to.put_u8(PREPARED);
                attempt.put(to);
                put_time(to, *at);
                put_slot(to, *slot);
            }
            SpillState::Committed { prepared_at, decided_at, cursor } => {
                to.put_u8(COMMITTED);
                put_time(to, *prepared_at);
                put_time(to, *decided_at);
                to.put_bytes(cursor);
            }
        }
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            id: SpillId::take(from)?,
            node: NodeId::new(from.take_varint()?),
            table: TableRef::take(from)?,
            round: from.take_varint()?,
            undone: Undone::take(from)?,
            revision: from.take_option(Reader::take_varint)?,
            indexes: from.take_many(1, |from| from.take_number().map(IndexId::new))?,
            state: match from.take_u8()? {
                OPEN => SpillState::Open,
                PREPARED => SpillState::Prepared {
                    attempt: Attempt::take(from)?,
                    at: take_time(from)?,
                    slot: take_slot(from)?,
                },
                COMMITTED => SpillState::Committed {
                    prepared_at: take_time(from)?,
                    decided_at: take_time(from)?,
                    cursor: from.take_bytes()?.to_vec(),
                },
                tag => return Err(from.unknown("state of a spill", tag)),
            },
        })
    }
}

impl SpillId {
    /// Returns the key under which the spill stores the writes to a raw key.
    pub(super) fn key_of(self, raw: &[u8]) -> Vec<u8> {
        let mut stored = Vec::with_capacity(key::SPILL_PREFIX_BYTES + raw.len());
        stored.extend(SPILLS_TABLE_ID.get().to_be_bytes());
        self.put(&mut Writer::new(&mut stored));
        stored.extend_from_slice(raw);
        stored
    }

    pub(super) fn bounds_of(self, Bounds { lower, upper }: &Bounds) -> Bounds {
        Bounds { lower: self.key_of(lower), upper: self.key_of(upper) }
    }
}

impl Version {
    /// Returns the write as it takes effect. A time to live starts at the commit.
    pub(super) fn decided(mut self, decided_at: Timestamp) -> KvWrite {
        if let KvWrite::Put { table, expiry, .. } = &mut self.write
            && let Expiry::After(ttl) = *expiry
            && table.kind != RowKind::Versioned
        {
            *expiry = Expiry::At(decided_at.saturating_add(ttl));
        }
        self.write
    }

    /// Returns the timestamp that the write has in a versioned table.
    pub(super) fn instant(&self, decided_at: Option<Timestamp>) -> Timestamp {
        decided_at.map_or(self.instant, |at| at.max(self.instant))
    }

    /// Returns what the write stores under its raw key, or `None` if it deletes that key.
    pub(super) fn stored(&self, decided_at: Option<Timestamp>) -> Option<Vec<u8>> {
        let expires_at = |table: &TableRef, expiry: &Expiry| match *expiry {
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
            Expiry::After(ttl) if table.kind == RowKind::Versioned => {
                decided_at.map(|_| self.instant(decided_at).saturating_add(ttl))
            }
            Expiry::After(ttl) => decided_at.map(|at| at.saturating_add(ttl)),
        };
        match &self.write {
            KvWrite::Put { table, value, expiry, .. } => {
                Some(row::encode(value, expires_at(table, expiry)))
            }
            KvWrite::Delete { table, expiry, .. } if table.kind == RowKind::Versioned => {
                Some(row::encode_deleted(expires_at(table, expiry)))
            }
            _ => None,
        }
    }
}

/// Returns the raw key that stands for a row in a spill.
pub(super) fn raw_key(table: TableRef, row_key: &[u8]) -> Vec<u8> {
    match table.kind {
        RowKind::Versioned => key::version(table.id, row_key, Timestamp::MAX),
        RowKind::Plain | RowKind::Monoid => key::row(table.id, row_key),
    }
}

pub(super) fn encode_versions(versions: &[Version]) -> Vec<u8> {
    let bytes = versions.iter().map(|it| it.write.bytes() + STEP_BYTES).sum();
    let value = encode(bytes, |to| {
        to.put_many(versions, |to, version| {
            to.put_varint(version.round);
            put_time(to, version.instant);
            put_write(to, &version.write);
        });
    });
    row::encode(&value, None)
}

/// Returns the versions of a row, oldest first.
pub(super) fn decode_versions(mut stored: Bytes) -> Result<Vec<Version>, StoreError> {
    stored.advance(row::decode_head(&stored)?.bytes);
    decode(stored, |from| {
        from.take_many(1, |from| {
            let round = from.take_varint()?;
            let instant = take_time(from)?;
            Ok(Version { round, instant, write: take_row_write(from)? })
        })
    })
}
