//! The log's database on RocksDB.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use breccia_types::ShardId;
use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRawIteratorWithThreadMode, DBRecoveryMode, FlushOptions, Options, ReadOptions, WriteBatch,
    WriteOptions,
};

use super::reserve::Reserve;
use super::{LogOp, LogRow, LogStore, ScanLimits, range_size};
use crate::claim::Claim;
use crate::engine::{Bounds, Durability, Usage, WriteStall};
use crate::error::StoreError;
use crate::rocks::{
    Database, DatabaseRole, FileShare, IfMissing, MANIFEST_ROOM_BYTES, OpenDatabase, Resumption,
    SyncMarker, check_logs, disable_perf_counters, full_compaction, in_use, pace_files,
    refuse_remains, replay_buffer_bytes, resumable_options, settle_logs, verify_family,
    write_stall,
};

const MEBIBYTE: usize = 1 << 20;
const FAMILY: &str = "log";
const OPEN: &str = "opening the log";
/// Write buffers, the active one included. Writes stall when all are full.
const WRITE_BUFFERS: i32 = 4;
/// The number of buffers that are flushed together, so that entries deleted by a later buffer never
/// reach a file.
const WRITE_BUFFERS_MERGED: i32 = 2;
/// A generous estimate of the overhead of each change in a write, in bytes.
const FRAMING_BYTES: usize = 64;
const BLOCK_BYTES: usize = 32 << 10;
/// The size from which a record is stored in a blob file.
const BLOB_BYTES_MIN: u64 = 512;
/// `BlobGarbageCollectionPolicy::kForce`.
const FORCE_BLOB_COLLECTION: i32 = 0;
/// Once this many bytes are unflushed and [`TIDY_AFTER`] has passed, the write buffers are flushed
/// even if they are not full, so that the write-ahead files can be removed.
const UNFLUSHED_BYTES_MAX: u64 = 16 * MEBIBYTE as u64;
const TIDY_AFTER: Duration = Duration::from_secs(60);
/// The files are compacted when they exceed twice the live bytes by this much and the log is nearly
/// idle.
const FILE_BYTES_MAX: u64 = 16 * MEBIBYTE as u64;
/// The number of write buffers that RocksDB flushes between two compactions. A busy log may exceed
/// the limit above by their size. It still needs a limit, because a blob file stays until its last
/// entry is purged, so one quiet shard could keep all of them.
const BUFFERS_PER_COMPACTION: u64 = 8;

/// The configuration of the log's database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RocksLogOptions {
    /// The size of each of the four write buffers, in bytes. With larger buffers, more of the log
    /// is purged before it is written to a file.
    pub write_buffer_bytes: usize,
    /// The size of the block cache, in bytes. It can be small, because replicas read the end of the
    /// log, which is in memory.
    pub cache_bytes: usize,
    /// The total size of the write-ahead files at which buffers are flushed, in bytes.
    pub wal_bytes_max: u64,
    /// The behavior if the log does not exist.
    pub new: IfMissing,
}

impl Default for RocksLogOptions {
    fn default() -> Self {
        Self {
            write_buffer_bytes: 64 * MEBIBYTE,
            cache_bytes: 8 * MEBIBYTE,
            wal_bytes_max: 512 * MEBIBYTE as u64,
            new: IfMissing::Create,
        }
    }
}

impl RocksLogOptions {
    /// Returns options whose write buffers are too large to be filled by replaying the write-ahead
    /// files in `path`.
    fn without_flushes(&self, path: &Path) -> Self {
        let write_buffer_bytes = replay_buffer_bytes(path).max(self.write_buffer_bytes);
        Self { write_buffer_bytes, ..self.clone() }
    }
}

/// The state of the end of the log.
struct LogTail {
    /// The marker for the next write.
    next: SyncMarker,
    /// RocksDB's version number for the current set of write buffers and files. It changes when a
    /// new write-ahead file is started, among other occasions.
    version: u64,
}

/// The state of the log when it was last tidied.
struct TidyState {
    /// The total bytes written at the last check.
    seen: u64,
    /// The total bytes written at the last flush, and the time of that flush.
    flushed: (u64, Instant),
}

/// A log in a RocksDB database of its own.
pub struct RocksLog {
    database: Arc<OpenDatabase>,
    resumption: Resumption,
    /// Locked during every write and sync.
    end: Mutex<LogTail>,
    reserve: Reserve,
    /// The bytes written since the log was opened.
    written: AtomicU64,
    synced_sequence: AtomicU64,
    write_buffer_bytes: u64,
    tidied: Mutex<TidyState>,
    _files: FileShare,
}

