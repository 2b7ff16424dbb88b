//! A cache of frequently read rows, in front of RocksDB. A hit takes one hash lookup, whereas
//! RocksDB searches the write buffers and several files. The absence of a row is cached too.
//!
//! A read never returns an older row than an earlier read did. While a shard is being written,
//! reads bypass the cache, because the new row may already be visible in the database. A read that
//! misses caches the value from the database only if no write to the shard has begun since the miss.
//!
//! Index entries are read in ranges, so they are never cached, and their writes skip the cache. So
//! do the writes to a table of which the replica has never cached a row.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::batch::{Pending, ShardBatch};
use crate::entries;
use crate::error::StoreError;
use crate::key::table_of;

use self::table::{RowKey, RowTable, Stored};

mod table;
#[cfg(test)]
mod tests;

/// The capacity that shares one lock. Readers of a partition wait while its table grows.
const PARTITION_BYTES: usize = 1 << 20;
/// The number of written rows that are prefetched together.
const PREFETCHED_ROWS: usize = 32;

/// The cached rows of all shards of a node, within one size limit.
pub(super) struct RowCache {
    /// At least one partition.
    partitions: Box<[Mutex<RowTable>]>,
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
    /// The [`table_bit`] of each row that was ever cached. A reader sets it before it checks
    /// `writes`, and a writer reads it after it changes `writes`. These accesses are sequentially
    /// consistent, so at least one of the two notices the other.
    tables: AtomicU64,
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

/// Permission to cache a row, which is valid until the shard is written.
pub(super) struct Placeholder<'a> {
    rows: &'a ShardRowCache,
    /// The shard's write counter at the time of the miss.
    writes: u64,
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

/// A row's key, and the partition that may cache it.
pub(super) struct LocatedRow<'a> {
    partition: &'a Mutex<RowTable>,
    key: RowKey<'a>,
}

impl RowCache {
    /// Creates a cache with a capacity of `bytes`.
    pub(super) fn new(bytes: usize) -> Self {
        let count = (bytes / PARTITION_BYTES).max(1);
        let partitions = (0..count).map(|_| Mutex::new(RowTable::new(bytes / count))).collect();
        Self { partitions, hasher: RandomState::new(), eras: AtomicU64::default() }
    }

    /// Returns the size of the cached rows, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.partitions.iter().map(|rows| rows.lock().bytes() as u64).sum()
    }

    fn next_era(&self) -> u64 {
        self.eras.fetch_add(1, Ordering::Relaxed)
    }

    /// Starts loading rows into the CPU caches, so that their lookups wait for memory together
    /// rather than one after another.
    pub(super) fn prefetch(&self, rows: &[LocatedRow<'_>]) {
        rows.iter().for_each(|row| row.partition.lock().prefetch_slots(row.key.hash));
        rows.iter().for_each(|row| row.partition.lock().prefetch_row(row.key.hash));
    }

    #[expect(clippy::indexing_slicing, reason = "the index is scaled to the length")]
    #[expect(clippy::cast_possible_truncation, reason = "each half of the hash has its own use")]
    fn locate<'a>(&'a self, era: u64, raw: &'a [u8]) -> LocatedRow<'a> {
        let hash = self.hasher.hash_one((era, raw));
        let partition = ((hash >> 32) * self.partitions.len() as u64) >> 32;
        let key = RowKey { era, raw, hash: hash as u32 };
        LocatedRow { partition: &self.partitions[partition as usize], key }
    }
}

impl ShardRowCache {
    pub(super) fn new(cache: &Arc<RowCache>) -> Self {
        Self {
            cache: Arc::clone(cache),
            era: AtomicU64::new(cache.next_era()),
            writes: AtomicU64::default(),
            tables: AtomicU64::default(),
        }
    }

