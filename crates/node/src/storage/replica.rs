//! A shard's replica on this node: its data, and the state machine that its log drives.

mod machine;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use breccia_shard::commit::CommitCounts;
use breccia_shard::transactions::Locks;
use breccia_shard::{DroppedTables, ShardMachine, requests};
use breccia_store::{RowMarks, ShardEngine, StoreError};
use breccia_types::table::TableRef;
use breccia_types::{Level, RequestError, ShardId, TableId, Timestamp};
use parking_lot::RwLock;

pub(crate) use self::machine::LocalMachines;
use super::feed_progress::FeedProgress;
use super::history::History;
use super::tails::Tails;
use super::waits::Waits;
use crate::storage::health::ShardHealth;

/// The most fuel that functions should have to spend again after a crash: about half a second.
const FUEL_AT_RISK_MAX: u64 = 200_000_000;

/// A shard's data on this node. It outlives the state machine, which is reopened after a failure.
pub(crate) struct ShardData {
    pub(crate) id: ShardId,
    pub(crate) health: ShardHealth,
    /// The marks on the rows of all shards of this node, which therefore survive a split.
    pub(crate) marks: Arc<RowMarks>,
    pub(crate) feeds: FeedProgress,
    pub(crate) waits: Arc<Waits>,
    pub(crate) tails: Tails,
    pub(crate) history: Arc<History>,
    locks: Locks,
    engine: Arc<ArcSwap<Arc<dyn ShardEngine>>>,
    /// The tables that the shard knows to be dropped. A table is added before its rows are deleted.
    dropped: ArcSwap<DroppedTables>,
    /// The number of commits in each lane of the shard. It may lag behind the state machine.
    commits: ArcSwap<CommitCounts>,
    /// The shard's feature level; the initial level until the state machine is open.
    level: AtomicU16,
    /// See [`ShardData::written_until`].
    written_until: AtomicI64,
    /// The fuel used by functions that would run again if the process crashed now.
    fuel_at_risk: AtomicU64,
    /// Whether the replica has applied the seal of a split.
    is_sealed: AtomicBool,
    /// Whether a seal is on its way through the log. Read-locked while a write is queued.
    is_sealing: RwLock<bool>,
    /// The least memory that the write buffers have taken, which is their size without rows.
    buffer_bytes_min: AtomicU64,
    /// The results of the last call of [`ShardData::measure`].
    disk_bytes: AtomicU64,
    buffered_bytes: AtomicU64,
    is_trimmed: AtomicBool,
    /// The result of [`ShardData::measure_request_ids`], and the size of the files at that time.
    request_id_bytes: AtomicU64,
    measured_disk_bytes: AtomicU64,
}

/// Keeps writes out of a shard's log until it is dropped.
pub(crate) struct ClosedToWrites<'d>(&'d ShardData);

impl Drop for ClosedToWrites<'_> {
    fn drop(&mut self) {
        *self.0.is_sealing.write() = false;
    }
}

impl ShardData {
    pub(super) fn new(id: ShardId, engine: Arc<dyn ShardEngine>, marks: Arc<RowMarks>) -> Self {
        let engine = Arc::new(ArcSwap::from_pointee(engine));
        let data = Self {
            id,
            health: ShardHealth::new(Arc::clone(&engine)),
            marks,
            feeds: FeedProgress::default(),
            waits: Arc::default(),
            tails: Tails::default(),
            history: Arc::default(),
            locks: Locks::default(),
            engine,
            dropped: ArcSwap::default(),
            commits: ArcSwap::default(),
            level: AtomicU16::new(Level::INITIAL.get()),
            written_until: AtomicI64::new(Timestamp::MIN.as_micros()),
            fuel_at_risk: AtomicU64::default(),
            is_sealed: AtomicBool::default(),
            is_sealing: RwLock::default(),
            buffer_bytes_min: AtomicU64::new(u64::MAX),
            disk_bytes: AtomicU64::default(),
            buffered_bytes: AtomicU64::default(),
            is_trimmed: AtomicBool::default(),
            request_id_bytes: AtomicU64::default(),
            measured_disk_bytes: AtomicU64::default(),
        };
        data.measure();
        data
    }

    /// The parts and the open decisions that the replica has applied.
    pub(crate) const fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Whether the shard has ended, so that it must serve no request. A read must check this after
    /// its read barrier: the children accept writes only after a leader has published the seal.
    pub(crate) fn is_sealed(&self) -> bool {
        self.is_sealed.load(Ordering::SeqCst)
    }

    /// Calls `queue`, unless the shard is sealed or about to be. No seal can overtake the call.
    pub(crate) fn unless_sealing<T>(&self, queue: impl FnOnce() -> T) -> Option<T> {
        let is_sealing = self.is_sealing.read();
        (!*is_sealing && !self.is_sealed()).then(queue)
    }

