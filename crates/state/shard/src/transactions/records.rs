//! Parts and decisions as rows of a reserved table. Each key ends with a slot, so a split gives the
//! row to one child.
//!
//! ```text
//! p | attempt | slot   1 | prepared at | count | (mode, then a write, or a table and a key)...
//! d | attempt          1 | 1 | decided at | participants      committed
//!                      1 | 0                                  aborted
//! `xact`               1 | decision mark | floor              one of the shard's own records
//! ```
//!
//! A decision without participants and an abort are *markers*: they expire with their attempt, so
//! compactions remove them. No command scans the table. When the shard opens, the scan
//! starts at the *floor*, and so skips the tombstones and markers of all earlier attempts.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_store::{StoreError, Transaction, key, row};
use breccia_types::kv::{Direction, KvWrite};
use breccia_types::limits::{
    TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX, TRANSACTION_PARTS_BYTES_MAX,
};
use breccia_types::table::{RowKind, TRANSACTIONS_TABLE_ID};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Slot, TableId, Timestamp};
use bytes::Bytes;

use super::codec::{
    ATTEMPT_BYTES, HEAD_BYTES, STEP_BYTES, put_slot, put_time, take_slot, take_time,
};
use super::locks::LockedRow;
use super::spills::{SpillState, Spills};
use super::{Attempt, Decision, LockMode, LockTable, Part, Reply};
use crate::changes::Feeds;
use crate::kv::codec::{put_write, take_row_write};

const VERSION: u8 = 1;
const SUMMARY: &[u8] = b"xact";
const PART: u8 = b'p';
const DECISION: u8 = b'd';

const READ: u8 = 1;
const MERGE: u8 = 2;
const EXCLUSIVE: u8 = 3;

/// What each row of a part counts toward the limit, in addition to its key and value.
const LOCK_BYTES: usize = 128;
const _: () = assert!(
    TRANSACTION_BYTES_MAX + TRANSACTION_COMMANDS_MAX * LOCK_BYTES <= TRANSACTION_PARTS_BYTES_MAX
);

/// The record that a shard has once it has taken part in a transaction across shards.
pub(super) struct Summary {
    pub(super) mark: u64,
    /// No part or open decision belongs to an attempt that expires before this time.
    pub(super) floor: Timestamp,
}

impl Summary {
    pub(super) fn put(&self, transaction: &mut Transaction<'_>) {
        let stored = encode(0, |to| {
            to.put_varint(self.mark);
            put_time(to, self.floor);
        });
        transaction.put_own(SUMMARY, stored);
    }

    fn read(shard: &dyn breccia_store::Reader) -> Result<Option<Self>, StoreError> {
        let Some(stored) = shard.get(&key::own(SUMMARY))? else { return Ok(None) };
        decode(stored, |from| Ok(Some(Self { mark: from.take_varint()?, floor: take_time(from)? })))
    }
}

