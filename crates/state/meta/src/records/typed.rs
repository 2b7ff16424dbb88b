//! The records of typed tables.

use breccia_ring::slot_of;
use breccia_shard::upgrade::level_in;
use breccia_types::{Level, Partition, TableId, Timestamp};

use super::{COUNTERS, Records, SCHEMA_HISTORY, TABLE_SCHEMAS};
use crate::MetaError;
use crate::rules::typed::FormerCounters;
use crate::rules::typed::history::HistoryEntry;
use crate::rules::typed::identities::Counter;
use breccia_shard::schema_rules::SchemaRule;

impl Records<'_, '_> {
    pub(crate) fn schema_rule(&self, table: TableId) -> Result<Option<SchemaRule>, MetaError> {
        self.get(&schema_rule(table))
    }

    pub(crate) fn schema_bytes(&self, table: TableId) -> Result<usize, MetaError> {
        Ok(self.0.get_own(&schema_rule(table))?.map_or(0, |stored| stored.len()))
    }

    pub(crate) fn put_schema_rule(&mut self, table: TableId, rule: &SchemaRule) {
        self.put(&schema_rule(table), rule);
    }

    pub(crate) fn delete_schema_rule(&mut self, table: TableId) {
        self.0.delete_own(&schema_rule(table));
    }

    pub(crate) fn counters(&self, family: TableId) -> Result<Vec<Counter>, MetaError> {
        Ok(self.get(&counters(family))?.unwrap_or_default())
    }

    pub(crate) fn put_counters(&mut self, family: TableId, all: &[Counter]) {
        self.put(&counters(family), &all);
    }

    pub(crate) fn delete_counters(&mut self, family: TableId) {
        self.0.delete_own(&counters(family));
    }

    pub(crate) fn former_counters(&self, name: &str) -> Result<FormerCounters, MetaError> {
        Ok(self.get(&former_counters(name))?.unwrap_or_default())
    }

    pub(crate) fn put_former_counters(&mut self, name: &str, all: &FormerCounters) {
        self.put(&former_counters(name), all);
    }

    pub(crate) fn level(&self) -> Result<Level, MetaError> {
        Ok(level_in(self.0)?)
    }

    pub(crate) fn put_history(
        &mut self,
        kept_until: Timestamp,
        table: TableId,
        entry: &HistoryEntry,
    ) {
        self.put(&history(kept_until, table), entry);
    }

    pub(crate) fn prune_history(&mut self, now: Timestamp, limit: usize) -> Result<(), MetaError> {
        let first_kept = history(now, TableId::new(0));
        for (name, _) in self.0.own_first(SCHEMA_HISTORY, limit)? {
            if name < first_kept {
                self.0.delete_own(&name);
            }
        }
        Ok(())
    }
}

pub(crate) fn schema_rule(table: TableId) -> Vec<u8> {
    [TABLE_SCHEMAS, &table.get().to_be_bytes()].concat()
}

pub(crate) fn counters(family: TableId) -> Vec<u8> {
    [COUNTERS, &family.get().to_be_bytes()].concat()
}

/// No family has the id 0, and all names share 256 records.
fn former_counters(name: &str) -> Vec<u8> {
    let [_, hash] = slot_of(Partition::WholeKey, name.as_bytes()).get().to_be_bytes();
    [counters(TableId::new(0)), vec![0, hash]].concat()
}

fn history(kept_until: Timestamp, table: TableId) -> Vec<u8> {
    [SCHEMA_HISTORY, &kept_until.as_micros().to_be_bytes(), &table.get().to_be_bytes()].concat()
}
