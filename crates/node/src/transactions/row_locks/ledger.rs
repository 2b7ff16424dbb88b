//! A transaction's record of the locks that it has requested.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use breccia_ring::Placement;
use breccia_types::lock::{RowMode, TableMode, TableModes};
use breccia_types::{ShardId, Slot, TableId};
use bytes::Bytes;

use super::spills::SpillLedger;
use crate::storage::row_locks::{Target, Token, Want};

/// The memory of a lock on this node, without its key.
const LOCK_BYTES: usize = 320;

#[derive(Default)]
pub(super) struct Ledger {
    /// By their numbers, along which the stamps never decrease.
    pub(super) holds: BTreeMap<u64, Hold>,
    /// The granted locks of each row.
    rows: HashMap<(TableId, Bytes), Vec<(u64, RowMode)>>,
    /// The number of granted locks that have or imply a mode on a table.
    modes: HashMap<(TableId, TableMode), usize>,
    pub(super) parts: HashMap<ShardId, Part>,
    pub(super) spills: SpillLedger,
    last_number: u64,
    key_bytes: usize,
}

/// A lock that a leader may have.
pub(super) struct Hold {
    pub(super) table: TableId,
    pub(super) want: Want,
    pub(super) stamp: u64,
    pub(super) is_granted: bool,
}

/// A shard that has received a call.
pub(super) struct Part {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) token: Option<Token>,
    /// Whether the shard releases the locks by itself if the commit succeeds.
    pub(super) joins_commit: bool,
}

impl Ledger {
    pub(super) fn bytes(&self) -> usize {
        self.holds.len() * LOCK_BYTES + self.key_bytes
    }

    /// Returns the number of a granted lock that makes this one needless.
    pub(super) fn covering(&self, table: TableId, key: &Bytes, mode: RowMode) -> Option<u64> {
        let held = self.rows.get(&(table, key.clone()))?;
        held.iter().find(|(_, held)| held.covers(mode)).map(|(number, _)| *number)
    }

    /// Lists each row that has a granted lock, with the strongest mode.
    pub(super) fn rows(&self) -> impl Iterator<Item = (TableId, &Bytes, RowMode)> {
        let strongest = |held: &[(u64, RowMode)]| held.iter().map(|(_, mode)| *mode).max();
        self.rows
            .iter()
            .filter_map(move |((table, key), held)| Some((*table, key, strongest(held)?)))
    }

    pub(super) fn modes(&self, table: TableId) -> TableModes {
        let held = TableMode::ALL.into_iter().filter(|it| self.modes.contains_key(&(table, *it)));
        let spilled = self.spills.has_writes(table).then_some(TableMode::RowExclusive);
        held.chain(spilled).fold(TableModes::default(), TableModes::with)
    }

    pub(super) fn request(
        &mut self,
        table: TableId,
        slot: Slot,
        target: Target,
        stamp: u64,
    ) -> Want {
        self.last_number += 1;
        self.key_bytes += target.key().map_or(0, Bytes::len);
        let want = Want { number: self.last_number, slot, target };
        self.holds
            .insert(want.number, Hold { table, want: want.clone(), stamp, is_granted: false });
        want
    }

    pub(super) fn grant(&mut self, number: u64) {
        let Some(hold) = self.holds.get_mut(&number).filter(|it| !it.is_granted) else { return };
        hold.is_granted = true;
        *self.modes.entry((hold.table, hold.want.target.table_mode())).or_default() += 1;
        if let Target::Row(key, mode) = &hold.want.target {
            self.rows.entry((hold.table, key.clone())).or_default().push((number, *mode));
        }
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Want> {
        let Hold { table, want, is_granted, .. } = self.holds.remove(&number)?;
        self.key_bytes -= want.target.key().map_or(0, Bytes::len);
        if !is_granted {
            return Some(want);
        }
        self.modes.entry((table, want.target.table_mode())).and_modify(|count| *count -= 1);
        self.modes.retain(|_, count| *count > 0);
        if let Some(row) = want.target.key().map(|key| (table, key.clone()))
            && let Some(held) = self.rows.get_mut(&row)
        {
            held.retain(|(other, _)| *other != number);
            if held.is_empty() {
                self.rows.remove(&row);
            }
        }
        Some(want)
    }

    /// Returns the part in a shard. The child of a split starts with the token of its parent.
    pub(super) fn part(&mut self, shard: ShardId, placement: &Placement) -> Option<&mut Part> {
        if !self.parts.contains_key(&shard) {
            let slots = placement.slot_range(shard)?;
            let ancestors = self.parts.values().filter(|it| it.slots.contains(slots.start()));
            let token = ancestors.min_by_key(|it| it.slots.len()).and_then(|it| it.token);
            self.parts.insert(shard, Part { slots, token, joins_commit: false });
        }
        self.parts.get_mut(&shard)
    }

    /// Forgets the token of a shard, unless the transaction relies on a lock there.
    pub(super) fn forgive_loss(&mut self, shard: ShardId) -> bool {
        let Some(part) = self.parts.get_mut(&shard) else { return false };
        let is_here =
            |want: &Want| want.target.is_everywhere() || part.slots.contains(&want.slot.get());
        if self.holds.values().any(|hold| hold.is_granted && is_here(&hold.want)) {
            return false;
        }
        part.token = None;
        true
    }
}