/// Counts up to `max` markers that have not expired at `now`.
///
/// # Errors
/// Any error from reading the shard.
pub fn count_markers(
    shard: &dyn breccia_store::Reader,
    now: Timestamp,
    max: u64,
) -> Result<u64, StoreError> {
    let mut bounds = key::bounds_of_prefix(TRANSACTIONS_TABLE_ID, RowKind::Plain, &[DECISION]);
    put_time(&mut Writer::new(&mut bounds.lower), now.next());
    let mut count = 0;
    Transaction::new(shard).scan_raw(&bounds, Direction::Forward, |_, stored| {
        if count == max {
            return Ok(ControlFlow::Break(()));
        }
        count += u64::from(row::decode_head(stored)?.expires_at.is_some());
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

impl LockTable {
    /// Reads the parts and the open decisions of a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn load(shard: &dyn breccia_store::Reader) -> Result<Self, StoreError> {
        let transaction = Transaction::new(shard);
        let tables_with_feeds = Feeds::of(&transaction)?.tables().collect();
        let frozen = crate::frozen::installed(&transaction)?;
        let spills = Spills::read(shard)?;
        let mut table = Self { tables_with_feeds, frozen, spills, ..Self::default() };
        let Some(Summary { mark, floor }) = Summary::read(shard)? else { return Ok(table) };
        table.mark = mark;
        scan(&transaction, DECISION, floor, |key, value| {
            if let Reply::Committed(decision) = take_outcome(Attempt::take(key)?, value)? {
                table.decisions.insert(decision.attempt, decision);
            }
            Ok(())
        })?;
        let mut parts = read_parts(&transaction, floor)?;
        for spill in table.spills.iter() {
            if let SpillState::Prepared { attempt, at, slot } = spill.state {
                let part = parts.entry(attempt).or_insert_with(|| Part::empty(attempt));
                part.add_spill(spill.table.id, at, slot);
            }
        }
        for (attempt, part) in parts {
            table.holders.lock(&part);
            table.part_bytes += part.bytes;
            table.parts.insert(attempt, Arc::new(part));
        }
        Ok(table)
    }
}

/// A row that a part writes if its transaction commits.
pub(crate) struct PendingPut {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

/// Reads the puts that the parts in `shard` hold for a table. Unlike the shared [`LockTable`], the
/// result belongs to the same position of the log as the rows of `shard`.
pub(crate) fn pending_puts(
    shard: &dyn breccia_store::Reader,
    table: TableId,
) -> Result<Vec<PendingPut>, StoreError> {
    let Some(summary) = Summary::read(shard)? else { return Ok(Vec::new()) };
    let parts = read_parts(&Transaction::new(shard), summary.floor)?;
    let mut puts = Vec::new();
    for row in parts.into_values().flat_map(|part| part.rows) {
        if row.table == table
            && let Some(KvWrite::Put { key, value, .. }) = row.write
        {
            puts.push(PendingPut { key, value });
        }
    }
    Ok(puts)
}

fn read_parts(
    transaction: &Transaction<'_>,
    floor: Timestamp,
) -> Result<BTreeMap<Attempt, Part>, StoreError> {
    let mut parts = BTreeMap::new();
    scan(transaction, PART, floor, |key, value| {
        let attempt = Attempt::take(key)?;
        let part = parts.entry(attempt).or_insert_with(|| Part::empty(attempt));
        part.take_rows(take_slot(key)?, value)
    })?;
    Ok(parts)
}

/// Decodes the rows of one kind from `floor` on, except for markers.
fn scan(
    transaction: &Transaction<'_>,
    kind: u8,
    floor: Timestamp,
    mut take: impl FnMut(&mut Reader, &mut Reader) -> Result<(), DecodeError>,
) -> Result<(), StoreError> {
    let mut bounds = key::bounds_of_prefix(TRANSACTIONS_TABLE_ID, RowKind::Plain, &[kind]);
    let prefix_bytes = bounds.lower.len();
    put_time(&mut Writer::new(&mut bounds.lower), floor);
    let tail = |bytes: &[u8], at: usize| Bytes::copy_from_slice(bytes.get(at..).unwrap_or(&[]));
    transaction.scan_raw(&bounds, Direction::Forward, |raw, stored| {
        let head = row::decode_head(stored)?;
        if head.expires_at.is_none() {
            let mut key = Reader::new(tail(raw, prefix_bytes));
            decode(tail(stored, head.bytes), |value| take(&mut key, value))?;
        }
        Ok(ControlFlow::Continue(()))
    })
}

impl Part {
    const fn empty(attempt: Attempt) -> Self {
        let prepared_at = Timestamp::MIN;
        Self { attempt, prepared_at, rows: Vec::new(), spills: Vec::new(), bytes: 0 }
    }

    /// Notes a prepared spill, whose own record stores that it belongs to this part.
    pub(super) fn add_spill(&mut self, table: TableId, prepared_at: Timestamp, slot: Slot) {
        self.prepared_at = prepared_at;
        self.spills.push((table, slot));
        self.spills.sort_unstable();
    }

    /// Stores a part. The result is decoded from the stored bytes, so that it does not keep the
    /// whole log entry in memory.
    pub(super) fn store(
        transaction: &mut Transaction<'_>,
        attempt: Attempt,
        mut rows: Vec<LockedRow>,
    ) -> Result<Self, StoreError> {
        let mut part = Self { rows: Vec::with_capacity(rows.len()), ..Self::empty(attempt) };
        rows.sort_by_key(|row| row.slot);
        for (slot, rows) in by_slot(&rows) {
            let bytes = rows.iter().map(|row| row.data_bytes() + STEP_BYTES).sum();
            let value = encode(bytes, |to| {
                put_time(to, transaction.timestamp());
                to.put_many(rows, |to, row| row.put(to));
            });
            transaction.put_raw(part_key(&attempt, slot), row::encode(&value, None));
            decode(value.into(), |from| part.take_rows(slot, from))?;
        }
        Ok(part)
    }

    fn take_rows(&mut self, slot: Slot, from: &mut Reader) -> Result<(), DecodeError> {
        self.prepared_at = take_time(from)?;
        for _ in 0..from.take_count(1)? {
            let row = LockedRow::take(slot, from)?;
            self.bytes += row.bytes();
            self.rows.push(row);
        }
        Ok(())
    }

    pub(super) fn delete(&self, transaction: &mut Transaction<'_>) {
        for (slot, _) in by_slot(&self.rows) {
            transaction.delete_raw(part_key(&self.attempt, slot), 0);
        }
    }
}

fn by_slot(rows: &[LockedRow]) -> impl Iterator<Item = (Slot, &[LockedRow])> {
    rows.chunk_by(|a, b| a.slot == b.slot).filter_map(|rows| Some((rows.first()?.slot, rows)))
}

impl LockedRow {
    /// Returns what the row counts toward the limit on parts.
    pub(super) fn bytes(&self) -> usize {
        self.data_bytes() + LOCK_BYTES
    }

    fn data_bytes(&self) -> usize {
        self.write.as_ref().map_or(self.key.len(), KvWrite::bytes)
    }

    fn put(&self, to: &mut Writer<'_>) {
        to.put_u8(match self.mode {
            LockMode::Read | LockMode::KeyShare => READ,
            LockMode::Merge => MERGE,
            LockMode::Exclusive => EXCLUSIVE,
        });
        to.put_option(self.write.as_ref(), put_write);
        if self.write.is_none() {
            to.put_varint(self.table.get().into());
            to.put_bytes(&self.key);
        }
    }

    fn take(slot: Slot, from: &mut Reader) -> Result<Self, DecodeError> {
        let mode = match from.take_u8()? {
            READ => LockMode::Read,
            MERGE => LockMode::Merge,
            EXCLUSIVE => LockMode::Exclusive,
            tag => return Err(from.unknown("lock mode", tag)),
        };
        let write = from.take_option(take_row_write)?;
        let table = match write.as_ref().and_then(KvWrite::table) {
            Some(table) => table.id,
            None => TableId::new(from.take_number()?),
        };
        let key = match write.as_ref().and_then(KvWrite::key) {
            Some(key) => key.clone(),
            None => from.take_bytes()?,
        };
        Ok(Self { table, key, slot, mode, write })
    }
}

/// Stores that an attempt has committed, or without a decision, that it is aborted.
pub(super) fn put_outcome(
    transaction: &mut Transaction<'_>,
    attempt: &Attempt,
    decision: Option<&Decision>,
) {
    let value = encode(0, |to| to.put_option(decision, |to, decision| decision.put_body(to)));
    let is_marker = decision.is_none_or(|decision| decision.participants.is_empty());
    let stored = row::encode(&value, is_marker.then_some(attempt.expires_at));
    transaction.put_raw(raw_key(DECISION, attempt), stored);
}

/// Returns [`Reply::Committed`] or [`Reply::Aborted`], if the attempt has a decision, or a marker
/// that has not expired at `now`.
pub(super) fn outcome_at(
    transaction: &Transaction<'_>,
    attempt: &Attempt,
    now: Timestamp,
) -> Result<Option<Reply>, StoreError> {
    let Some(stored) = transaction.get_raw(&raw_key(DECISION, attempt))? else { return Ok(None) };
    let live = row::decode(stored, now)?;
    live.map(|row| decode(row.value, |from| take_outcome(*attempt, from))).transpose()
}

fn take_outcome(attempt: Attempt, from: &mut Reader) -> Result<Reply, DecodeError> {
    let decision = from.take_option(|from| Decision::take_body(attempt, from))?;
    Ok(decision.map_or(Reply::Aborted, Reply::Committed))
}

fn part_key(attempt: &Attempt, slot: Slot) -> Vec<u8> {
    let mut raw = raw_key(PART, attempt);
    put_slot(&mut Writer::new(&mut raw), slot);
    raw
}

fn raw_key(kind: u8, attempt: &Attempt) -> Vec<u8> {
    let mut raw = Vec::with_capacity(size_of::<TableId>() + 1 + ATTEMPT_BYTES + size_of::<Slot>());
    raw.extend(TRANSACTIONS_TABLE_ID.get().to_be_bytes());
    raw.push(kind);
    attempt.put(&mut Writer::new(&mut raw));
    raw
}

pub(super) fn encode(extra_bytes: usize, put: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEAD_BYTES + extra_bytes);
    value.push(VERSION);
    put(&mut Writer::new(&mut value));
    value
}

pub(super) fn decode<T>(
    value: Bytes,
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, StoreError> {
    let found = value.first().copied().unwrap_or_default();
    let decoded = Reader::versioned(value, VERSION).and_then(|mut from| {
        let decoded = take(&mut from)?;
        from.finish().map(|()| decoded)
    });
    let what = "a record of a transaction";
    decoded.map_err(|_| StoreError::UnknownFormat { what, found, known: VERSION })
}
