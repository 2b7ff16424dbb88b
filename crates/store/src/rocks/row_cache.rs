//! Rows that are read often, beside RocksDB: one look into a table finds them, where a write buffer
//! takes twenty steps, each of which misses the processor's caches. That a row is absent is kept, too.
//!
//! A read never finds a row older than one that was seen before. While a shard is written to,
//! nobody looks here: the new row may be seen in the database already. And who found nothing here
//! keeps a place for what the database has; a write takes the places of its rows away, because who
//! holds them may have read the database before it.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult, PlaceholderGuard};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use crate::batch::{Pending, ShardBatch};
use crate::error::StoreError;

#[cfg(test)]
mod tests;

/// What a row takes beside its bytes, roughly.
const OVERHEAD_BYTES: usize = 96;
/// And one part of so many of its bytes, because memory is given out in sizes that differ by that.
const OVERHEAD_DIVISOR: usize = 8;
/// What is under one lock. It is tidied up as a whole, while readers wait.
const LOCKED_BYTES: usize = 1 << 20;
/// Larger values are not kept: finding them is little of what reading them costs.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The rows of all shards of a node, within one bound.
pub(super) struct RowCache {
    /// By a hash. Two rows of one hash take turns.
    rows: Cache<u64, CachedRow, Weight>,
    hasher: RandomState,
    eras: AtomicU64,
}

/// The rows of one shard.
pub(super) struct ShardRows {
    cache: Arc<RowCache>,
    /// Of this node's shards only this one has it. Rows of an earlier era are gone.
    era: AtomicU64,
    /// How many writes have begun, times [`BEGUN`], and how many of them are under way.
    writes: AtomicU64,
}

/// One write in the count of those that have begun.
const BEGUN: u64 = 1 << 16;

/// What a look found.
pub(super) enum Found<'a> {
    /// The value.
    Value(Bytes),
    /// That the database has no such row.
    Absent,
    /// Nothing. What the database has may be put here.
    Place(Place<'a>),
    /// Nothing, and nothing may be put here now.
    Nothing,
}

/// A place for a row, until that is written to.
pub(super) struct Place<'a> {
    guard: PlaceholderGuard<'a, u64, CachedRow, Weight, DefaultHashBuilder, Lifecycle>,
    era: u64,
}

/// A write that is under way. If this is dropped before its end, the shard's rows are no longer
/// looked up here.
#[must_use]
pub(super) struct Write<'a> {
    rows: &'a ShardRows,
    batch: &'a ShardBatch,
    /// The shard's writes when it had begun.
    writes: u64,
}

#[derive(Clone)]
struct CachedRow {
    era: u64,
    key_bytes: u32,
    is_absent: bool,
    /// The raw key, then the value.
    bytes: Arc<[u8]>,
}

#[derive(Clone)]
struct Weight;

type Lifecycle = DefaultLifecycle<u64, CachedRow>;

impl RowCache {
    /// For so many bytes of rows at most.
    #[expect(clippy::expect_used, reason = "options that have a capacity are complete")]
    pub(super) fn new(bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(bytes / LOCKED_BYTES)
            .weight_capacity(u64::try_from(bytes).unwrap_or(u64::MAX))
            .build()
            .expect("a capacity");
        let (hasher, lifecycle) = (DefaultHashBuilder::default(), Lifecycle::default());
        Self {
            rows: Cache::with_options(options, Weight, hasher, lifecycle),
            hasher: RandomState::new(),
            eras: AtomicU64::default(),
        }
    }

    /// What the rows take, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.rows.weight()
    }

    fn next_era(&self) -> u64 {
        self.eras.fetch_add(1, Ordering::Relaxed)
    }

    fn hash(&self, era: u64, key: &[u8]) -> u64 {
        self.hasher.hash_one((era, key))
    }
}

impl ShardRows {
    pub(super) fn new(cache: &Arc<RowCache>) -> Self {
        Self {
            cache: Arc::clone(cache),
            era: AtomicU64::new(cache.next_era()),
            writes: AtomicU64::default(),
        }
    }

