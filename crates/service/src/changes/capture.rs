//! Records the writes of a command in the feeds of their tables.

use std::collections::{BTreeSet, HashSet};

use breccia_ring::slot_of;
use breccia_store::{Captured, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::MEMBERS_TABLE_ID;
use breccia_types::{Partition, Slot, TableId};

use super::record::{self, Recorded, Sequence};
use super::{Feed, Feeds};
use crate::rules::FeedRule;
use crate::service::DroppedTables;

impl Feeds {
    /// Stores the changes of the command that has just run: first its range deletions, and then the
    /// final state of each row that it wrote. Adds the tables that have changed to `changed`.
    pub(crate) fn record(
        &mut self,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
        changed: &mut BTreeSet<TableId>,
    ) -> Result<(), StoreError> {
        let Some(Captured { ranges, keys }) = transaction.take_captured() else { return Ok(()) };
        let mut numbers = 0..u32::MAX;
        let mut shortened = BTreeSet::new();
        let mut next_number = |table| {
            changed.insert(table);
            if self.all.get(&table).is_some_and(Feed::is_shortening) {
                shortened.insert(table);
            }
            numbers.next().unwrap_or(u32::MAX)
        };
        for range in &ranges {
            let Some((table, rule)) = self.owner(&range.lower) else { continue };
            let change = match dropped.is_gone(table) {
                true => Recorded::Ended,
                false => Recorded::DeleteRange { lower: &range.lower, upper: &range.upper },
            };
            let slot = if let Partition::Slot(slot) = rule.partition { Some(slot) } else { None };
            append(transaction, (table, rule), next_number(table), slot, &change);
        }
        let mut seen = HashSet::new();
        for raw in keys.iter().filter(|raw| keys.len() == 1 || seen.insert(*raw)) {
            let Some((table, rule)) = self.owner(raw) else { continue };
            let stored = transaction.get_raw(raw)?;
            let change = match &stored {
                Some(stored) => Recorded::Put { raw, stored },
                None => Recorded::Delete { raw },
            };
            append(transaction, (table, rule), next_number(table), slot(rule, raw), &change);
        }
        for table in shortened {
            self.on_change(transaction, table);
        }
        Ok(())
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
    let stored = change.encode(at.saturating_add(rule.retention));
    transaction.put_raw(record::raw_key(table, Sequence { at, number }, slot), stored);
}
