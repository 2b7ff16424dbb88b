//! Opens a node's two databases, for the shards and for the log, on disk or in memory.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_shard::machine::read_applied;
use breccia_store::{
    Engine, IfMissing, LogStore, MemoryEngine, MemoryLog, RetentionRules, RocksEngine, RocksLog,
    RocksLogOptions, RocksOptions, Scratch, StoreError,
};
use breccia_types::{NodeId, Timestamp};

use crate::storage::StartError;
use crate::storage::directory::{Directory, DirectoryError};
use crate::storage::log_floor;
use crate::storage::open_files::allow_many_files;

/// How many times, and after what pause, a startup step is retried.
const RETRIES: usize = 15;
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The largest write buffer of the log. Writing and deleting larger files delays its syncs.
const LOG_BUFFER_BYTES_MAX: usize = 8 << 20;

/// A node's open databases.
pub(crate) struct Databases {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log: Arc<dyn LogStore>,
    /// The directory for snapshots in transit. An in-memory node uses a temporary directory, which
    /// is deleted with the node.
    pub(crate) snapshots: PathBuf,
    pub(crate) temporary: Option<tempfile::TempDir>,
    pub(crate) directory: Option<Directory>,
}

impl Databases {
    /// Removes the temporary files of earlier runs in the background, and lets the engine cache
    /// columns on disk. Returns `None` if queries may not use the disk.
    pub(crate) fn open_scratch(&self, bytes_max: u64) -> Option<Arc<Scratch>> {
        let scratch = Scratch::open(&self.directory.as_ref()?.scratch, bytes_max);
        (bytes_max > 0).then_some(scratch).inspect(|scratch| self.engine.cache_segments_in(scratch))
    }
}

/// Opens the databases in `data_dir`, or in memory if it is `None`.
pub(crate) fn open_databases(
    data_dir: Option<&Path>,
    memory_bytes: usize,
    threads: usize,
    rules: &Arc<RetentionRules>,
) -> Result<Databases, StartError> {
    // Each attempt reads the identity file again, because the directory's owner may change it.
    let is_in_use =
        |error: &StartError| matches!(error, StartError::Store(StoreError::InUse { .. }));
    retry(|| try_open(data_dir, memory_bytes, threads, rules), is_in_use)
}

fn try_open(
    data_dir: Option<&Path>,
    memory_bytes: usize,
    threads: usize,
    rules: &Arc<RetentionRules>,
) -> Result<Databases, StartError> {
    match data_dir {
        None => {
            let temporary = tempfile::tempdir().map_err(StartError::Thread)?;
            Ok(Databases {
                id: NodeId::new(rand::random()),
                incarnation: 1,
                engine: Arc::new(MemoryEngine::default()),
                log: Arc::new(MemoryLog::default()),
                snapshots: temporary.path().to_owned(),
                temporary: Some(temporary),
                directory: None,
            })
        }
        Some(path) => {
            let mut directory = Directory::open(path)?;
            let new = match directory.is_initialised {
                true => IfMissing::Refuse,
                false => IfMissing::Create,
            };
            let options = RocksOptions {
                memory_bytes: staggered(memory_bytes, 16, directory.node),
                background_jobs: i32::try_from(threads.clamp(2, 16)).unwrap_or(2),
                new,
            };
            let log_buffer_bytes = (memory_bytes / 40).clamp(4 << 20, LOG_BUFFER_BYTES_MAX);
            let log_options = RocksLogOptions {
                new,
                write_buffer_bytes: staggered(log_buffer_bytes, 4, directory.node),
                ..RocksLogOptions::default()
            };
            allow_many_files();
            // Open the log first: on a full disk it releases its reserve, which the data needs.
            let log = RocksLog::open(&directory.log, &log_options)?;
            let open = || RocksEngine::open(&directory.database, &options, Arc::clone(rules));
            let engine = retry(open, StoreError::is_transient)?;
            log_floor::check(&engine, &log)?;
            let is_full = |error: &DirectoryError| {
                matches!(error, DirectoryError::Io { source, .. }
                    if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
            };
            retry(|| directory.begin_run(), is_full)?;
            Ok(Databases {
                id: directory.node,
                incarnation: directory.incarnation,
                engine: Arc::new(engine),
                log: Arc::new(log),
                snapshots: directory.snapshots.clone(),
                directory: Some(directory),
                temporary: None,
            })
        }
    }
}

/// Reduces a size by up to the size divided by `divisor`, depending on the node. The replicas of a
/// shard receive the same writes, so with equal buffers they would all flush at the same moment.
fn staggered(bytes: usize, divisor: usize, node: NodeId) -> usize {
    let [step, ..] = node.get().to_le_bytes();
    bytes - bytes / divisor / 256 * usize::from(step)
}

/// Retries a step for a few seconds while its error may be temporary:
///
/// - A database that has just been opened may start a compaction, which fills a nearly full disk
///   and deletes its output only a second after it has failed.
/// - A database stays locked until a killed process has exited, or until the last reader of a node
///   that was shut down in this process has finished.
fn retry<T, E>(
    mut step: impl FnMut() -> Result<T, E>,
    is_temporary: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for _ in 0..RETRIES {
        match step() {
            Err(error) if is_temporary(&error) => std::thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
    step()
}

/// The latest timestamp that any shard has applied. Damaged shards are skipped.
pub(crate) fn latest_timestamp(engine: &dyn Engine) -> Result<Timestamp, StoreError> {
    let mut latest = Timestamp::MIN;
    for shard in engine.shards() {
        if let Ok(applied) = read_applied(engine.open_shard(shard)?.as_ref()) {
            latest = latest.max(applied.timestamp);
        }
    }
    Ok(latest)
}
