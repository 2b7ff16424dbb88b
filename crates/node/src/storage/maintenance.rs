//! Background maintenance: monitors free disk space, reclaims the space of deleted and expired
//! rows, and runs the scrub. Each task has its own thread, because a compaction can be slow and
//! needs disk space itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use breccia_replication::raft::LogRetention;
use breccia_replication::{Proposal, ShardConsensus, SharedLog};
use breccia_shard::machine::{read_applied, read_durable_applied};
use breccia_store::{Bounds, Engine, Scratch, ShardEngine, StoreError};
use breccia_types::limits::{DISK_RESERVE_BYTES_MAX, DISK_RESERVE_BYTES_MIN, DISK_RESERVE_DIVISOR};
use breccia_types::{NodeClock, ShardId, Timestamp};
use futures::FutureExt;
use parking_lot::{Condvar, Mutex};

use crate::storage::health::{NodeHealth, RESTART};
use crate::storage::local::LocalShard;
use crate::storage::log_floor;
use crate::storage::log_retention::LogSpace;
use crate::storage::log_scrub::LogScrub;
use crate::storage::purges::Purges;
use crate::storage::replica::LocalMachines;
use crate::storage::scrub;

/// How often free disk space is checked.
const DISK_INTERVAL: Duration = Duration::from_secs(1);
/// How often it is checked on a nearly full disk, where a second of writes can exceed the reserve.
const NEARLY_FULL_INTERVAL: Duration = Duration::from_millis(20);
/// A disk is nearly full if it has less than this above the reserve.
const NEARLY_FULL_BYTES: u64 = 2 << 30;
/// How often shards are checked for expired rows.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(20);
/// How often the column cache is purged. A deleted value leaves its files within two intervals.
const PURGE_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// How long a compaction waits for the empty entry that advances the shard's timestamp.
const PROPOSAL_PATIENCE: Duration = Duration::from_secs(5);
const PROPOSAL_POLL: Duration = Duration::from_millis(5);

/// The parts of the node that the maintenance threads work on.
pub(crate) struct Watch {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) scratch: Option<Arc<Scratch>>,
    /// If `None`, the reserve depends on the size of the disk.
    pub(crate) disk_reserve_bytes: Option<u64>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) machines: Arc<LocalMachines>,
    pub(crate) memory_bytes: u64,
    pub(crate) retained_log_bytes_max: u64,
    pub(crate) log_retention: Arc<LogRetention>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) shards: Arc<ArcSwap<BTreeMap<ShardId, LocalShard>>>,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) clock: Arc<NodeClock>,
}

/// The maintenance threads. Dropping this stops them.
pub(crate) struct Maintenance {
    stop: Arc<Stop>,
    engine: Arc<dyn Engine>,
    log: Arc<SharedLog>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Default)]
struct Stop {
    is_set: Mutex<bool>,
    set: Condvar,
}

impl Maintenance {
    pub(crate) fn start(watch: Watch) -> std::io::Result<Self> {
        let stop = Arc::new(Stop::default());
        watch.check_disk();
        // Without limits, the replicas would purge what they retained before a restart.
        watch.limit_log();
        let engine = Arc::clone(&watch.engine);
        let log = Arc::clone(&watch.log);
        let watch = Arc::new(watch);
        let spawn = |name: &'static str, run: fn(&Watch, &Stop)| {
            let (watch, stop) = (Arc::clone(&watch), Arc::clone(&stop));
            let monitored = move || watch.health.tasks.run(name, || run(&watch, &stop));
            std::thread::Builder::new().name(name.to_owned()).spawn(monitored)
        };
        let threads = vec![
            spawn("disk-watch", Watch::watch)?,
            spawn("reclaim", Watch::compact)?,
            spawn("log-reclaim", Watch::tidy_log)?,
            spawn("scrub", Watch::scrub)?,
            spawn("id-sizes", Watch::measure_request_ids)?,
        ];
        Ok(Self { stop, engine, log, threads: Mutex::new(threads) })
    }

    /// Stops the threads, and cancels any compaction that they have started.
    pub(crate) fn stop(&self) {
        *self.stop.is_set.lock() = true;
        self.stop.set.notify_all();
        self.engine.cancel_compactions();
        self.log.cancel_compactions();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // The task monitor has caught and reported any panic.
            let _ = thread.join();
        }
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Stop {
    /// Waits for the stop signal for at most `interval`. Returns whether it was given.
    fn wait(&self, interval: Duration) -> bool {
        let mut is_set = self.is_set.lock();
        if !*is_set {
            self.set.wait_for(&mut is_set, interval);
        }
        *is_set
    }
}

