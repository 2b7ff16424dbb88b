//! Keeps the samples of a node's queries until the number of rows has changed by a fifth.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use breccia_functions::Modules;
use breccia_types::TableId;
use parking_lot::Mutex;

use super::Statistics;
use crate::limits::{RECOUNT_INTERVAL_MIN, SAMPLES_KEPT};
use crate::per_node::PerNode;

/// The share by which the rows of a scan may change before it is sampled again.
const CHANGE_MAX: f64 = 0.2;
/// A sample is used unchecked for this many times as long as the last check took.
const INTERVAL_FACTOR: u32 = 20;

/// A table, and the digest of a scan with its filters.
pub(super) type Key = (TableId, [u8; 32]);

/// The samples of one node.
#[derive(Default)]
pub(crate) struct Cache(Mutex<HashMap<Key, Entry>>);

struct Entry {
    statistics: Statistics,
    /// The time from which the rows must be counted again.
    due: Instant,
}

static NODES: PerNode<Cache> = PerNode::new();

impl Cache {
    /// The cache of the node that has these modules.
    pub(crate) fn of(modules: &Arc<Modules>) -> Arc<Self> {
        NODES.get(modules, Arc::default)
    }

    /// Returns a sample, and whether it may be used without counting the rows.
    pub(super) fn get(&self, key: &Key, now: Instant) -> Option<(Statistics, bool)> {
        self.0.lock().get(key).map(|entry| (entry.statistics.clone(), now < entry.due))
    }

    /// Returns whether a sample is still valid for the number of rows that were counted `during`.
    pub(super) fn confirm(&self, key: &Key, rows: f64, during: Range<Instant>) -> bool {
        let mut entries = self.0.lock();
        let Some(Entry { statistics, due }) = entries.get_mut(key) else { return false };
        let is_valid = (rows - statistics.table_rows).abs() <= CHANGE_MAX * statistics.table_rows;
        if is_valid {
            *due = due_after(during);
        }
        is_valid
    }

    /// Adds a sample. In a full cache, it replaces the one that has been due longest.
    pub(super) fn insert(&self, key: Key, statistics: Statistics, during: Range<Instant>) {
        let mut entries = self.0.lock();
        entries.insert(key, Entry { statistics, due: due_after(during) });
        if entries.len() > SAMPLES_KEPT
            && let Some(oldest) = entries.iter().min_by_key(|(_, it)| it.due).map(|(key, _)| *key)
        {
            entries.remove(&oldest);
        }
    }

    /// Drops the samples of these tables, or of all tables if none is given.
    pub(crate) fn forget(&self, tables: &[TableId]) {
        self.0.lock().retain(|(table, _), _| !tables.is_empty() && !tables.contains(table));
    }
}

fn due_after(during: Range<Instant>) -> Instant {
    during.end + RECOUNT_INTERVAL_MIN.max((during.end - during.start) * INTERVAL_FACTOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(table: usize) -> Key {
        (TableId::new(table.try_into().unwrap()), [0; 32])
    }

    #[test]
    fn a_sample_lasts_until_its_rows_have_changed_by_a_fifth() {
        let cache = Cache::default();
        let start = Instant::now();
        let later = start + RECOUNT_INTERVAL_MIN;
        let sample = Statistics::of_rows(1_000.0);
        cache.insert(key(1), sample.clone(), start..start);
        assert_eq!(cache.get(&key(1), start), Some((sample.clone(), true)));
        for rows in [790.0, 1_210.0] {
            assert!(!cache.confirm(&key(1), rows, later..later));
            assert_eq!(cache.get(&key(1), later), Some((sample.clone(), false)));
        }
        assert!(cache.confirm(&key(1), 1_190.0, later..later));
        assert_eq!(cache.get(&key(1), later), Some((sample, true)));
        assert!(!cache.confirm(&key(1), 1_300.0, later..later), "small changes add up");
    }

    #[test]
    fn a_full_cache_drops_the_oldest_sample() {
        let cache = Cache::default();
        let mut now = Instant::now();
        for table in 0..=SAMPLES_KEPT {
            now += RECOUNT_INTERVAL_MIN;
            cache.insert(key(table), Statistics::of_rows(1.0), now..now);
        }
        cache.forget(&[key(2).0]);
        assert_eq!([0, 1, 2].map(|it| cache.get(&key(it), now).is_some()), [false, true, false]);
        cache.forget(&[]);
        assert!(cache.0.lock().is_empty());
    }
}
