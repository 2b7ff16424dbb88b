//! Counts the locks on each row and in each slot.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Add, Bound};

use breccia_types::{Slot, TableId};
use bytes::Bytes;

use super::{Claim, LockMode, Part};

/// The locks of a shard, or the changes that a batch makes to them. The counts are signed, so that
/// the locks within a batch are the sum of the two. Zeros are never kept.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Holders(BTreeMap<TableId, TableHolders>);

#[derive(Debug, Default, PartialEq, Eq)]
struct TableHolders {
    rows: BTreeMap<Bytes, Counts>,
    slots: BTreeMap<Slot, Counts>,
}

/// The number of locks in each mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    read: i32,
    merge: i32,
    exclusive: i32,
}

impl Holders {
    /// Whether these locks, after `changes`, conflict with a claim.
    pub(super) fn block(&self, claim: &Claim, changes: &Self, feeds: &BTreeSet<TableId>) -> bool {
        let of_row = |table, key: &[u8]| self.of_row(table, key) + changes.of_row(table, key);
        match claim {
            Claim::Row { table, key, mode, .. } => {
                of_row(*table, key).exclude(effective_mode(*table, *mode, feeds))
            }
            Claim::Range { table, from, to } => [self, changes].into_iter().any(|holders| {
                let mut keys = holders.keys_within(*table, from, to.as_ref());
                keys.any(|key| of_row(*table, key).exclude(LockMode::Exclusive))
            }),
            Claim::Slot { table, slot } => {
                let counts = self.of_slot(*table, *slot) + changes.of_slot(*table, *slot);
                counts.exclude(LockMode::Exclusive)
            }
        }
    }

    pub(super) fn of_row(&self, table: TableId, key: &[u8]) -> Counts {
        self.0.get(&table).and_then(|it| it.rows.get(key)).copied().unwrap_or_default()
    }

    /// Whether a row from `from` on has a pending write, as long as the keys are `within` a range.
    pub(super) fn has_write(
        &self,
        table: TableId,
        from: &[u8],
        within: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let mut keys = self.keys_within(table, from, None).take_while(|key| within(key));
        keys.any(|key| self.of_row(table, key).exclude(LockMode::Read))
    }

    fn of_slot(&self, table: TableId, slot: Slot) -> Counts {
        self.0.get(&table).and_then(|it| it.slots.get(&slot)).copied().unwrap_or_default()
    }

    fn keys_within(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&Bytes>,
    ) -> impl Iterator<Item = &Bytes> {
        // `range` would panic if the upper bound were below the lower one.
        let bounds = (Bound::Included(from), Bound::Unbounded);
        let rows = self.0.get(&table).map(|it| it.rows.range::<[u8], _>(bounds));
        let keys = rows.into_iter().flatten().map(|(key, _)| key);
        keys.take_while(move |key| to.is_none_or(|to| *key < to))
    }

    pub(super) fn rows(&self) -> usize {
        self.0.values().map(|table| table.rows.len()).sum()
    }

    pub(super) fn lock(&mut self, part: &Part) {
        self.count(part, 1);
    }

    pub(super) fn unlock(&mut self, part: &Part) {
        self.count(part, -1);
    }

    fn count(&mut self, part: &Part, by: i32) {
        for row in &part.rows {
            let table = self.0.entry(row.table).or_default();
            let counts = Counts::of(row.mode, by);
            add(&mut table.rows, row.key.clone(), counts);
            add(&mut table.slots, row.slot, counts);
        }
    }

    pub(super) fn absorb(&mut self, changes: Self) {
        for (id, changed) in changes.0 {
            let table = self.0.entry(id).or_default();
            changed.rows.into_iter().for_each(|(key, by)| add(&mut table.rows, key, by));
            changed.slots.into_iter().for_each(|(slot, by)| add(&mut table.slots, slot, by));
            if table.rows.is_empty() {
                self.0.remove(&id);
            }
        }
    }
}

/// A feed stores whole values, so merges must reach it in the order of their decisions.
pub(super) fn effective_mode(
    table: TableId,
    mode: LockMode,
    feeds: &BTreeSet<TableId>,
) -> LockMode {
    if mode == LockMode::Merge && feeds.contains(&table) { LockMode::Exclusive } else { mode }
}

fn add<K: Ord>(all: &mut BTreeMap<K, Counts>, key: K, by: Counts) {
    match all.entry(key) {
        Entry::Vacant(entry) => {
            entry.insert(by);
        }
        Entry::Occupied(mut entry) => {
            *entry.get_mut() = *entry.get() + by;
            if *entry.get() == Counts::default() {
                entry.remove();
            }
        }
    }
}

impl Counts {
    fn of(mode: LockMode, count: i32) -> Self {
        match mode {
            LockMode::Read | LockMode::KeyShare => Self { read: count, ..Self::default() },
            LockMode::Merge => Self { merge: count, ..Self::default() },
            LockMode::Exclusive => Self { exclusive: count, ..Self::default() },
        }
    }

    /// Whether any of the locks conflicts with `mode`.
    pub(super) fn exclude(self, mode: LockMode) -> bool {
        self.exclusive > 0
            || self.read > 0 && mode.conflicts_with(LockMode::Read)
            || self.merge > 0 && mode.conflicts_with(LockMode::Merge)
    }
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            read: self.read + other.read,
            merge: self.merge + other.merge,
            exclusive: self.exclusive + other.exclusive,
        }
    }
}