impl Watch {
    fn watch(&self, stop: &Stop) {
        let mut purged_at = Instant::now();
        while !self.guard_reserve(stop) {
            self.check_disk();
            self.engine.trim_segment_cache();
            if purged_at.elapsed() >= PURGE_INTERVAL {
                purged_at = Instant::now();
                self.engine.purge_segment_cache(self.clock.now().saturating_sub(PURGE_INTERVAL));
            }
            self.machines.catch_up_view();
            for shard in self.shards.load().values() {
                shard.data.measure();
                if let Err(error) = shard.data.keep_results() {
                    tracing::warn!(
                        shard = %shard.id(), %error,
                        "cannot flush the results of functions; a restart will take longer"
                    );
                }
            }
            self.limit_log();
        }
    }

    /// Adapts the retention of the log to the free disk space and the sizes of the shards.
    fn limit_log(&self) {
        let Some(spare_bytes) = self.health.spare_bytes() else { return };
        let space = LogSpace {
            // An exhausted quota does not show in the free space.
            spare_bytes: if self.health.is_disk_full() { 0 } else { spare_bytes },
            log_bytes: self.log.disk_bytes(),
            memory_bytes: self.memory_bytes,
        };
        let shards = self.shards.load();
        let sizes = shards.iter().map(|(id, shard)| (*id, shard.data.disk_bytes()));
        let mut limits = space.limits(sizes);
        limits.node_bytes_max = limits.node_bytes_max.min(self.retained_log_bytes_max);
        self.log_retention.set_limits(limits);
        self.health.set_retained_log_bytes(self.log_retention.bytes());
    }

    /// Waits for [`DISK_INTERVAL`], and meanwhile keeps checking a nearly full disk that still
    /// accepts writes. Returns whether the stop signal was given.
    fn guard_reserve(&self, stop: &Stop) -> bool {
        let began = Instant::now();
        while began.elapsed() < DISK_INTERVAL
            && self.health.read_only().is_none()
            && self.health.spare_bytes().is_some_and(|spare| spare < NEARLY_FULL_BYTES)
        {
            if stop.wait(NEARLY_FULL_INTERVAL) {
                return true;
            }
            // The regular check reports a failure.
            let _ = self.enforce_reserve();
        }
        stop.wait(DISK_INTERVAL.saturating_sub(began.elapsed()))
    }

    fn compact(&self, stop: &Stop) {
        let (mut reclaimed, mut trim_from) = (Instant::now(), Instant::now());
        let mut purges = Purges::default();
        while !stop.wait(DISK_INTERVAL) {
            match self.health.is_disk_full() {
                true => self.make_room(),
                false => purges.run(&self.shards.load_full()),
            }
            if Instant::now() >= trim_from && !self.trim(stop) {
                trim_from = Instant::now() + RECLAIM_INTERVAL;
            }
            if reclaimed.elapsed() >= RECLAIM_INTERVAL {
                self.reclaim(stop);
                if self.health.read_only().is_none()
                    && let Err(error) = log_floor::raise(&*self.engine, &self.log)
                {
                    tracing::warn!(%error, "cannot record the end of the log");
                }
                reclaimed = Instant::now();
            }
        }
    }

    fn tidy_log(&self, stop: &Stop) {
        while !stop.wait(RECLAIM_INTERVAL) {
            if let Err(error) = self.log.tidy() {
                tracing::warn!(%error, "cannot reclaim the space of purged log entries");
            }
        }
    }

