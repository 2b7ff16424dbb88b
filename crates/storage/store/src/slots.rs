//! The slots of stored rows.
//!
//! A shard that results from a split starts with all of its parent's files. Until those are
//! *trimmed*, a [`SlotFilter`] hides the rows of the other child from every reader.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use breccia_ring::slot_of;
use breccia_types::redis::Database;
use breccia_types::table::{
    ADVISORY_LOCKS_TABLE_ID, CHANGES_TABLE_ID, EXPIRIES_TABLE_ID, INDEX_ENTRIES_TABLE_ID,
    MEMBERS_TABLE_ID, RowKind, SPILLS_TABLE_ID, TRANSACTIONS_TABLE_ID, UNIQUE_ENTRIES_TABLE_ID,
    VERDICTS_TABLE_ID,
};
use breccia_types::{Partition, Slot, Table, TableId};

use crate::error::StoreError;
use crate::key;

/// The raw key of the own record `untrimmed`, which holds the filter. Each replica deletes it by
/// itself, so it is hidden like a row of another slot.
pub(crate) const RECORD: &[u8] = b"\0\0\0\0untrimmed";
const VERSION: u8 = 1;

/// The partition rule of each table, and whether its rows are versioned.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotRules(HashMap<TableId, (Partition, bool)>);

/// Selects the rows that belong to a range of slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotFilter {
    slots: RangeInclusive<u16>,
    rules: SlotRules,
}

impl SlotRules {
    /// Returns the rules of these tables.
    pub fn of<'t>(tables: impl IntoIterator<Item = &'t Table>) -> Self {
        let rule = |table: &Table| {
            (table.id, (table.options.partition, table.to_ref().kind == RowKind::Versioned))
        };
        Self(tables.into_iter().map(rule).collect())
    }

    /// The slot of a raw key. The shard's own records and the rows of unknown tables have none.
    #[must_use]
    pub fn slot_of(&self, raw: &[u8]) -> Option<Slot> {
        let key = key::key_of_row(raw)?;
        match key::table_of(raw)? {
            MEMBERS_TABLE_ID => key::slot_of_member(raw),
            // A change ends with its slot, or with an invalid one if it concerns all slots.
            CHANGES_TABLE_ID => Slot::new(u16::from_be_bytes(*key.last_chunk()?)),
            // An index entry ends with the slot of its row.
            INDEX_ENTRIES_TABLE_ID => Slot::new(u16::from_be_bytes(*key.last_chunk()?)),
            // A part ends with the slot of its rows, and a decision with its home.
            TRANSACTIONS_TABLE_ID => Slot::new(u16::from_be_bytes(*key.last_chunk()?)),
            UNIQUE_ENTRIES_TABLE_ID | ADVISORY_LOCKS_TABLE_ID | VERDICTS_TABLE_ID => {
                Some(slot_of(Partition::WholeKey, key))
            }
            SPILLS_TABLE_ID => self.slot_of(raw.get(key::SPILL_PREFIX_BYTES..)?),
            // The database is followed by the time of the expiry, and by the key that expires.
            EXPIRIES_TABLE_ID => {
                Some(slot_of(Database::with_id(*key.first()?)?.partition(), key.get(1 + 8..)?))
            }
            table => match *self.0.get(&table)? {
                (rule, false) => Some(slot_of(rule, key)),
                (rule, true) => {
                    Some(slot_of(rule, &key::key_of_versions(key::split_version(raw)?.0)?))
                }
            },
        }
    }
}

impl SlotFilter {
    /// Creates a filter. `rules` must include every table that has rows of other slots.
    #[must_use]
    pub const fn new(slots: RangeInclusive<u16>, rules: SlotRules) -> Self {
        Self { slots, rules }
    }

    /// Whether a raw key belongs to another slot.
    pub(crate) fn is_foreign(&self, raw: &[u8]) -> bool {
        self.rules.slot_of(raw).is_some_and(|slot| !self.slots.contains(&slot.get()))
    }

    /// Whether readers must not see a raw key.
    pub(crate) fn hides(&self, raw: &[u8]) -> bool {
        raw == RECORD || self.is_foreign(raw)
    }

    /// Encodes the filter as a version byte and JSON: `[first, last, [[table, rule, versioned]]]`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut rules: Vec<_> =
            self.rules.0.iter().map(|(id, it)| (*id, it.0.to_string(), it.1)).collect();
        rules.sort_unstable_by_key(|(id, ..)| *id);
        // Serialization fails only for maps with non-string keys, and there are none.
        let json = serde_json::to_vec(&(self.slots.start(), self.slots.end(), rules));
        [vec![VERSION], json.unwrap_or_default()].concat()
    }

    pub(crate) fn decode(stored: &[u8]) -> Result<Self, StoreError> {
        let (&found, json) = stored.split_first().unwrap_or((&0, &[]));
        let what = "the slot filter of a shard";
        let unknown = StoreError::UnknownFormat { what, found, known: VERSION };
        Self::from_json(json).filter(|_| found == VERSION).ok_or(unknown)
    }

    fn from_json(json: &[u8]) -> Option<Self> {
        let (first, last, rules): (_, _, Vec<(_, String, _)>) =
            serde_json::from_slice(json).ok()?;
        let rules = rules
            .into_iter()
            .map(|(id, rule, versioned)| Some((id, (rule.parse().ok()?, versioned))));
        Some(Self::new(first..=last, SlotRules(rules.collect::<Option<_>>()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_filter_stay_what_they_are() {
        let rules = [(16, (Partition::WholeKey, true)), (1, (Partition::HashTag, false))];
        let rules = SlotRules(rules.into_iter().map(|(id, it)| (TableId::new(id), it)).collect());
        let filter = SlotFilter::new(5..=9, rules);
        let stored = "\x01[5,9,[[1,\"tag\",false],[16,\"key\",true]]]";
        assert_eq!(String::from_utf8_lossy(&filter.encode()), stored);
        assert_eq!(SlotFilter::decode(stored.as_bytes()), Ok(filter));
        assert!(SlotFilter::decode(b"\x02[5,9,[]]").is_err());
        assert_eq!(RECORD, key::own(b"untrimmed"));
    }
}