    /// Looks a row up by its raw key. Waits for nobody who reads or writes the database.
    pub(super) fn find(&self, key: &[u8]) -> Found<'_> {
        if under_way(self.writes.load(Ordering::Acquire)) > 0 {
            return Found::Nothing;
        }
        let era = self.era.load(Ordering::Acquire);
        let hash = self.cache.hash(era, key);
        match self.cache.rows.get_value_or_guard(&hash, Some(Duration::ZERO)) {
            GuardResult::Value(row) => row.into_found(era, key),
            GuardResult::Guard(guard) => Found::Place(Place { guard, era }),
            GuardResult::Timeout => Found::Nothing,
        }
    }

    /// Begins a write: before the database may show anything of it.
    pub(super) fn begin<'a>(&'a self, batch: &'a ShardBatch) -> Write<'a> {
        let writes = self.writes.fetch_add(BEGUN + 1, Ordering::AcqRel) + BEGUN + 1;
        Write { rows: self, batch, writes }
    }

    /// Gives those rows of a batch that are here their new values, and removes what has none.
    fn replace(&self, batch: &ShardBatch) {
        let RowCache { rows, .. } = self.cache.as_ref();
        let era = self.era.load(Ordering::Acquire);
        for (key, pending) in batch.rows() {
            let hash = self.cache.hash(era, key);
            let row = match pending {
                Pending::Put(value) if rows.contains_key(&hash) => {
                    CachedRow::new(era, key, Some(value))
                }
                _ => None,
            };
            if row.is_none_or(|row| rows.replace(hash, row, true).is_err()) {
                rows.remove(&hash);
            }
        }
    }

    fn remove(&self, batch: &ShardBatch) {
        let era = self.era.load(Ordering::Acquire);
        for (key, _) in batch.rows() {
            self.cache.rows.remove(&self.cache.hash(era, key));
        }
    }
}

impl Write<'_> {
    /// Ends it: after the database shows it, and before anybody is told.
    pub(super) fn end(self, written: &Result<(), StoreError>) {
        let Self { rows, batch, writes } = self;
        if !batch.deleted_ranges().is_empty() {
            rows.era.store(rows.cache.next_era(), Ordering::Release);
        }
        let replaces = written.is_ok() && under_way(writes) == 1;
        if replaces {
            rows.replace(batch);
        }
        // Of two writes at once, nobody here knows which one the database took last.
        if !replaces || rows.writes.load(Ordering::Acquire) != writes {
            rows.remove(batch);
        }
        rows.writes.fetch_sub(1, Ordering::AcqRel);
    }
}

const fn under_way(writes: u64) -> u64 {
    writes % BEGUN
}

impl Place<'_> {
    /// Puts what the database has here, if the place is still there.
    pub(super) fn fill(self, key: &[u8], value: Option<&[u8]>) {
        if let Some(row) = CachedRow::new(self.era, key, value) {
            let _ = self.guard.insert(row);
        }
    }
}

impl CachedRow {
    fn new(era: u64, key: &[u8], value: Option<&[u8]>) -> Option<Self> {
        let (is_absent, value) = (value.is_none(), value.unwrap_or_default());
        let key_bytes = u32::try_from(key.len()).ok()?;
        let is_kept = value.len() <= VALUE_BYTES_MAX;
        is_kept.then(|| Self { era, key_bytes, is_absent, bytes: [key, value].concat().into() })
    }

    /// What it says, if it is about this row and not another one with the same hash.
    fn into_found(self, era: u64, key: &[u8]) -> Found<'static> {
        let start = self.key_bytes as usize;
        let is_it = self.era == era && self.bytes.get(..start) == Some(key);
        match (is_it, self.is_absent) {
            (false, _) => Found::Nothing,
            (true, true) => Found::Absent,
            (true, false) => {
                let mut value = Bytes::from_owner(self.bytes);
                value.advance(start);
                Found::Value(value)
            }
        }
    }
}

impl Weighter<u64, CachedRow> for Weight {
    fn weight(&self, _hash: &u64, row: &CachedRow) -> u64 {
        let bytes = row.bytes.len();
        u64::try_from(bytes + bytes / OVERHEAD_DIVISOR + OVERHEAD_BYTES).unwrap_or(u64::MAX)
    }
}
