//! A shard's parts, locks and open decisions in memory, which its leader shares with requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use breccia_types::kv::KvWrite;
use breccia_types::reduce::KeyRange;
use breccia_types::{Slot, TableId, Timestamp};
use bytes::Bytes;

use super::holders::Holders;
use super::spills::Spills;
use super::{Attempt, Claim, Decision, LockMode};
use crate::frozen;

/// A handle to the [`LockTable`] of a shard. Clones share the table.
///
/// The state machine updates the table after it has stored a batch, and before the batch's replies
/// are sent. A lock is thus visible before its transaction can be decided, and until its write is
/// readable. A read that passes its barrier, **then finds no pending write, and then reads the
/// row** therefore misses no committed transaction.
#[derive(Debug, Clone, Default)]
pub struct Locks(Arc<SharedTable>);

#[derive(Debug, Default)]
struct SharedTable {
    has_locks: AtomicBool,
    has_spills: AtomicBool,
    table: RwLock<LockTable>,
}

/// The parts and open decisions of a shard, as of one position of its log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LockTable {
    pub(super) parts: BTreeMap<Attempt, Arc<Part>>,
    pub(super) decisions: BTreeMap<Attempt, Decision>,
    pub(super) holders: Holders,
    pub(super) part_bytes: usize,
    /// The number of decisions. Only replicas of 0.4.0 use it, but all must store the same record.
    pub(super) mark: u64,
    pub(super) tables_with_feeds: BTreeSet<TableId>,
    pub(super) frozen: BTreeSet<TableId>,
    pub(super) spills: Spills,
}

/// The locks and pending writes of one attempt in one shard.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    /// The attempt.
    pub attempt: Attempt,
    /// The timestamp of the prepare.
    pub prepared_at: Timestamp,
    /// Sorted by slot, and in the client's order within a slot.
    pub(super) rows: Vec<LockedRow>,
    /// The table of each prepared spill, and a slot of the shard that prepared it. A part without
    /// spills has rows.
    pub(super) spills: Vec<(TableId, Slot)>,
    pub(super) bytes: usize,
}

/// What remains of a step once its guard has been checked.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LockedRow {
    pub(super) table: TableId,
    pub(super) key: Bytes,
    pub(super) slot: Slot,
    pub(super) mode: LockMode,
    pub(super) write: Option<KvWrite>,
}

impl Locks {
    /// Whether no row is locked. This costs one atomic load.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.0.has_locks.load(Ordering::Acquire)
    }

    /// Whether the shard has a spill. This costs one atomic load.
    #[must_use]
    #[inline]
    pub fn has_spills(&self) -> bool {
        self.0.has_spills.load(Ordering::Acquire)
    }

    /// Whether a linearizable read of a row must wait.
    #[must_use]
    #[inline]
    pub fn has_pending_write(&self, table: TableId, key: &[u8]) -> bool {
        !self.is_empty() && self.read().has_pending_write(table, key)
    }

    /// Returns the table. The guard blocks the state machine, so hold it briefly and never twice.
    pub fn read(&self) -> RwLockReadGuard<'_, LockTable> {
        self.0.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut LockTable) -> T) -> T {
        let mut table = self.0.table.write().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut table);
        let has_spills = !table.spills.is_empty();
        let has_locks = has_spills || !table.parts.is_empty() || !table.frozen.is_empty();
        self.0.has_spills.store(has_spills, Ordering::Release);
        self.0.has_locks.store(has_locks, Ordering::Release);
        result
    }
}

impl LockTable {
    /// Whether a command with this claim must wait for a part or a freeze. A prepared spill counts
    /// as a write to every row of its table.
    #[must_use]
    pub fn blocks(&self, claim: &Claim) -> bool {
        let (Claim::Row { table, .. } | Claim::Range { table, .. } | Claim::Slot { table, .. }) =
            claim;
        frozen::blocks(&self.frozen, claim)
            || self.has_prepared_spill(*table, Timestamp::MAX)
            || self.holders.block(claim, &Holders::default(), &self.tables_with_feeds)
    }

