//! The engine on RocksDB: one database per node, one column family per shard generation.

use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use breccia_types::{ShardId, Timestamp};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DBWithThreadMode, MultiThreaded, WriteBatch,
};

use crate::batch::{Pending, ShardBatch};
use crate::claim::Claim;
use crate::engine::{Durability, Engine, MemoryUsage, ShardEngine, WriteStall};
use crate::error::StoreError;
use crate::retention::RetentionRules;
use crate::segments::Purge;
use crate::slots::SlotFilter;

mod backpressure;
mod cursor;
mod damage;
mod directory;
mod export;
mod filter;
mod flush;
mod foreign;
mod gaps;
mod generation;
mod hidden;
mod import;
mod large_rows;
mod levels;
mod memtable;
mod old_versions;
mod open_files;
mod options;
mod options_file;
mod pacing;
mod page_cache;
mod prepared;
mod reclaim;
mod resumable;
mod row_cache;
mod shard;
mod split;
mod stats;
mod steps;
mod strata;
mod survey;
mod table_files;
mod tombstones;
mod torn;
mod verify;
mod wal;
mod wal_check;

pub use foreign::{ForeignDamage, ForeignDatabase, ForeignError};
pub use options::{IfMissing, RocksOptions};
pub use shard::RocksShard;

use damage::KnownDamage;
use directory::{existing_families, open_error};
use filter::Obsolete;
use generation::{Family, Generation};
use options::Tuning;
use pacing::LOAD;
use prepared::PreparedSplit;
use wal::{CheckMode, WriteAheadLog};

pub(crate) use directory::{in_use, refuse_remains};
pub(crate) use open_files::{DatabaseRole, FileShare};
pub(crate) use options::{MANIFEST_ROOM_BYTES, full_compaction};
pub(crate) use pacing::pace_files;
pub(crate) use resumable::{Resumption, resumable_options};
pub(crate) use torn::{SyncMarker, settle_logs};
pub(crate) use verify::verify_family;
pub(crate) use wal::replay_buffer_bytes;
pub(crate) use wal_check::check_logs;

pub(crate) type Database = DBWithThreadMode<MultiThreaded>;

/// Disables RocksDB's performance counters for this thread. The counters are rarely read, and they
/// are a noticeable part of the cost of a short operation.
pub(crate) fn disable_perf_counters() {
    set_perf_stats(PerfStatsLevel::Disable);
}

/// Whether RocksDB is holding back the writes to a database.
pub(crate) fn write_stall(database: &Database) -> WriteStall {
    let property = |name| database.property_int_value(name).ok().flatten().unwrap_or(0);
    WriteStall {
        is_stopped: property("rocksdb.is-write-stopped") > 0,
        delayed_bytes_per_second: property("rocksdb.actual-delayed-write-rate"),
    }
}

/// An open database and the claim on its directory, which is released when the database is closed.
pub(crate) struct OpenDatabase {
    database: Database,
    _claim: Claim,
}

impl OpenDatabase {
    pub(crate) const fn new(database: Database, claim: Claim) -> Self {
        Self { database, _claim: claim }
    }
}

impl Deref for OpenDatabase {
    type Target = Database;

    fn deref(&self) -> &Database {
        &self.database
    }
}

const NODE_FAMILY: &str = "node";

/// The shards of a node, in one RocksDB database.
///
/// Each shard is a column family named `s<shard>.g<generation>`. The node's own records are in the
/// family `node`. The default family is empty, because it cannot be imported.
pub struct RocksEngine {
    // Declared before the database, so that no handle outlives it.
    shards: RwLock<BTreeMap<ShardId, Arc<RocksShard>>>,
    prepared: PreparedSplit,
    /// Looking this handle up would wait for any import that is running.
    node_family: Arc<BoundColumnFamily<'static>>,
    database: Arc<OpenDatabase>,
    tuning: Arc<Tuning>,
    rules: Arc<RetentionRules>,
    path: PathBuf,
    /// The writer for all writes to the database, with or without RocksDB's write-ahead log.
    writer: Arc<WriteAheadLog>,
    /// The last generation of each shard. Locked while a shard is created, imported or removed.
    generations: Mutex<BTreeMap<ShardId, Generation>>,
    resumption: Resumption,
    damage: Arc<KnownDamage>,
    /// The number of writes that are waiting for a flush to free write buffers.
    waiting_writes: AtomicUsize,
    _files: FileShare,
}