impl RocksLog {
    /// Opens the log in `path`. A final write that a crash cut short is dropped, because it was
    /// never acknowledged. On a full disk, the log opens as long as its reserve lasts, and [reports
    /// a full disk](LogStore::is_disk_full).
    ///
    /// # Errors
    /// [`StoreError::InUse`] if another process has the log open; [`StoreError::CorruptLog`] if an
    /// acknowledged write cannot be read, with the file and offset if they are known;
    /// [`StoreError::Missing`] if the log must exist but is missing or incomplete;
    /// [`StoreError::DiskFull`]; [`StoreError::Io`].
    pub fn open(path: &Path, options: &RocksLogOptions) -> Result<Self, StoreError> {
        if options.new == IfMissing::Refuse {
            refuse_remains(path, options.new)?;
        }
        let failed = |error: std::io::Error| StoreError::from_io(&error, OPEN);
        let claim = Claim::of(path)?;
        let (reserve, lives_on_it) = Reserve::open(path).map_err(failed)?;
        settle_logs(path)?;
        // Replayed entries must not be flushed into the little space that is left.
        let opened = match lives_on_it {
            true => open_database(path, &options.without_flushes(path)),
            false => open_database(path, options),
        };
        let database = match opened {
            Err(StoreError::DiskFull { detail } | StoreError::QuotaUsedUp { detail })
                if !lives_on_it =>
            {
                tracing::error!(%detail, "the disk is full; the log is using its reserved space");
                reserve.give_up().map_err(failed)?;
                open_database(path, &options.without_flushes(path))?
            }
            opened => opened?,
        };
        let database = Arc::new(OpenDatabase::new(database, claim));
        let end = Mutex::new(LogTail { next: SyncMarker { number: 1, synced: 0 }, version: 0 });
        let tidied = TidyState { seen: 0, flushed: (0, Instant::now()) };
        let log = Self {
            _files: FileShare::new(DatabaseRole::Log, Arc::clone(&database)),
            // `settle_logs` has synced everything that was replayed.
            synced_sequence: AtomicU64::new(database.latest_sequence_number()),
            database,
            resumption: Resumption::default(),
            end,
            reserve,
            written: AtomicU64::new(0),
            write_buffer_bytes: options.write_buffer_bytes as u64,
            tidied: Mutex::new(tidied),
        };
        log.end.lock().version = log.version();
        // Count the entries replayed from the write-ahead files as newly written.
        log.written.store(log.usage().memory_bytes, Ordering::Relaxed);
        match log.reserve.take() {
            Ok(()) | Err(StoreError::DiskFull { .. }) => Ok(log),
            Err(error) => Err(error),
        }
    }

    fn family(&self) -> Result<Arc<BoundColumnFamily<'_>>, StoreError> {
        self.database.cf_handle(FAMILY).ok_or_else(|| StoreError::Io {
            operation: OPEN,
            detail: format!("column family {FAMILY} is missing"),
        })
    }

    fn iterator(
        &self,
        bounds: &Bounds,
    ) -> Result<DBRawIteratorWithThreadMode<'_, Database>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(bounds.lower.as_slice());
        options.set_iterate_upper_bound(bounds.upper.as_slice());
        options.fill_cache(false);
        Ok(self.database.raw_iterator_cf_opt(&self.family()?, options))
    }

    fn version(&self) -> u64 {
        self.property("rocksdb.current-super-version-number")
    }

    fn sync_end(&self, end: &mut LogTail) -> Result<(), StoreError> {
        self.database.flush_wal(true).map_err(|error| log_error(&error, "syncing the log"))?;
        self.mark_synced(end);
        Ok(())
    }

    fn mark_synced(&self, end: &mut LogTail) {
        end.next.synced = end.next.number - 1;
        self.synced_sequence.store(self.database.latest_sequence_number(), Ordering::Relaxed);
    }

    fn property(&self, name: &str) -> u64 {
        let found = self
            .family()
            .ok()
            .and_then(|family| self.database.property_int_value_cf(&family, name).ok().flatten());
        found.unwrap_or(0)
    }
}

