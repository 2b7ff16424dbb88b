//! Tracks how much of a shard is deleted, overwritten or expired, and reclaims that space.

use std::sync::atomic::Ordering;

use breccia_types::Timestamp;

use super::RocksShard;
use crate::batch::{Pending, ShardBatch, Sweep};
use crate::engine::{Bounds, ShardEngine};
use crate::error::StoreError;
use crate::rocks::export::count_of;
use crate::rocks::levels::Levels;
use crate::rocks::reclaim::Expiries;
use crate::rocks::survey::survey;
use crate::rocks::{flush, steps};
use crate::row;

/// The minimum size of a shard's files, or of its expired rows, for requesting a compaction.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;
/// A compaction is requested when expired bytes reach the size of the files divided by this.
const RECLAIM_DIVISOR: u64 = 4;
/// A compaction is requested when hidden versions reach the size of the files divided by this.
const OLD_VERSIONS_DIVISOR: u64 = 5;
/// A shard is idle if the bytes written between two checks are below its size divided by this.
const REST_DIVISOR: u64 = 64;
/// A shard is busy if the bytes written between two checks exceed its size divided by this. RocksDB
/// then soon compacts the shard on its own.
const BUSY_DIVISOR: u64 = 16;

impl RocksShard {
    /// Records the expiry of a row that is about to be written.
    pub(in crate::rocks) fn note_expiry(&self, key: &[u8], stored: &[u8]) {
        if let Ok(head) = row::decode_head(stored)
            && let Some(expires_at) = head.expires_at
        {
            let bytes = u64::try_from(key.len() + stored.len()).unwrap_or(u64::MAX);
            self.expiries.lock().note(expires_at, bytes);
        }
    }