impl RocksEngine {
    /// Opens the database in `path`, creating it if there is none.
    ///
    /// # Errors
    /// [`StoreError::InUse`] if another process has the database open; [`StoreError::Io`] or
    /// [`StoreError::Corrupt`] if its log or manifest cannot be read.
    pub fn open(
        path: &Path,
        options: &RocksOptions,
        rules: Arc<RetentionRules>,
    ) -> Result<Self, StoreError> {
        refuse_remains(path, options.new)?;
        let claim = Claim::of(path)?;
        settle_logs(path)?;
        let is_marked = wal::is_marked_damaged(path);
        let strict = if is_marked {
            None
        } else {
            let tuning = Tuning::new(options);
            match Self::open_with(&claim, path, tuning, Arc::clone(&rules), CheckMode::Strict) {
                Err(StoreError::DiskFull { detail } | StoreError::QuotaUsedUp { detail }) => {
                    tracing::error!(%detail, "the disk is full; opening without flushing");
                    let tuning = Tuning::without_flushes(options, path);
                    return Self::open_with(&claim, path, tuning, rules, CheckMode::Strict);
                }
                Err(StoreError::Corrupt { shard, detail }) => Some((shard, detail)),
                opened => return opened,
            }
        };
        wal_check::check_logs(path)?;
        if let Some((_, detail)) = strict {
            tracing::error!(%detail, "a data file is damaged; only its shard is affected");
        }
        Self::open_with(&claim, path, Tuning::new(options), rules, CheckMode::Lenient)
    }

    fn open_with(
        claim: &Claim,
        path: &Path,
        tuning: Tuning,
        rules: Arc<RetentionRules>,
        checks: CheckMode,
    ) -> Result<Self, StoreError> {
        let tuning = Arc::new(tuning);
        let damage = KnownDamage::load(path);
        let mut database_options =
            tuning.database(page_cache::with_file_system(damage.listening_options()?)?);
        database_options.set_paranoid_checks(checks == CheckMode::Strict);
        let mut shards = BTreeMap::new();
        let mut families = Vec::new();
        for name in existing_families(&database_options, path)? {
            let family_options = match Family::parse(&name) {
                Some(family) => {
                    let obsolete = Arc::new(Obsolete::default());
                    shards.insert(family, Arc::clone(&obsolete));
                    tuning.shard_family(Arc::clone(&rules), obsolete)?
                }
                None => tuning.plain_family(),
            };
            families.push(ColumnFamilyDescriptor::new(name, family_options));
        }
        let database = Database::open_cf_descriptors(&database_options, path, families)
            .map_err(|error| open_error(&error, path))?;
        let database = Arc::new(OpenDatabase::new(database, claim.clone()));
        damage.attach(&database);
        let node_family = database.cf_handle(NODE_FAMILY).ok_or_else(|| StoreError::Io {
            operation: "opening the database",
            detail: format!("column family {NODE_FAMILY} is missing"),
        })?;
        // SAFETY: the engine never hands the handle out, and drops it before the database.
        let node_family = unsafe {
            std::mem::transmute::<Arc<BoundColumnFamily<'_>>, Arc<BoundColumnFamily<'static>>>(
                node_family,
            )
        };
        let engine = Self {
            node_family,
            damage,
            shards: RwLock::default(),
            tuning,
            rules,
            path: path.to_owned(),
            writer: Arc::new(WriteAheadLog::new(Arc::clone(&database), path, checks)),
            _files: FileShare::new(DatabaseRole::Data, Arc::clone(&database)),
            database,
            generations: Mutex::default(),
            prepared: PreparedSplit::default(),
            resumption: Resumption::default(),
            waiting_writes: AtomicUsize::new(0),
        };
        engine.settle(shards)?;
        Ok(engine)
    }

    /// Whether a directory already contains a database.
    #[must_use]
    pub fn exists(path: &Path) -> bool {
        path.join("CURRENT").exists()
    }