    /// Has its own thread, so that reads from a slow disk do not delay the check of the reserve.
    fn measure_request_ids(&self, stop: &Stop) {
        while !stop.wait(DISK_INTERVAL) {
            for shard in self.shards.load_full().values() {
                shard.data.measure_request_ids();
            }
        }
    }

    fn scrub(&self, stop: &Stop) {
        let (replicas, wait) = (|| self.machines.shards.read().clone(), |pause| stop.wait(pause));
        let mut log = LogScrub::load(&*self.engine);
        let publish =
            |log: &LogScrub| self.health.log_damage.store(log.damage.clone().map(Arc::new));
        publish(&log);
        while !stop.wait(scrub::PAUSE) {
            // The scrub of the log begins with a flush, which needs disk space.
            if self.health.read_only().is_none()
                && let Err(error) = log.run_pass(&*self.engine, &self.log, self.clock.now(), &wait)
            {
                tracing::warn!(%error, "the scrub of the Raft log failed");
            }
            publish(&log);
            if let Err(error) = scrub::run_pass(&*self.engine, &replicas, self.clock.now(), &wait) {
                tracing::warn!(%error, "cannot record the progress of the scrub");
            }
        }
    }

    fn check_disk(&self) {
        let Some(path) = &self.data_dir else { return };
        match self.enforce_reserve() {
            Err(_) if self.health.failed().is_some() => {}
            Ok(true) => self.recover(),
            // Deletions must still be applied. The node stays read-only whether or not this works.
            Ok(false) if self.engine.is_interrupted() => drop(self.engine.recover()),
            Ok(false) => {}
            // Open files still accept writes, but none of them would survive a restart.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => self.health.fail(format!(
                "the data directory {} has been deleted or moved; stop the node, and start it with \
                 its directory or replace it",
                path.display(),
            )),
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "cannot get free disk space");
            }
        }
    }

    /// Makes the node read-only unless the reserve is free. Returns whether it is.
    fn enforce_reserve(&self) -> std::io::Result<bool> {
        let Some(path) = &self.data_dir else { return Ok(true) };
        let space = disk_space(path)?;
        let free = space.free_bytes;
        let reserve = self.disk_reserve_bytes.unwrap_or_else(|| default_reserve(&space));
        self.health.set_spare_bytes(free.saturating_sub(reserve));
        if let Some(scratch) = &self.scratch {
            scratch.set_free_bytes(free, reserve);
        }
        if free < reserve {
            self.health.set_read_only(format!(
                "the disk of {} has {free} bytes left, less than the reserve of {reserve} \
                 (--disk-reserve); delete rows or other files, or enlarge the disk, and writes \
                 resume automatically",
                path.display(),
            ));
        }
        Ok(free >= reserve)
    }

    /// Accepts writes again once neither the log nor the data has a transient error.
    fn recover(&self) {
        let is_stopped = self.health.is_disk_full() || self.engine.is_interrupted();
        if !is_stopped || self.health.failed().is_some() || self.log.disk_full().is_some() {
            return;
        }
        match self.engine.recover() {
            Ok(()) => {
                self.health.clear_read_only();
                // The log may have failed again meanwhile.
                if let Some(reason) = self.log.disk_full() {
                    self.health.set_read_only(reason);
                }
            }
            Err(error) => match error.transient_reason() {
                Some(reason) => self.health.set_read_only(reason),
                None => self.health.fail(format!("{error}; {RESTART}")),
            },
        }
    }

    /// Compacts shards with deletions, so that deleting rows frees space at once on a full disk.
    fn make_room(&self) {
        for shard in self.shards.load().values() {
            let engine = shard.data.engine();
            if engine.has_deletions() && shard.data.health.damage().is_none() {
                tracing::info!(
                    shard = %shard.id(),
                    "compacting to reclaim the space of deleted rows"
                );
                engine.compact(&Bounds::all());
            }
        }
    }

    /// Trims the children of splits. While the parent has the same files, that would free nothing.
    /// Returns `false` if an attempt failed.
    fn trim(&self, stop: &Stop) -> bool {
        let (placement, mut has_succeeded) = (self.machines.cluster.placement(), true);
        for LocalShard { data, .. } in self.shards.load_full().values() {
            let is_due = !data.is_trimmed()
                && !data.is_sealed()
                && placement.split_into(data.id).is_none()
                && data.health.quarantined().is_none()
                && data.health.damage().is_none();
            if !is_due || self.health.is_disk_full() {
                continue;
            }
            let began = Instant::now();
            if let Err(error) = data.engine().trim(&|| !*stop.is_set.lock()) {
                tracing::warn!(shard = %data.id, %error, "cannot trim a shard; will retry");
            }
            data.measure();
            match data.is_trimmed() {
                true => {
                    tracing::info!(shard = %data.id, took = ?began.elapsed(), "trimmed a shard")
                }
                false => has_succeeded = false,
            }
        }
        has_succeeded
    }

    fn reclaim(&self, stop: &Stop) {
        for shard in self.shards.load().values() {
            let engine = shard.data.engine();
            // A compaction would fail at the damaged block.
            let health = &shard.data.health;
            if health.quarantined().or(health.damage()).is_some() || shard.data.is_sealed() {
                continue;
            }
            // The horizon also applies to the compactions that RocksDB starts on its own.
            let time = advance_horizon(engine.as_ref()).and_then(|()| self.log_time(shard, stop));
            let ranges = match time {
                Ok(time) => engine.reclaimable(time),
                Err(error) => {
                    tracing::warn!(shard = %shard.id(), %error, "cannot check for expired rows");
                    continue;
                }
            };
            if ranges.is_empty() {
                continue;
            }
            tracing::info!(shard = %shard.id(), "compacting to reclaim the space of obsolete rows");
            if let Err(error) = reclaim(engine.as_ref(), &ranges) {
                tracing::warn!(shard = %shard.id(), %error, "compaction failed");
            }
        }
    }

    /// Returns the latest timestamp that a shard has applied. Compaction drops only rows that have
    /// expired by then. The timestamp does not advance in an idle shard, so if rows have expired
    /// since, the leader advances it on all replicas with an empty entry.
    fn log_time(&self, shard: &LocalShard, stop: &Stop) -> Result<Timestamp, StoreError> {
        let engine = shard.data.engine();
        if engine.expires_between(read_applied(engine.as_ref())?.timestamp, self.clock.now()) {
            self.wait_for(shard.group.propose(Vec::new()), stop);
        }
        Ok(read_applied(engine.as_ref())?.timestamp)
    }

    /// Waits a limited time for an entry to be applied. After a timeout, the compaction merely
    /// drops fewer rows.
    fn wait_for(&self, mut proposal: Proposal, stop: &Stop) {
        let deadline = Instant::now() + PROPOSAL_PATIENCE;
        while (&mut proposal).now_or_never().is_none() && Instant::now() < deadline {
            if stop.wait(PROPOSAL_POLL) {
                return;
            }
        }
    }
}

