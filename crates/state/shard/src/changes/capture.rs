//! Records the writes of a command in the feeds of their tables.

use std::collections::{BTreeSet, HashSet};

use breccia_ring::slot_of;
use breccia_store::{Captured, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::MEMBERS_TABLE_ID;
use breccia_types::{Partition, Slot, TableId, Timestamp};

use super::Feeds;
use super::record::{self, Recorded, Sequence};
use crate::rules::FeedRule;
use crate::service::DroppedTables;
use crate::watched;

impl Feeds {
    /// Stores the changes of the command that has just run: first its range deletions, and then the
    /// final state of each row that it wrote. Adds the tables that have changed to `changed`.
    pub(crate) fn record(
        &mut self,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
        changed: &mut BTreeSet<TableId>,
    ) -> Result<(), StoreError> {
        let recorded = self.record_captured(transaction, dropped, changed, None);
        self.next_number = 0;
        recorded
    }

    /// Like [`Feeds::record`], for one part of a transaction that the current command has finished.
    pub(crate) fn record_finish(
        &mut self,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
        changed: &mut BTreeSet<TableId>,
        decided_at: Timestamp,
    ) -> Result<(), StoreError> {
        self.record_captured(transaction, dropped, changed, Some(decided_at))
    }

    /// Records that a committed part has skipped its writes to a dropped table. The feed lacks
    /// them, so for a restore, the table ends at the decision.
    pub(crate) fn record_skipped(
        &mut self,
        transaction: &mut Transaction<'_>,
        table: TableId,
        decided_at: Timestamp,
    ) {
        self.store(transaction, table, None, &Recorded::Ended, Some(decided_at));
    }

    fn record_captured(
        &mut self,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
        changed: &mut BTreeSet<TableId>,
        decided_at: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        let Some(Captured { ranges, keys }) = transaction.take_captured() else { return Ok(()) };
        if !self.unmarked.is_empty() {
            self.mark_watched(transaction, ranges.iter().map(|range| &range.lower).chain(&keys))?;
        }
        for range in &ranges {
            let Some((table, rule)) = self.owner(&range.lower) else { continue };
            let change = if dropped.is_gone(table) {
                Recorded::Ended
            } else {
                Recorded::DeleteRange { lower: &range.lower, upper: &range.upper }
            };
            let slot = if let Partition::Slot(slot) = rule.partition { Some(slot) } else { None };
            self.store(transaction, table, slot, &change, decided_at);
            changed.insert(table);
        }
        let mut seen = HashSet::new();
        for raw in keys.iter().filter(|raw| keys.len() == 1 || seen.insert(*raw)) {
            let Some((table, rule)) = self.owner(raw) else { continue };
            let slot = slot(rule, raw);
            let stored = transaction.get_raw(raw)?;
            let change = match &stored {
                Some(stored) => Recorded::Put { raw, stored },
                None => Recorded::Delete { raw },
            };
            self.store(transaction, table, slot, &change, decided_at);
            changed.insert(table);
        }
        Ok(())
    }

    /// Marks the watched tables of these raw keys, and stops capturing their writes for that.
    fn mark_watched<'k>(
        &mut self,
        transaction: &mut Transaction<'_>,
        keys: impl Iterator<Item = &'k Vec<u8>>,
    ) -> Result<(), StoreError> {
        let tables = keys.filter_map(|raw| key::table_of(raw));
        let written: BTreeSet<_> = tables.filter(|table| self.unmarked.contains(table)).collect();
        if !written.is_empty() {
            watched::mark(transaction, &written)?;
            *self = Self { next_number: self.next_number, ..Self::of(transaction)? };
            self.capture_in(transaction);
        }
        Ok(())
    }

    /// Stores the next change of the current command, if the table has a feed.
    fn store(
        &mut self,
        transaction: &mut Transaction<'_>,
        table: TableId,
        slot: Option<Slot>,
        change: &Recorded<'_>,
        decided_at: Option<Timestamp>,
    ) {
        let Some(feed) = self.all.get(&table) else { return };
        let sequence = Sequence { at: transaction.timestamp(), number: self.next_number };
        self.next_number = self.next_number.saturating_add(1);
        // A restore relies on the retention that applied at the decision.
        let promised = decided_at.and_then(|at| feed.periods.retention_at(at));
        let retention = feed.rule.retention.max(promised.unwrap_or_default());
        let stored = change.encode(decided_at, sequence.at.saturating_add(retention));
        transaction.put_raw(record::raw_key(table, sequence, slot), stored);
        if feed.is_shortening() {
            self.on_change(transaction, table);
        }
    }

    /// The table in whose feed a raw key is recorded.
    fn owner(&self, raw: &[u8]) -> Option<(TableId, &FeedRule)> {
        let table = match key::table_of(raw)? {
            MEMBERS_TABLE_ID => Database::with_id(*key::key_of_row(raw)?.first()?)?.table_id(),
            table => table,
        };
        Some((table, &self.all.get(&table)?.rule))
    }
}

fn slot(rule: &FeedRule, raw: &[u8]) -> Option<Slot> {
    if key::table_of(raw) == Some(MEMBERS_TABLE_ID) {
        return key::slot_of_member(raw);
    }
    Some(match rule.is_versioned {
        true => slot_of(rule.partition, &key::key_of_versions(key::split_version(raw)?.0)?),
        false => slot_of(rule.partition, key::key_of_row(raw)?),
    })
}

/// Stores a change of the current command.
pub(crate) fn append(
    transaction: &mut Transaction<'_>,
    (table, rule): (TableId, &FeedRule),
    number: u32,
    slot: Option<Slot>,
    change: &Recorded<'_>,
) {
    let at = transaction.timestamp();
    let stored = change.encode(None, at.saturating_add(rule.retention));
    transaction.put_raw(record::raw_key(table, Sequence { at, number }, slot), stored);
}