    fn fill(
        &self,
        batches: &[(ShardId, ShardBatch)],
        shards: &BTreeMap<ShardId, Arc<RocksShard>>,
    ) -> Result<WriteBatch, StoreError> {
        let bytes = batches.iter().flat_map(|(_, batch)| batch.rows()).map(framed_bytes).sum();
        let mut filled = WriteBatch::with_capacity_bytes(bytes);
        for (shard, batch) in batches {
            let opened = shards.get(shard).ok_or(StoreError::NoSuchShard { shard: *shard })?;
            let family = opened.family();
            let before = filled.size_in_bytes();
            opened.note_hidden(batch);
            for bounds in batch.deleted_ranges() {
                filled.delete_range_cf(family, &bounds.lower, &bounds.upper);
            }
            for (key, pending) in batch.rows() {
                match pending {
                    Pending::Put(value) => {
                        opened.note_expiry(key, value);
                        filled.put_cf(family, key, value);
                    }
                    Pending::Delete => filled.delete_cf(family, key),
                    Pending::Merge(operands) => {
                        for operand in operands {
                            filled.merge_cf(family, key, operand);
                        }
                    }
                }
            }
            opened.note_written(batch, filled.size_in_bytes() - before);
        }
        Ok(filled)
    }

    /// Saves each shard's estimate of obsolete bytes for the next start.
    fn record_hidden(&self) -> Result<(), StoreError> {
        let mut records = WriteBatch::default();
        for (shard, opened) in self.shards.read().iter() {
            if let Some(record) = opened.hidden_record() {
                records.put_cf(&self.node_family, hidden::record_name(*shard), record);
            }
        }
        if records.is_empty() {
            return Ok(());
        }
        self.writer.write(&records, Durability::Buffered)
    }
}

impl Engine for RocksEngine {
    fn open_shard(&self, shard: ShardId) -> Result<Arc<dyn ShardEngine>, StoreError> {
        if let Some(opened) = self.shards.read().get(&shard) {
            return Ok(Arc::clone(opened) as Arc<dyn ShardEngine>);
        }
        Ok(self.create(shard)?)
    }

    fn check_export(&self, shard: ShardId, from: &Path) -> Result<(), StoreError> {
        let verify = |path: &Path| verify::verify_file(shard, path, verify::ReadFrom::PageCache);
        import::open_export(shard, from)?.check_bytes(from, &verify)
    }

    fn import_shard(
        &self,
        shard: ShardId,
        from: &Path,
    ) -> Result<Arc<dyn ShardEngine>, StoreError> {
        Ok(self.import(shard, from)?)
    }

    fn prepare_split(&self, parent: ShardId, children: [ShardId; 2]) -> Result<(), StoreError> {
        self.prepare(parent, children)
    }

    fn end_split(&self, parent: ShardId) {
        self.end_preparation(parent);
    }

    fn derive_shard(
        &self,
        shards: (ShardId, ShardId),
        filter: SlotFilter,
        records: ShardBatch,
    ) -> Result<(), StoreError> {
        self.derive(shards, filter, records)
    }

