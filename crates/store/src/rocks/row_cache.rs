//! A cache of frequently read rows, in front of RocksDB. A hit takes one hash lookup, whereas a
//! search in a write buffer takes twenty steps that each miss the CPU caches. The absence of a row
//! is cached too.
//!
//! A read never returns an older row than an earlier read did. While a shard is being written,
//! reads bypass the cache, because the new row may already be visible in the database. A read that
//! misses inserts a placeholder for the value that it then reads from the database. A write removes
//! the placeholders of its rows, because their readers may have read the database before the write.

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

/// The approximate fixed overhead of a cached row, in bytes.
const OVERHEAD_BYTES: usize = 96;
/// A row's size divided by this is added to its weight, to account for the allocator's size
/// classes.
const OVERHEAD_DIVISOR: usize = 8;
/// The capacity that shares one lock. Such a partition is cleaned up as a whole while readers wait.
const LOCKED_BYTES: usize = 1 << 20;
/// The largest cached value. For larger values, the lookup is a small part of the cost of a read.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The cached rows of all shards of a node, within one size limit.
pub(super) struct RowCache {
    /// The rows by hash. Two rows with the same hash cannot be cached at the same time.
    rows: Cache<u64, CachedRow, RowWeighter>,
    hasher: RandomState,
    eras: AtomicU64,
}

/// One shard's view of the row cache.
pub(super) struct ShardRowCache {
    cache: Arc<RowCache>,
    /// A number that is unique among this node's shards. Changing it invalidates all of the shard's
    /// cached rows.
    era: AtomicU64,
    /// The number of writes that have started, times [`BEGUN`], plus the number in progress.
    writes: AtomicU64,
}

/// The increment that counts one started write.
const BEGUN: u64 = 1 << 16;

/// The result of a lookup in the row cache.
pub(super) enum RowLookup<'a> {
    /// The value.
    Value(Bytes),
    /// The database has no such row.
    Absent,
    /// A miss. The caller may fill the placeholder with the value from the database.
    Placeholder(Placeholder<'a>),
    /// A miss, and the row cannot be cached at the moment.
    Nothing,
}

/// A placeholder for a row, which is valid until the row is written.
pub(super) struct Placeholder<'a> {
    guard: PlaceholderGuard<'a, u64, CachedRow, RowWeighter, DefaultHashBuilder, Lifecycle>,
    era: u64,
}

/// A write in progress. If it is dropped without a call to `end`, the shard's reads bypass the
/// cache from then on.
#[must_use]
pub(super) struct RowCacheWrite<'a> {
    rows: &'a ShardRowCache,
    batch: &'a ShardBatch,
    /// The shard's write counter just after this write started.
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
struct RowWeighter;

type Lifecycle = DefaultLifecycle<u64, CachedRow>;

impl RowCache {
    /// Creates a cache with a capacity of `bytes`.
    #[expect(clippy::expect_used, reason = "building cannot fail once the capacity is set")]
    pub(super) fn new(bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(bytes / LOCKED_BYTES)
            .weight_capacity(u64::try_from(bytes).unwrap_or(u64::MAX))
            .build()
            .expect("a capacity");
        let (hasher, lifecycle) = (DefaultHashBuilder::default(), Lifecycle::default());
        Self {
            rows: Cache::with_options(options, RowWeighter, hasher, lifecycle),
            hasher: RandomState::new(),
            eras: AtomicU64::default(),
        }
    }

    /// Returns the size of the cached rows, in bytes.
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

impl ShardRowCache {
    pub(super) fn new(cache: &Arc<RowCache>) -> Self {
        Self {
            cache: Arc::clone(cache),
            era: AtomicU64::new(cache.next_era()),
            writes: AtomicU64::default(),
        }
    }

    /// Looks up a row by its raw key. Never waits for another reader or writer of the database.
    pub(super) fn find(&self, key: &[u8]) -> RowLookup<'_> {
        if under_way(self.writes.load(Ordering::Acquire)) > 0 {
            return RowLookup::Nothing;
        }
        let era = self.era.load(Ordering::Acquire);
        let hash = self.cache.hash(era, key);
        match self.cache.rows.get_value_or_guard(&hash, Some(Duration::ZERO)) {
            GuardResult::Value(row) => row.into_found(era, key),
            GuardResult::Guard(guard) => RowLookup::Placeholder(Placeholder { guard, era }),
            GuardResult::Timeout => RowLookup::Nothing,
        }
    }

    /// Starts a write. Must be called before any part of the write is visible in the database.
    pub(super) fn begin<'a>(&'a self, batch: &'a ShardBatch) -> RowCacheWrite<'a> {
        let writes = self.writes.fetch_add(BEGUN + 1, Ordering::AcqRel) + BEGUN + 1;
        RowCacheWrite { rows: self, batch, writes }
    }

    /// Updates the cached rows of a batch, and removes those whose new value cannot be cached.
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

impl RowCacheWrite<'_> {
    /// Ends the write. Must be called after the write is visible in the database, and before it is
    /// acknowledged.
    pub(super) fn end(self, written: &Result<(), StoreError>) {
        let Self { rows, batch, writes } = self;
        if !batch.deleted_ranges().is_empty() {
            rows.era.store(rows.cache.next_era(), Ordering::Release);
        }
        let replaces = written.is_ok() && under_way(writes) == 1;
        if replaces {
            rows.replace(batch);
        }
        // With concurrent writes, the cache cannot know which one the database applied last.
        if !replaces || rows.writes.load(Ordering::Acquire) != writes {
            rows.remove(batch);
        }
        rows.writes.fetch_sub(1, Ordering::AcqRel);
    }
}

const fn under_way(writes: u64) -> u64 {
    writes % BEGUN
}

impl Placeholder<'_> {
    /// Caches the value read from the database, unless a write has removed the placeholder.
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

    /// Converts the entry to a lookup result, which is a miss if it belongs to another row with the
    /// same hash.
    fn into_found(self, era: u64, key: &[u8]) -> RowLookup<'static> {
        let start = self.key_bytes as usize;
        let is_it = self.era == era && self.bytes.get(..start) == Some(key);
        match (is_it, self.is_absent) {
            (false, _) => RowLookup::Nothing,
            (true, true) => RowLookup::Absent,
            (true, false) => {
                let mut value = Bytes::from_owner(self.bytes);
                value.advance(start);
                RowLookup::Value(value)
            }
        }
    }
}

impl Weighter<u64, CachedRow> for RowWeighter {
    fn weight(&self, _hash: &u64, row: &CachedRow) -> u64 {
        let bytes = row.bytes.len();
        u64::try_from(bytes + bytes / OVERHEAD_DIVISOR + OVERHEAD_BYTES).unwrap_or(u64::MAX)
    }
}
