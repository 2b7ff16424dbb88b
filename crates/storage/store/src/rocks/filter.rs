//! Drops expired rows, versions that retention hides and rows of other slots while RocksDB
//! compacts.

use std::collections::HashMap;
use std::ffi::CStr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use breccia_types::table::TRANSACTIONS_TABLE_ID;
use breccia_types::{TableId, Timestamp};
use parking_lot::Mutex;
use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};

use crate::key;
use crate::retention::{Horizon, RetentionRules, Rule};
use crate::row;
use crate::slots::SlotFilter;
use crate::table::{VersionFilter, VersionVisibility};

/// The state of a shard that determines which rows its compactions drop.
#[derive(Default)]
pub(crate) struct Obsolete {
    pub(super) horizon: Horizon,
    /// Present until the shard is trimmed.
    pub(super) slots: ArcSwapOption<SlotFilter>,
    holds: Mutex<Vec<Hold>>,
}

/// What compactions must keep for a held snapshot. RocksDB applies filters regardless of snapshots.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Hold {
    /// Rows that expire after this time are kept.
    pub(super) now: Timestamp,
    /// Retention is suspended for these tables, because a filter cannot tell whether the versions
    /// that hide an older one were written after the snapshot.
    tables: Vec<TableId>,
}

impl Obsolete {
    pub(super) fn hold(&self, now: Timestamp, tables: &[TableId]) -> Hold {
        let mut holds = self.holds.lock();
        // A running compaction may be dropping the rows that expired before the horizon.
        let hold = Hold { now: now.max(self.horizon.get()), tables: tables.to_vec() };
        holds.push(hold.clone());
        hold
    }

    pub(super) fn release(&self, hold: &Hold) {
        let mut holds = self.holds.lock();
        if let Some(at) = holds.iter().position(|other| other == hold) {
            holds.swap_remove(at);
        }
    }

    /// Returns the time by which a row must have expired for a new compaction to drop it.
    pub(super) fn expired_by(&self) -> Timestamp {
        self.held_back(self.horizon.get())
    }

    /// Returns `time`, or the time of the oldest held snapshot if that is earlier.
    pub(super) fn held_back(&self, time: Timestamp) -> Timestamp {
        self.holds.lock().iter().map(|hold| hold.now).fold(time, Ord::min)
    }
}

/// Makes a filter for each compaction of one shard.
pub(crate) struct ExpiryFilterFactory {
    rules: Arc<RetentionRules>,
    obsolete: Arc<Obsolete>,
}

/// Filters the rows of one compaction, which arrive in key order.
///
/// The filter's time is the shard's horizon, the latest timestamp that the shard has applied: a row
/// that has expired by then is expired for all future entries. Only the versions that this
/// compaction sees are counted. The filter may therefore keep a version that it could drop, but
/// never the reverse.
pub(crate) struct ExpiryFilter {
    rules: HashMap<TableId, Rule>,
    now: Timestamp,
    /// The time for the markers of transactions, which a recovery may need after their expiry.
    markers_now: Timestamp,
    slots: Option<Arc<SlotFilter>>,
    row: Option<CurrentRow>,
}

struct CurrentRow {
    shared: Vec<u8>,
    last: Vec<u8>,
    versions: VersionFilter,
    hidden: bool,
}

impl ExpiryFilterFactory {
    pub(crate) const fn new(rules: Arc<RetentionRules>, obsolete: Arc<Obsolete>) -> Self {
        Self { rules, obsolete }
    }
}

impl CompactionFilterFactory for ExpiryFilterFactory {
    type Filter = ExpiryFilter;

    fn create(&mut self, _context: CompactionFilterContext) -> ExpiryFilter {
        let (now, slots) = (self.obsolete.expired_by(), self.obsolete.slots.load_full());
        let mut rules = HashMap::clone(&self.rules.all());
        for table in self.obsolete.holds.lock().iter().flat_map(|hold| &hold.tables) {
            rules.remove(table);
        }
        let markers_now = self.rules.markers_expired_by(now);
        ExpiryFilter { rules, now, markers_now, slots, row: None }
    }

    fn name(&self) -> &CStr {
        c"breccia.expiry.v1"
    }
}

impl CompactionFilter for ExpiryFilter {
    fn filter(&mut self, _level: u32, raw: &[u8], stored: &[u8]) -> CompactionDecision {
        // Keep rows that cannot be decoded, so that reads report them.
        let Some(table) = key::table_of(raw) else {
            return CompactionDecision::Keep;
        };
        if table == TableId::default() {
            return CompactionDecision::Keep;
        }
        if self.slots.as_ref().is_some_and(|slots| slots.is_foreign(raw)) {
            return CompactionDecision::Remove;
        }
        let Ok(head) = row::decode_head(stored) else {
            return CompactionDecision::Keep;
        };
        let now = if table == TRANSACTIONS_TABLE_ID { self.markers_now } else { self.now };
        if head.is_expired(now) || self.is_hidden(table, raw, stored) {
            CompactionDecision::Remove
        } else {
            CompactionDecision::Keep
        }
    }

    fn name(&self) -> &CStr {
        c"breccia.expiry.v1"
    }
}

impl ExpiryFilter {
    fn is_hidden(&mut self, table: TableId, raw: &[u8], stored: &[u8]) -> bool {
        let Some(rule) = self.rules.get(&table) else {
            return false;
        };
        let Some((shared, _)) = key::split_version(raw) else {
            return false;
        };
        if self.row.as_ref().is_none_or(|row| row.shared != shared) {
            self.row = Some(CurrentRow {
                shared: shared.to_vec(),
                last: Vec::new(),
                versions: VersionFilter::new(rule.retention, self.now),
                hidden: false,
            });
        }
        let Some(row) = &mut self.row else {
            return false;
        };
        // Under a snapshot, an overwritten version appears twice but must count only once.
        if row.last != raw {
            row.last.clear();
            row.last.extend_from_slice(raw);
            row.hidden = row.hidden
                || matches!(row.versions.next(raw, stored), Ok(VersionVisibility::Hidden));
        }
        row.hidden
    }
}