/// Drops rows that have expired by the last applied timestamp. Entries that are replayed after a
/// crash must see the same rows as the first time, so that timestamp is made durable first.
pub(crate) fn reclaim(shard: &dyn ShardEngine, ranges: &[Bounds]) -> Result<(), StoreError> {
    shard.flush()?;
    advance_horizon(shard)?;
    ranges.iter().for_each(|range| shard.compact(range));
    Ok(())
}

/// Allows compactions to drop rows that had expired when the last flush began.
fn advance_horizon(shard: &dyn ShardEngine) -> Result<(), StoreError> {
    shard.advance_horizon(read_durable_applied(shard)?.timestamp);
    Ok(())
}

/// The size and free space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// The space that is available to this process.
    pub free_bytes: u64,
    /// The total size.
    pub all_bytes: u64,
}

/// The free space below which a node rejects writes, in bytes, unless its settings say otherwise.
pub(crate) fn default_reserve(space: &DiskSpace) -> u64 {
    (space.all_bytes / DISK_RESERVE_DIVISOR).clamp(DISK_RESERVE_BYTES_MIN, DISK_RESERVE_BYTES_MAX)
}

/// Returns the size and free space of the file system that holds `path`.
pub(crate) fn disk_space(path: &Path) -> std::io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        all_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}