    /// Makes [`ShardData::unless_sealing`] fail for a while. Returns `None` if it does already.
    pub(crate) fn close_to_writes(&self) -> Option<ClosedToWrites<'_>> {
        let was_sealing = std::mem::replace(&mut *self.is_sealing.write(), true);
        (!was_sealing).then(|| ClosedToWrites(self))
    }

    /// Updates [`ShardData::disk_bytes`] and [`ShardData::is_trimmed`]. May block on the disk.
    pub(crate) fn measure(&self) {
        let engine = self.engine();
        // The flag is read first and published last, so that it never vouches for an older size.
        let is_trimmed = engine.is_trimmed();
        let usage = engine.usage();
        let empty = self.buffer_bytes_min.fetch_min(usage.memory_bytes, Ordering::Relaxed);
        self.buffered_bytes.store(usage.memory_bytes.saturating_sub(empty), Ordering::Relaxed);
        self.disk_bytes.store(usage.disk_bytes, Ordering::Relaxed);
        self.is_trimmed.store(is_trimmed, Ordering::Release);
    }

    /// Updates [`ShardData::request_id_bytes`]. Reads the indexes of the replica's files, unless
    /// their size is unchanged.
    pub(crate) fn measure_request_ids(&self) {
        let engine = self.engine();
        let disk_bytes = engine.usage().disk_bytes;
        if disk_bytes != self.measured_disk_bytes.load(Ordering::Relaxed)
            && let Ok(bytes) = requests::disk_bytes(engine.as_ref())
        {
            self.request_id_bytes.store(bytes, Ordering::Relaxed);
            self.measured_disk_bytes.store(disk_bytes, Ordering::Relaxed);
        }
    }

    /// The size of the replica's files a moment ago.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// The part of [`ShardData::disk_bytes`] that request ids and their replies took.
    pub(crate) fn request_id_bytes(&self) -> u64 {
        self.request_id_bytes.load(Ordering::Relaxed)
    }

    /// The size of the rows that were not in the replica's files yet a moment ago.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Whether the replica's files held no rows of other slots a moment ago.
    pub(crate) fn is_trimmed(&self) -> bool {
        self.is_trimmed.load(Ordering::Acquire)
    }

    /// The current generation of the data.
    pub(crate) fn engine(&self) -> Arc<dyn ShardEngine> {
        Arc::clone(&self.engine.load())
    }

    /// Takes the replica out of service because a read has failed.
    pub(crate) fn quarantine(&self, error: &StoreError) {
        self.health.quarantine(self.id, error.to_string());
        self.engine().note_damage(error);
    }

    /// A feature level that the shard has reached. The current level may be higher.
    pub(crate) fn level(&self) -> Level {
        Level::new(self.level.load(Ordering::Acquire))
    }

    /// A time that follows every command which an earlier read has seen.
    pub(crate) fn written_until(&self) -> Timestamp {
        Timestamp::from_micros(self.written_until.load(Ordering::SeqCst))
    }

    /// Must be called before the commands up to this time become visible.
    fn announce(&self, until: Timestamp) {
        self.written_until.fetch_max(until.as_micros(), Ordering::SeqCst);
    }

    /// Makes the state machine's dropped tables, commit counts, feature level and seal visible to
    /// readers.
    fn publish(&self, machine: &ShardMachine) {
        // A store visits every thread that has ever loaded, and these values rarely change.
        if **self.dropped.load() != *machine.dropped() {
            self.dropped.store(Arc::new(machine.dropped().clone()));
        }
        if **self.commits.load() != *machine.commits() {
            self.commits.store(Arc::new(machine.commits().clone()));
        }
        self.level.store(machine.level().get(), Ordering::Release);
        self.announce(machine.applied().timestamp);
        if machine.is_sealed() {
            self.is_sealed.store(true, Ordering::SeqCst);
        }
        self.history.advance(machine.applied().timestamp);
    }

    /// The number of commits in each lane of the shard, possibly a moment ago.
    pub(crate) fn commits(&self) -> CommitCounts {
        self.commits.load().as_ref().clone()
    }

    /// The tables that the shard knows to be dropped. Any other table still has its rows in a
    /// snapshot that was taken before this call.
    pub(crate) fn dropped(&self) -> DroppedTables {
        self.dropped.load().as_ref().clone()
    }

    /// Flushes the shard if replaying its function calls after a crash would take too long.
    ///
    /// # Errors
    /// Fails if the flush fails.
    pub(crate) fn keep_results(&self) -> Result<(), StoreError> {
        if self.fuel_at_risk.load(Ordering::Relaxed) < FUEL_AT_RISK_MAX {
            return Ok(());
        }
        // Reset before the flush, so that fuel used during it counts toward the next one.
        self.fuel_at_risk.store(0, Ordering::Relaxed);
        self.engine().flush()
    }

    /// Rejects a read of a dropped table, whose missing rows say nothing about the table that has
    /// its name now. Call this after reading the rows.
    pub(crate) fn check_table(&self, table: TableId) -> Result<(), RequestError> {
        match self.dropped.load().contains(table) {
            true => Err(RequestError::TableDropped { id: table }),
            false => Ok(()),
        }
    }

    /// Like [`ShardData::check_table`], and also fails if the table was renamed after a request had
    /// found it.
    pub(crate) fn check_named(&self, table: TableRef) -> Result<(), RequestError> {
        if self.dropped.load().rejects(table) {
            return Err(RequestError::TableDropped { id: table.id });
        }
        Ok(())
    }
}