impl LogStore for RocksLog {
    fn write(&self, ops: &[LogOp], durability: Durability) -> Result<(), StoreError> {
        disable_perf_counters();
        let family = self.family()?;
        let mut end = self.end.lock();
        let bytes: usize = ops.iter().map(|op| op.bytes() + FRAMING_BYTES).sum();
        let mut batch = WriteBatch::with_capacity_bytes(bytes);
        batch.put_log_data(end.next.encode());
        for op in ops {
            match op {
                LogOp::Put { key, value } => batch.put_cf(&family, key, value),
                LogOp::Delete { key } => batch.delete_cf(&family, key),
                LogOp::DeleteRange(bounds) if bounds.lower < bounds.upper => {
                    batch.delete_range_cf(&family, &bounds.lower, &bounds.upper);
                }
                LogOp::DeleteRange(_) => {}
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Synced);
        self.database
            .write_opt(&batch, &options)
            .map_err(|error| log_error(&error, "writing the log"))?;
        end.next.number += 1;
        self.written.fetch_add(batch.size_in_bytes() as u64, Ordering::Relaxed);
        if durability == Durability::Synced {
            self.mark_synced(&mut end);
            return Ok(());
        }
        // Sync when a new write-ahead file starts, or the disk might persist it before the previous
        // one.
        let version = self.version();
        if version != end.version {
            self.sync_end(&mut end)?;
            end.version = version;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.sync_end(&mut self.end.lock())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.database
            .get_cf(&self.family()?, key)
            .map(|found| found.map(Bytes::from))
            .map_err(|error| log_error(&error, "reading the log"))
    }

    fn scan(&self, bounds: &Bounds, limits: ScanLimits) -> Result<Vec<LogRow>, StoreError> {
        let mut rows = Vec::new();
        if bounds.lower >= bounds.upper {
            return Ok(rows);
        }
        let mut iterator = self.iterator(bounds)?;
        let mut bytes = 0;
        iterator.seek_to_first();
        while rows.len() < limits.rows_max
            && let Some((key, value)) = iterator.item()
        {
            bytes += key.len() + value.len();
            if bytes > limits.bytes_max && !rows.is_empty() {
                return Ok(rows);
            }
            rows.push(LogRow { key: key.to_vec(), value: Bytes::copy_from_slice(value) });
            iterator.next();
        }
        iterator.status().map_err(|error| log_error(&error, "reading the log"))?;
        Ok(rows)
    }

    fn last_key(&self, bounds: &Bounds) -> Result<Option<Vec<u8>>, StoreError> {
        if bounds.lower >= bounds.upper {
            return Ok(None);
        }
        let mut iterator = self.iterator(bounds)?;
        iterator.seek_to_last();
        iterator.status().map_err(|error| log_error(&error, "reading the log"))?;
        Ok(iterator.key().map(<[u8]>::to_vec))
    }

    fn range_bytes(&self, bounds: &Bounds) -> Result<u64, StoreError> {
        range_size::estimate(&self.database, &self.family()?, bounds)
            .map_err(|error| log_error(&error, "estimating the size of the log"))
    }

    fn recover(&self) -> Result<(), StoreError> {
        // Resuming flushes every write buffer and starts a new write-ahead file, so that nothing is
        // appended after a torn record, and nothing depends on a failed sync.
        self.resumption.resume(&self.database)?;
        self.reserve.take()
    }

    fn is_disk_full(&self) -> bool {
        !self.reserve.is_held()
    }

    fn is_interrupted(&self) -> bool {
        self.resumption.is_due(&self.database)
    }

    fn synced_sequence(&self) -> u64 {
        self.synced_sequence.load(Ordering::Relaxed)
    }

    fn write_stall(&self) -> WriteStall {
        write_stall(&self.database)
    }

    fn usage(&self) -> Usage {
        Usage {
            keys_estimate: self.property("rocksdb.estimate-num-keys"),
            disk_bytes: self.property("rocksdb.total-sst-files-size")
                + self.property("rocksdb.total-blob-file-size"),
            memory_bytes: self.property("rocksdb.size-all-mem-tables"),
        }
    }

    fn tidy(&self, live_bytes: u64) -> Result<(), StoreError> {
        let mut tidied = self.tidied.lock();
        let written = self.written.load(Ordering::Relaxed);
        let is_at_rest = written - tidied.seen <= MEBIBYTE as u64;
        tidied.seen = written;
        let (flushed, at) = tidied.flushed;
        if written - flushed > UNFLUSHED_BYTES_MAX && at.elapsed() > TIDY_AFTER {
            tidied.flushed = (written, Instant::now());
            self.flush()?;
        }
        let uncompacted = BUFFERS_PER_COMPACTION * self.write_buffer_bytes;
        let excess_max = FILE_BYTES_MAX + if is_at_rest { 0 } else { uncompacted };
        if self.usage().disk_bytes > live_bytes.saturating_mul(2).saturating_add(excess_max) {
            let everything: Option<&[u8]> = None;
            let mut options = full_compaction();
            options.set_blob_garbage_collection_policy(FORCE_BLOB_COLLECTION);
            options.set_blob_garbage_collection_age_cutoff(1.0);
            self.database.compact_range_cf_opt(&self.family()?, everything, everything, &options);
        }
        Ok(())
    }

    fn cancel_compactions(&self) {
        self.database.disable_manual_compaction();
    }

    fn verify_files(
        &self,
        on_read: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        self.flush()?;
        match verify_family(&self.database, FAMILY, ShardId::default(), on_read) {
            Ok(ControlFlow::Continue(())) => {}
            Err(StoreError::Corrupt { detail, .. }) => {
                return Err(StoreError::CorruptLog { detail });
            }
            ended => return ended,
        }
        // Reading a record verifies its part of a blob file. Purged records are never read again.
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut records = self.database.raw_iterator_cf_opt(&self.family()?, options);
        let mut bytes = 0;
        records.seek_to_first();
        while let Some(value) = records.value() {
            bytes += value.len();
            if bytes >= MEBIBYTE && on_read(std::mem::take(&mut bytes) as u64).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            records.next();
        }
        records.status().map(ControlFlow::Continue).map_err(|it| log_error(&it, "reading the log"))
    }

    fn flush(&self) -> Result<(), StoreError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.database
            .flush_cf_opt(&self.family()?, &options)
            .map_err(|error| log_error(&error, "flushing the log"))
    }
}

impl Drop for RocksLog {
    fn drop(&mut self) {
        self.database.cancel_all_background_work(true);
    }
}

fn database_options(chosen: &RocksLogOptions, mut options: Options) -> Options {
    DatabaseRole::Log.limit_open_files(&mut options);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // A crash can leave a torn tail. Damage before the tail means that acknowledged writes are
    // lost, and the default mode would silently drop everything after it.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    // Without this, every synced write records a full, synced file in the manifest again, and so
    // waits for two fsyncs, until that file is removed.
    options.set_background_close_inactive_wals(true);
    // A node with a full disk must still open, so that it can serve reads.
    options.set_avoid_flush_during_recovery(true);
    options.set_wal_compression_type(DBCompressionType::None);
    options.set_max_total_wal_size(chosen.wal_bytes_max);
    options.set_paranoid_checks(true);
    options.set_max_background_jobs(2);
    pace_files(&mut options);
    options.set_manifest_preallocation_size(MANIFEST_ROOM_BYTES);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(16 * MEBIBYTE);
    options
}

fn family_options(chosen: &RocksLogOptions) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(chosen.cache_bytes));
    table.set_block_size(BLOCK_BYTES);
    table.set_format_version(6);

    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(chosen.write_buffer_bytes);
    options.set_max_write_buffer_number(WRITE_BUFFERS);
    options.set_min_write_buffer_number_to_merge(WRITE_BUFFERS_MERGED);
    options.set_target_file_size_base(chosen.write_buffer_bytes as u64);
    options.set_level_compaction_dynamic_level_bytes(true);
    // Entries that reach a file are purged soon, and without compression the size of the files
    // matches the size that the log reports.
    options.set_compression_type(DBCompressionType::None);
    // Compactions then rewrite only keys, and a blob file is removed when its entries are purged.
    options.set_enable_blob_files(true);
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options
}

fn open_database(path: &Path, options: &RocksLogOptions) -> Result<Database, StoreError> {
    // The default family is empty, but needs the same options: RocksDB uses the largest write
    // buffer of all families to preallocate write-ahead files, and as the free space that it
    // requires after a full disk.
    let families = [rocksdb::DEFAULT_COLUMN_FAMILY_NAME, FAMILY]
        .map(|name| ColumnFamilyDescriptor::new(name, family_options(options)));
    let options = database_options(options, resumable_options()?);
    let opened = Database::open_cf_descriptors(&options, path, families);
    opened.map_err(|error| open_error(&error, path))
}

/// Converts an error from opening the log, and locates the damage if it is in a write-ahead file.
fn open_error(error: &rocksdb::Error, path: &Path) -> StoreError {
    if let Some(in_use) = in_use(error, path) {
        return in_use;
    }
    match log_error(error, OPEN) {
        StoreError::CorruptLog { detail } => match check_logs(path) {
            Err(error @ StoreError::CorruptLog { .. }) => error,
            _ => StoreError::CorruptLog { detail },
        },
        other => other,
    }
}

fn log_error(error: &rocksdb::Error, operation: &'static str) -> StoreError {
    StoreError::from_rocks_log(error, operation)
}
