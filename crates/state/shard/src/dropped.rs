//! The tables whose requests a shard rejects, so that their senders resolve the names again.
//!
//! ```text
//! `d` | table id, u32 BE   empty if the table was dropped, or 1 if it was retired
//! `rules/renames`          version u8 = 1 | JSON: how often each table was renamed
//! ```

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use breccia_store::transaction::own_records;
use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::TableId;
use breccia_types::table::TableRef;

use crate::rules::{decode_record, encode};

pub(crate) const DROPPED: &[u8] = b"d";
const RETIRED: &[u8] = &[1];
const RENAMES: &[u8] = b"rules/renames";

/// The tables that were dropped, retired by a publish, or renamed. Cheap to clone, because the sets
/// are copied on write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DroppedTables {
    absent: Arc<HashMap<TableId, Absence>>,
    renames: Arc<BTreeMap<TableId, u32>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Absence {
    Dropped,
    /// The table keeps its rows, and a rollback can bring it back.
    Retired,
}

impl DroppedTables {
    /// Reads the tables from a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(shard: &dyn Reader) -> Result<Self, StoreError> {
        let mut tables = HashMap::new();
        for (name, value) in own_records(shard, DROPPED, usize::MAX)? {
            if let Some(id) = name.strip_prefix(DROPPED).and_then(|id| id.try_into().ok()) {
                let absence = if value == RETIRED { Absence::Retired } else { Absence::Dropped };
                tables.insert(TableId::new(u32::from_be_bytes(id)), absence);
            }
        }
        Ok(Self { absent: Arc::new(tables), renames: Arc::new(renames_in(shard)?) })
    }

    /// Whether a table was dropped or replaced.
    #[must_use]
    pub fn contains(&self, table: TableId) -> bool {
        self.absent.contains_key(&table)
    }

    /// Whether a table no longer has the name by which a request has found it.
    #[must_use]
    pub fn rejects(&self, table: TableRef) -> bool {
        self.contains(table.id) || is_outdated(&self.renames, table)
    }

    /// Whether a table was dropped, so that its rows are gone for good.
    #[must_use]
    pub fn is_gone(&self, table: TableId) -> bool {
        self.absent.get(&table) == Some(&Absence::Dropped)
    }

    /// Records that a table was dropped.
    pub fn insert(&mut self, table: TableId) {
        if !self.is_gone(table) {
            Arc::make_mut(&mut self.absent).insert(table, Absence::Dropped);
        }
    }

    /// The retired tables, in no particular order.
    pub(crate) fn retired(&self) -> impl Iterator<Item = TableId> {
        let retired = self.absent.iter().filter(|(_, absence)| **absence == Absence::Retired);
        retired.map(|(table, _)| *table)
    }

    pub(crate) fn drop_table(&mut self, transaction: &mut Transaction<'_>, table: TableId) {
        transaction.put_own(&record_name(table), Vec::new());
        self.insert(table);
    }

    pub(crate) fn retire(&mut self, transaction: &mut Transaction<'_>, table: TableId) {
        transaction.put_own(&record_name(table), RETIRED.to_vec());
        Arc::make_mut(&mut self.absent).insert(table, Absence::Retired);
    }

    pub(crate) fn resume(&mut self, transaction: &mut Transaction<'_>, table: TableId) {
        transaction.delete_own(&record_name(table));
        Arc::make_mut(&mut self.absent).remove(&table);
    }

    pub(crate) fn install_renames(
        &mut self,
        transaction: &mut Transaction<'_>,
        renames: &BTreeMap<TableId, u32>,
    ) {
        if *self.renames != *renames {
            transaction.put_own(RENAMES, encode(renames));
            self.renames = Arc::new(renames.clone());
        }
    }
}

/// Like [`DroppedTables::rejects`], for one state of a shard.
///
/// # Errors
/// See [`Reader::get`].
pub fn is_rejected(shard: &dyn Reader, table: TableRef) -> Result<bool, StoreError> {
    Ok(shard.get(&key::own(&record_name(table.id)))?.is_some()
        || is_outdated(&renames_in(shard)?, table))
}

fn is_outdated(renames: &BTreeMap<TableId, u32>, table: TableRef) -> bool {
    renames.get(&table.id).is_some_and(|count| table.renames < *count)
}

fn renames_in(shard: &dyn Reader) -> Result<BTreeMap<TableId, u32>, StoreError> {
    shard.get(&key::own(RENAMES))?.map_or(Ok(BTreeMap::new()), |stored| decode_record(&stored))
}

fn record_name(table: TableId) -> Vec<u8> {
    [DROPPED, &table.get().to_be_bytes()].concat()
}