    /// Whether a part has a write for a row.
    #[must_use]
    pub fn has_pending_write(&self, table: TableId, key: &[u8]) -> bool {
        self.holders.of_row(table, key).exclude(LockMode::Read)
            || self.has_prepared_spill(table, Timestamp::MAX)
    }

    /// Whether a spill that may write to a table was prepared before `until`, and is not finished.
    #[must_use]
    pub fn has_prepared_spill(&self, table: TableId, until: Timestamp) -> bool {
        let mut spills = self.spills.on(table).filter(|spill| spill.attempt().is_some());
        spills.any(|spill| spill.prepared_at() < Some(until))
    }

    /// Returns the spills.
    #[must_use]
    pub const fn spills(&self) -> &Spills {
        &self.spills
    }

    /// Whether a part has a write for a row in a range.
    #[must_use]
    pub fn has_pending_writes(&self, table: TableId, keys: &KeyRange) -> bool {
        let from = keys.from.as_ref().map_or(&keys.prefix, |from| from.max(&keys.prefix));
        self.holders.has_write(table, from, |key| keys.contains(key))
            || self.has_prepared_spill(table, Timestamp::MAX)
    }

    /// Whether a part that was prepared before `until` has a write for these keys in one of these tables.
    #[must_use]
    pub fn has_writes_before(&self, until: Timestamp, tables: &[TableId], keys: &KeyRange) -> bool {
        let mut rows = self.parts().filter(|it| it.prepared_at < until).flat_map(|it| &it.rows);
        rows.any(|row| {
            row.write.is_some() && tables.contains(&row.table) && keys.contains(&row.key)
        }) || tables.iter().any(|table| self.has_prepared_spill(*table, until))
    }

    /// Returns the mode that a claim has in effect: a merge is exclusive in a table with a feed.
    #[must_use]
    pub fn effective_mode(&self, table: TableId, mode: LockMode) -> LockMode {
        super::holders::effective_mode(table, mode, &self.tables_with_feeds)
    }

    /// Returns the part of an attempt.
    #[must_use]
    pub fn part(&self, attempt: &Attempt) -> Option<&Part> {
        self.parts.get(attempt).map(Arc::as_ref)
    }

    /// Returns the parts in the order of their attempts.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = &Part> {
        self.parts.values().map(Arc::as_ref)
    }

    /// Returns the decision of an attempt, unless it is settled.
    #[must_use]
    pub fn open_decision(&self, attempt: &Attempt) -> Option<&Decision> {
        self.decisions.get(attempt)
    }

    /// Returns the decisions that are not settled, in the order of their attempts.
    pub fn open_decisions(&self) -> impl ExactSizeIterator<Item = &Decision> {
        self.decisions.values()
    }

    /// Returns the number of locked rows.
    #[must_use]
    pub fn locked_rows(&self) -> usize {
        self.holders.rows()
    }

    /// Returns the size of the parts, as it counts toward their limit.
    #[must_use]
    pub const fn part_bytes(&self) -> usize {
        self.part_bytes
    }
}

impl Part {
    /// Returns a slot that the part's participant lists. If the part has no rows and its shard has
    /// been split, that slot may belong to the other child.
    #[must_use]
    pub fn slot(&self) -> Slot {
        let of_spill = self.spills.first().map(|(_, slot)| *slot);
        self.rows.first().map(|row| row.slot).or(of_spill).unwrap_or_default()
    }

    /// Returns the tables of the part's spills.
    pub fn spilled_tables(&self) -> impl ExactSizeIterator<Item = TableId> {
        self.spills.iter().map(|(table, _)| *table)
    }

    /// Returns each pending write with its table and key.
    pub fn writes(&self) -> impl Iterator<Item = (TableId, &Bytes, &KvWrite)> {
        self.rows.iter().filter_map(|row| Some((row.table, &row.key, row.write.as_ref()?)))
    }

    /// Returns the table and the key of each step.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = (TableId, &Bytes)> {
        self.rows.iter().map(|row| (row.table, &row.key))
    }
}
