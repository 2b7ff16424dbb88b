//! The owners that hold locks in one table of a shard.

use std::collections::{BTreeMap, HashMap, btree_map, hash_map};
use std::hash::Hash;

use breccia_shard::transactions::{Claim, LockMode};
use breccia_types::Slot;
use breccia_types::lock::{RowMode, TableMode};
use bytes::Bytes;

use super::{Owner, Target, Want};

#[derive(Default)]
pub(super) struct Holders {
    /// The holders of each row. An owner is listed once for each of its locks.
    pub(super) rows: BTreeMap<Bytes, Vec<(Owner, RowMode)>>,
    /// The strong locks of `lock table`.
    pub(super) whole: Vec<(Owner, TableMode)>,
    /// The number of each owner's locks that have or imply a weak mode on the table.
    pub(super) implied: HashMap<(Owner, TableMode), usize>,
    slots: HashMap<Slot, usize>,
}

impl Holders {
    pub(super) fn is_empty(&self) -> bool {
        self.implied.is_empty() && self.whole.is_empty()
    }

    pub(super) fn add(&mut self, owner: Owner, want: &Want) {
        match &want.target {
            Target::Table(mode) if mode.is_weak() => {
                *self.implied.entry((owner, *mode)).or_default() += 1;
            }
            Target::Table(mode) => self.whole.push((owner, *mode)),
            Target::Row(key, mode) => {
                let holders = self.rows.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
                holders.push((owner, *mode));
                *self.implied.entry((owner, mode.of_table())).or_default() += 1;
                *self.slots.entry(want.slot).or_default() += 1;
            }
        }
    }

    pub(super) fn remove(&mut self, owner: Owner, want: Want) {
        match want.target {
            Target::Table(mode) if mode.is_weak() => decrement(&mut self.implied, (owner, mode)),
            Target::Table(mode) => remove_one(&mut self.whole, &(owner, mode)),
            Target::Row(key, mode) => {
                if let btree_map::Entry::Occupied(mut row) = self.rows.entry(key) {
                    remove_one(row.get_mut(), &(owner, mode));
                    if row.get().is_empty() {
                        row.remove();
                    }
                }
                decrement(&mut self.implied, (owner, mode.of_table()));
                decrement(&mut self.slots, want.slot);
            }
        }
    }

    /// Whether a command that has no locks must wait. One that only reads a row never does.
    pub(super) fn block(&self, claim: &Claim) -> bool {
        let has_row = match claim {
            Claim::Row { mode: LockMode::Read, .. } => return false,
            Claim::Row { key, mode: LockMode::KeyShare, .. } => {
                let mut holders = self.rows.get(key).into_iter().flatten();
                return holders.any(|(_, mode)| RowMode::KeyShare.waits_for(*mode))
                    || self.whole.iter().any(|(_, mode)| mode.conflicts_with(TableMode::RowShare));
            }
            Claim::Row { key, .. } => self.rows.contains_key(key),
            Claim::Slot { slot, .. } => self.slots.contains_key(slot),
            Claim::Range { from, to, .. } => {
                let first = self.rows.range::<Bytes, _>(from..).next();
                first.is_some_and(|(key, _)| to.as_ref().is_none_or(|to| key < to))
            }
        };
        has_row || self.whole.iter().any(|(_, mode)| mode.conflicts_with(TableMode::RowExclusive))
    }
}

fn remove_one<T: PartialEq>(all: &mut Vec<T>, item: &T) {
    if let Some(position) = all.iter().position(|it| it == item) {
        all.swap_remove(position);
    }
}

fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: K) {
    if let hash_map::Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}
