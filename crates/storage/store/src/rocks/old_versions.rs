//! Tracks how much of a shard's files is versions that retention hides, now or later.
//!
//! Such versions carry no expiry: it follows from the newer versions and from the table's settings.
//! So each table with a retention is sampled, and sampled again only after it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, Timestamp};
use parking_lot::Mutex;

use crate::batch::ShardBatch;
use crate::engine::Bounds;
use crate::error::StoreError;
use crate::key;
use crate::retention::RetentionRules;

use super::shard::RocksShard;
use super::strata::disk_bytes;

mod sample;

pub(super) use sample::is_same_row;

/// Sampling skips one check for each such span that it took, which bounds its share of a core.
const SAMPLING_TIME_PER_CHECK: Duration = Duration::from_millis(500);
/// A table is compacted only if its hidden bytes exceed its size divided by this.
const TABLE_DIVISOR: u64 = 16;

/// The estimates of the old versions in one shard.
pub(super) struct OldVersions {
    rules: Arc<RetentionRules>,
    /// Tables written since they were sampled. Separate, so that writes never wait for sampling.
    written: Mutex<BTreeSet<TableId>>,
    state: Mutex<SamplingState>,
}

#[derive(Default)]
struct SamplingState {
    tables: BTreeMap<TableId, Estimate>,
    checks_to_skip: u128,
    backoff: Backoff,
}

struct Estimate {
    retention: Retention,
    disk_bytes: u64,
    schedule: sample::Schedule,
}

/// Spaces out compactions that do not reduce the estimate, as an estimate can be wrong.
#[derive(Debug, Default)]
struct Backoff {
    /// The estimate that led to the last compaction, and the bytes written since then.
    hidden: u64,
    written: u64,
    /// How many checks have passed since then, and how many must.
    waited: u64,
    pause: u64,
}

impl OldVersions {
    pub(super) fn new(rules: Arc<RetentionRules>) -> Self {
        Self { rules, written: Mutex::default(), state: Mutex::default() }
    }

    /// Notes which tables a batch writes.
    pub(super) fn note(&self, batch: &ShardBatch) {
        let rules = self.rules.all();
        if rules.is_empty() {
            return;
        }
        let mut previous = None;
        for table in batch.rows().filter_map(|(raw, _)| key::table_of(raw)) {
            if previous.replace(table) != Some(table) && rules.contains_key(&table) {
                self.written.lock().insert(table);
            }
        }
    }

    /// Samples the tables that have changed.
    pub(super) fn refresh(&self, shard: &RocksShard) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.checks_to_skip > 0 {
            state.checks_to_skip -= 1;
            return Ok(());
        }
        let (started, rules) = (Instant::now(), Arc::clone(&self.rules.all()));
        let written = std::mem::take(&mut *self.written.lock());
        state.tables.retain(|table, _| rules.contains_key(table) && !written.contains(table));
        for (table, rule) in rules.iter() {
            let (bounds, retention) = (bounds_of(*table), rule.retention);
            let disk_bytes = disk_bytes(shard, &bounds)?;
            let known = state.tables.get(table).map(|known| (known.retention, known.disk_bytes));
            if known != Some((retention, disk_bytes)) {
                let schedule = sample::schedule(shard, &bounds, retention)?;
                state.tables.insert(*table, Estimate { retention, disk_bytes, schedule });
            }
        }
        state.checks_to_skip = started.elapsed().as_millis() / SAMPLING_TIME_PER_CHECK.as_millis();
        Ok(())
    }

    /// The bytes that are hidden at a time.
    pub(super) fn hidden_bytes(&self, now: Timestamp) -> u64 {
        self.state.lock().tables.values().map(|table| table.hidden_bytes(now)).sum()
    }

    /// The tables to compact, if at least `worth` bytes are hidden. `written` is the number of
    /// bytes written to the shard since the last call.
    pub(super) fn reclaimable(&self, now: Timestamp, worth: u64, written: u64) -> Vec<Bounds> {
        let hidden = self.hidden_bytes(now);
        let mut state = self.state.lock();
        if !state.backoff.is_due(hidden, worth, written) {
            return Vec::new();
        }
        // The compaction makes their estimates obsolete.
        let due = state
            .tables
            .extract_if(.., |_, table| table.hidden_bytes(now) > table.disk_bytes / TABLE_DIVISOR);
        due.map(|(table, _)| bounds_of(table)).collect()
    }

    /// A compaction failed, which says nothing about the estimate.
    pub(super) fn on_failed_compaction(&self) {
        self.state.lock().backoff = Backoff::default();
    }
}

impl Estimate {
    fn hidden_bytes(&self, now: Timestamp) -> u64 {
        self.schedule.iter().filter(|(from, _)| *from <= now).map(|(_, bytes)| bytes).sum()
    }
}

impl Backoff {
    /// Whether to compact at this check.
    fn is_due(&mut self, hidden: u64, worth: u64, written: u64) -> bool {
        self.written = self.written.saturating_add(written);
        self.waited += 1;
        if hidden < worth {
            return false;
        }
        let has_changed = hidden.abs_diff(self.hidden).max(self.written) >= worth / 2;
        if !has_changed && self.waited < self.pause {
            return false;
        }
        let pause = if has_changed { 1 } else { self.pause.saturating_mul(4) };
        *self = Self { hidden, written: 0, waited: 0, pause };
        true
    }
}

fn bounds_of(table: TableId) -> Bounds {
    key::bounds_of_prefix(table, RowKind::Versioned, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_that_free_nothing_become_rare_until_something_changes() {
        let mut backoff = Backoff::default();
        assert!(!backoff.is_due(99, 100, 0));
        let due: Vec<_> = (0..1_000).filter(|_| backoff.is_due(100, 100, 0)).collect();
        assert_eq!(due, [0, 1, 5, 21, 85, 341]);
        assert!(backoff.is_due(100, 100, 50), "much was written");
        assert!(backoff.is_due(200, 100, 0), "more is hidden");
    }
}