    /// Looks up a row by its raw key. Never waits for another reader or writer of the database.
    pub(super) fn find(&self, key: &[u8]) -> RowLookup<'_> {
        let writes = self.writes.load(Ordering::Acquire);
        if under_way(writes) > 0 || entries::is_entry(key) {
            return RowLookup::Nothing;
        }
        let LocatedRow { partition, key } = self.locate(key);
        match partition.lock().get(key) {
            Some(Stored::Value(value)) => RowLookup::Value(Bytes::copy_from_slice(value)),
            Some(Stored::Absent) => RowLookup::Absent,
            None => RowLookup::Placeholder(Placeholder { rows: self, writes }),
        }
    }

    /// Returns a number that changes whenever a write begins, or `None` during a write.
    pub(super) fn version(&self) -> Option<u64> {
        Some(self.writes.load(Ordering::SeqCst)).filter(|writes| under_way(*writes) == 0)
    }

    pub(super) fn locate<'a>(&'a self, key: &'a [u8]) -> LocatedRow<'a> {
        self.cache.locate(self.era.load(Ordering::Acquire), key)
    }

    /// Starts a write. Must be called before any part of the write is visible in the database.
    pub(super) fn begin<'a>(&'a self, batch: &'a ShardBatch) -> RowCacheWrite<'a> {
        let writes = self.writes.fetch_add(BEGUN + 1, Ordering::SeqCst) + BEGUN + 1;
        RowCacheWrite { rows: self, batch, writes }
    }

    /// Updates the cached rows of a batch, and removes those whose new value cannot be cached.
    fn replace(&self, batch: &ShardBatch) {
        let tables = self.tables.load(Ordering::SeqCst);
        let located: Vec<_> = cacheable(batch, tables).map(|(key, _)| self.locate(key)).collect();
        let mut changes = cacheable(batch, tables).map(|(_, pending)| pending);
        for rows in located.chunks(PREFETCHED_ROWS) {
            self.cache.prefetch(rows);
            for (LocatedRow { partition, key }, pending) in rows.iter().zip(&mut changes) {
                match pending {
                    Pending::Put(value) => partition.lock().update(*key, value),
                    Pending::Delete | Pending::Merge(_) => partition.lock().remove(*key),
                }
            }
        }
    }

    fn remove(&self, batch: &ShardBatch) {
        let rows = cacheable(batch, self.tables.load(Ordering::SeqCst));
        for LocatedRow { partition, key } in rows.map(|(key, _)| self.locate(key)) {
            partition.lock().remove(key);
        }
    }
}

impl RowCacheWrite<'_> {
    /// Ends the write. Must be called after the write is visible in the database, and before it is
    /// acknowledged.
    pub(super) fn end(self, written: &Result<(), StoreError>) {
        let Self { rows, batch, writes } = self;
        if !batch.deleted_ranges().iter().all(entries::contain) {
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

fn cacheable(batch: &ShardBatch, tables: u64) -> impl Iterator<Item = (&[u8], &Pending)> {
    batch.rows().filter(move |(key, _)| tables & table_bit(key) != 0 && !entries::is_entry(key))
}

/// Returns the bit for the table of a raw key, which other tables may share.
fn table_bit(raw: &[u8]) -> u64 {
    1_u64 << table_of(raw).map_or(0, |table| table.get() % u64::BITS)
}

const fn under_way(writes: u64) -> u64 {
    writes % BEGUN
}

impl Placeholder<'_> {
    /// Caches the value read from the database, unless a write has begun since the miss.
    pub(super) fn fill(self, key: &[u8], value: Option<&[u8]>) {
        let bit = table_bit(key);
        if self.rows.tables.load(Ordering::SeqCst) & bit == 0 {
            self.rows.tables.fetch_or(bit, Ordering::SeqCst);
        }
        let LocatedRow { partition, key } = self.rows.locate(key);
        let mut partition = partition.lock();
        // A write that begins after this check needs the lock to end, so it finds the row.
        if self.rows.writes.load(Ordering::SeqCst) == self.writes {
            partition.insert(key, value);
        }
    }
}