    /// Records the size of a write that is about to be made.
    pub(in crate::rocks) fn note_written(&self, batch: &ShardBatch, bytes: usize) {
        self.written.fetch_add(u64::try_from(bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
        let mut recent = self.recent.lock();
        recent.note(batch.len(), bytes);
        recent.note_sweep(batch.sweep());
    }

    /// Changes the compaction options if the kind of the written rows has changed.
    pub(in crate::rocks) fn adapt_compaction(&self) {
        if let Some(size) = self.recent.lock().take_change() {
            size.apply(self);
        }
    }

    /// Records the rows that a batch is about to delete or overwrite.
    pub(in crate::rocks) fn note_hidden(&self, batch: &ShardBatch) {
        self.hidden.lock().note(batch);
        self.old_versions.note(batch);
        let has_ranges = !batch.deleted_ranges().is_empty();
        if has_ranges {
            let mut deleted = self.deleted.lock();
            batch.deleted_ranges().iter().for_each(|range| deleted.note(range));
        }
        if has_ranges || batch.rows().any(|(_, pending)| *pending == Pending::Delete) {
            self.has_deletions.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the estimate of obsolete bytes to save for the next start, if it has changed
    /// significantly.
    pub(in crate::rocks) fn hidden_record(&self) -> Option<Vec<u8>> {
        self.hidden.lock().take_record(self.name)
    }

    /// Restores the saved estimate of obsolete bytes.
    pub(in crate::rocks) fn recall_hidden(&self, record: &[u8]) {
        self.hidden.lock().recall(self.name, record);
    }

    /// Records whether the files that the shard was imported from contain deletions.
    pub(in crate::rocks) fn note_imported(&self) {
        let name = "rocksdb.aggregated-table-properties";
        let properties = self.database.property_value_cf(&self.family, name).ok().flatten();
        let properties = properties.unwrap_or_default();
        let holds = |what| count_of(&properties, what).is_some_and(|count| count > 0);
        self.has_deletions.store(holds("deletions"), Ordering::Relaxed);
        if holds("range deletions") {
            self.deleted.lock().note(&Bounds::all());
        }
    }

    /// See [`ShardEngine::reclaimable`].
    pub(super) fn ranges_worth_compacting(&self, now: Timestamp) -> Vec<Bounds> {
        if let Err(error) = self.sample() {
            tracing::warn!(shard = %self.name.shard, %error, "cannot estimate when rows expire");
        }
        let held = self.usage().disk_bytes;
        let written = self.written.swap(0, Ordering::Relaxed);
        if written <= RECLAIM_BYTES_MIN {
            // A sweep that is canceled or paused has no last part.
            self.recent.lock().note_sweep(Sweep { bytes: 0, is_last: true });
            self.adapt_compaction();
        }
        let worth = RECLAIM_BYTES_MIN.max(held / RECLAIM_DIVISOR);
        if self.expiries.lock().expired_bytes(now) >= worth {
            return vec![Bounds::all()];
        }
        if held < RECLAIM_BYTES_MIN {
            return Vec::new();
        }
        let worth = RECLAIM_BYTES_MIN.max(held / OLD_VERSIONS_DIVISOR);
        let mut ranges = self.old_versions.reclaimable(now, worth, written);
        ranges.extend(self.deleted.lock().all());
        if !ranges.is_empty() || written == 0 && self.is_tidy.load(Ordering::Relaxed) {
            return ranges;
        }
        let is_at_rest = written <= RECLAIM_BYTES_MIN.max(held / REST_DIVISOR);
        let levels = Levels::of(self);
        let is_busy = written > RECLAIM_BYTES_MIN.max(held / BUSY_DIVISOR);
        let hidden = self.hidden.lock().look(levels.average_bytes());
        // RocksDB would not compact a shard of large rows for a long time, unless it is busy.
        let is_left_alone = is_at_rest || !is_busy && self.recent.lock().are_large();
        let may_hide_much = levels.may_hide_much(is_left_alone, if is_busy { 0 } else { hidden });
        self.is_tidy.store(is_at_rest && !may_hide_much, Ordering::Relaxed);
        if may_hide_much { vec![Bounds::all()] } else { Vec::new() }
    }

    /// See [`ShardEngine::compact`].
    pub(super) fn compact_in_steps(&self, range: &Bounds) {
        // Reset first, so that deletions made during the compaction count toward the next one.
        self.deleted.lock().forget(range);
        let (horizon, mut may_overlap) = (self.obsolete.expired_by(), false);
        if *range == Bounds::all() {
            may_overlap = self.is_any_compaction_running();
            self.has_deletions.store(false, Ordering::Relaxed);
            self.hidden.lock().on_compaction();
            self.expiries.lock().forget_expired(horizon);
        }
        let failures = flush::background_failures(&self.database);
        steps::compact(self, range);
        // RocksDB reports only that some job failed, not whether it was this compaction. In that
        // case, recover the estimates that were reset above from the files.
        if flush::background_failures(&self.database) != failures {
            *self.expiries.lock() = Expiries::default();
            self.is_surveyed.store(false, Ordering::Relaxed);
            self.is_tidy.store(false, Ordering::Relaxed);
            self.old_versions.on_failed_compaction();
        } else if may_overlap && let Ok(found) = survey(self) {
            // A compaction that RocksDB began before the horizon advanced keeps expired rows, and
            // its new files were not rewritten. Count those rows again for the next check.
            self.expiries.lock().absorb(found.only_expired(horizon));
        }
    }

    /// Whether RocksDB is compacting any shard of the node.
    fn is_any_compaction_running(&self) -> bool {
        let running = self.database.property_int_value("rocksdb.num-running-compactions");
        running.ok().flatten() != Some(0)
    }

    /// Brings the estimates of expiring rows and old versions up to date.
    fn sample(&self) -> Result<(), StoreError> {
        if !self.is_surveyed.load(Ordering::Relaxed) {
            let found = survey(self)?;
            self.expiries.lock().absorb(found);
            self.is_surveyed.store(true, Ordering::Relaxed);
        }
        self.old_versions.refresh(self)
    }
}