    fn remove_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.remove(shard)
    }

    fn shards(&self) -> Vec<ShardId> {
        self.shards.read().keys().copied().collect()
    }

    fn write(
        &self,
        batches: &[(ShardId, ShardBatch)],
        durability: Durability,
    ) -> Result<(), StoreError> {
        disable_perf_counters();
        let _writing = LOAD.begin_write();
        self.wait_for_write_buffers();
        let shards = self.shards.read();
        let filled = self.fill(batches, &shards)?;
        let opened = || batches.iter().filter_map(|(id, batch)| Some((shards.get(id)?, batch)));
        if durability != Durability::Volatile {
            // After a crash, the write-ahead log replays this batch but not the volatile writes
            // before it. Flush those first, or the shard would not be a prefix of its writes.
            let mut volatile = opened().filter(|(shard, _)| shard.is_volatile());
            volatile.try_for_each(|(shard, _)| shard.flush())?;
        }
        let writes: Vec<_> = opened()
            .map(|(shard, batch)| {
                (shard.rows().begin(batch), shard.segments.begin(batch), shard.gaps.begin(batch))
            })
            .collect();
        self.prepared.note(batches);
        let written = self.writer.write(&filled, durability);
        LOAD.on_written(filled.size_in_bytes());
        self.prepared.note(batches);
        writes.into_iter().for_each(|(rows, _segments, _gaps)| rows.end(&written));
        if durability == Durability::Volatile {
            opened().for_each(|(shard, _)| shard.note_volatile());
        }
        if written.is_ok() {
            opened().for_each(|(shard, _)| shard.adapt_compaction());
        }
        written
    }

    fn prefetch(&self, rows: &[(ShardId, Vec<u8>)]) {
        let Some(shards) = self.shards.try_read() else { return };
        let mut located = Vec::with_capacity(rows.len());
        located
            .extend(rows.iter().filter_map(|(id, key)| Some(shards.get(id)?.rows().locate(key))));
        self.tuning.rows().prefetch(&located);
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.database
            .flush_wal(true)
            .map_err(|error| StoreError::from_rocks(&error, "sync", ShardId::default()))
    }

    fn recover(&self) -> Result<(), StoreError> {
        self.writer.check()?;
        let _hurry = LOAD.hurry();
        let resumed = self.resumption.resume(&self.database).map_err(|error| match error {
            StoreError::CorruptLog { detail } => {
                StoreError::Corrupt { shard: ShardId::default(), detail }
            }
            other => other,
        });
        resumed.inspect_err(|error| self.writer.mark_damaged(error))
    }

    fn is_interrupted(&self) -> bool {
        self.resumption.is_due(&self.database)
    }

    fn write_stall(&self) -> WriteStall {
        let mut stall = write_stall(&self.database);
        stall.is_stopped |= self.waiting_writes.load(Ordering::Relaxed) > 0;
        stall
    }

    fn flush(&self) -> Result<(), StoreError> {
        // Flush all shards, even if one of them fails.
        self.shards.read().values().map(|shard| shard.flush()).fold(Ok(()), Result::and)
    }

    fn cancel_compactions(&self) {
        self.database.disable_manual_compaction();
    }

    fn cache_segments_in(&self, scratch: &Arc<crate::Scratch>) {
        self.tuning.segments.values.store_in(scratch);
    }

    fn trim_segment_cache(&self) {
        self.tuning.segments.values.trim();
    }

    fn purge_segment_cache(&self, expired_by: Timestamp) {
        let mut purge = Purge { written: HashMap::new(), expired_by };
        self.shards.read().values().for_each(|shard| shard.segments.add_to(&mut purge));
        self.tuning.segments.values.purge(purge);
    }

    fn memory(&self) -> MemoryUsage {
        self.tuning.memory()
    }

    fn get_node_record(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let found = self.database.get_cf(&self.node_family, name);
        found
            .map(|value| value.map(Bytes::from))
            .map_err(|error| StoreError::from_rocks(&error, "read", ShardId::default()))
    }

    fn put_node_record(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.put_cf(&self.node_family, name, value);
        self.writer.write(&batch, Durability::Synced)
    }
}

impl Drop for RocksEngine {
    fn drop(&mut self) {
        let _hurry = LOAD.hurry();
        let shards = self.shards.read();
        let volatile = shards.values().filter(|shard| shard.is_volatile());
        if let Err(error) = volatile.map(|shard| shard.flush()).fold(Ok(()), Result::and) {
            tracing::warn!(
                %error,
                "cannot flush the database; unflushed writes will be replayed from the Raft log"
            );
        }
        drop(shards);
        if let Err(error) = self.record_hidden() {
            tracing::debug!(%error, "cannot save the estimates of reclaimable space");
        }
        self.damage.apply();
        self.database.cancel_all_background_work(true);
    }
}

/// Estimates the size of a change in a RocksDB write.
fn framed_bytes((key, pending): (&[u8], &Pending)) -> usize {
    const FRAMING_BYTES: usize = 24;
    FRAMING_BYTES + key.len() + if let Pending::Put(value) = pending { value.len() } else { 0 }
}
