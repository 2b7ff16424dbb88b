//! The node's log, which all of its Raft groups share.
//!
//! An fsync costs the same whether one group waits for it or all do, so one thread writes for all
//! of them. It takes the queued operations, writes them as one batch with one fsync, notifies the
//! waiters in order, and repeats with the operations that arrived in the meantime. Just before each
//! write, it collects one entry from each replica that has proposals, so entries grow as the log
//! slows down. Votes use the same queue, because a vote must never overtake the entries before it.
//!
//! A group's entries stay in memory from their append until they are written, and longer if the
//! memory budget allows. Reads are served from memory; a leader reads the database only for a
//! follower that is behind.
//!
//! After a transient error, such as a full disk, the writer waits until the database has recovered
//! and retries the write; callers keep waiting. Any other failed write or sync is fatal: all
//! waiters are notified, all later operations are rejected, and the process should be restarted.
//! The state on disk is then unknown until it is read again.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use breccia_store::{LogStore, ScanLimits, StoreError, WriteStall};
use breccia_types::{ReplicaId, ShardId};
use parking_lot::Mutex;

use crate::fsync::FsyncPolicy;
use group::state::GroupLogState;
use latency::Latency;
use queue::LogQueue;
use tail::TailBudget;
use writer::LogShared;

mod error;
mod group;
mod latency;
mod queue;
mod record;
mod rounds;
mod sizes;
mod tail;
mod writer;

pub use error::{Damage, LogError};
pub use group::GroupLog;
pub use latency::SyncTimes;
pub use queue::{LogUser, Supplied};
pub use record::{GroupKey, Record};
pub use writer::{LogEvent, SharedLogCounters};

/// The settings of the shared log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedLogOptions {
    /// The policy that decides when an append counts as durable. A vote is always synced, because
    /// losing one could elect two leaders in one term.
    pub fsync: FsyncPolicy,
    /// Memory budget for the most recent entries of all groups, in bytes. When it is exceeded, each
    /// group still keeps 64 KiB and its unwritten entries.
    pub tail_bytes_max: usize,
}

impl Default for SharedLogOptions {
    fn default() -> Self {
        Self { fsync: FsyncPolicy::Always, tail_bytes_max: 64 << 20 }
    }
}

/// The log of a node.
pub struct SharedLog {
    shared: Arc<LogShared>,
    budget: Arc<TailBudget>,
    groups: Mutex<BTreeMap<GroupKey, Arc<GroupLogState>>>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl SharedLog {
    /// Starts the writer thread, which reports events to `on_event`.
    ///
    /// # Errors
    /// The operating system's error, if the thread cannot be started.
    pub fn open(
        store: Arc<dyn LogStore>,
        options: &SharedLogOptions,
        on_event: impl FnMut(LogEvent<'_>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(LogShared {
            store,
            queue: LogQueue::default(),
            counters: SharedLogCounters::default(),
            latency: Latency::default(),
            disk_full: Mutex::default(),
        });
        let writer = writer::start(Arc::clone(&shared), options.fsync, Box::new(on_event))?;
        Ok(Self {
            shared,
            budget: Arc::new(TailBudget::new(options.tail_bytes_max)),
            groups: Mutex::default(),
            writer: Mutex::new(Some(writer)),
        })
    }

    /// Returns one group's log, which is empty if the group is new. The first call for a group
    /// blocks while it reads the database.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::Missing`], [`LogError::Store`] or
    /// [`LogError::Destroyed`].
    pub fn group(&self, shard: ShardId, replica: ReplicaId) -> Result<GroupLog, LogError> {
        let state = self.state(GroupKey { shard, replica })?;
        state.check()?;
        Ok(GroupLog::new(Arc::clone(&self.shared), state))
    }

    /// Permanently removes all records of a group; a replica id is never reused. Every later
    /// operation on the group fails.
    ///
    /// # Errors
    /// [`LogError::Closed`] or [`LogError::OutOfService`]. The records may or may not still exist
    /// after a restart.
    pub async fn destroy(&self, shard: ShardId, replica: ReplicaId) -> Result<(), LogError> {
        let key = GroupKey { shard, replica };
        let state = Arc::clone(
            self.groups
                .lock()
                .entry(key)
                .or_insert_with(|| Arc::new(GroupLogState::empty(key, Arc::clone(&self.budget)))),
        );
        let destroyed = state.destroy(&self.shared.queue)?;
        destroyed.await.unwrap_or(Err(LogError::Closed))
    }

    /// The groups that have records in the database, in order. Reads the database.
    ///
    /// # Errors
    /// [`LogError::Store`], or [`LogError::Corrupt`] if a key is not a valid log key.
    pub fn groups(&self) -> Result<Vec<GroupKey>, LogError> {
        let mut found = Vec::new();
        let mut from = GroupKey::of(&[0; 12]);
        while let Some(start) = from {
            let limits = ScanLimits { rows_max: 1, bytes_max: 0 };
            let Some(row) = self.shared.store.scan(&start.onward(), limits)?.pop() else {
                break;
            };
            let group = GroupKey::of(&row.key)
                .ok_or_else(|| start.corrupt(Record::Unknown, Damage::Key))?;
            found.push(group);
            from = group.next();
        }
        Ok(found)
    }

    /// The size in bytes of the entries of each group that has been accessed since the log was
    /// opened.
    #[must_use]
    pub fn sizes(&self) -> Vec<(GroupKey, u64)> {
        self.groups.lock().iter().map(|(key, state)| (*key, state.bytes())).collect()
    }

    /// The size of the log's files in bytes, without the write-ahead files.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.shared.store.usage().disk_bytes
    }

    /// Reclaims the disk space of purged entries when that is worthwhile. Call this every few
    /// seconds from a thread that may block.
    ///
    /// # Errors
    /// [`LogError::Store`]
    pub fn tidy(&self) -> Result<(), LogError> {
        if self.disk_full().is_some() {
            return Ok(());
        }
        let live_bytes = self.sizes().iter().map(|(_, bytes)| bytes).sum();
        Ok(self.shared.store.tidy(live_bytes)?)
    }

    /// Calls [`LogStore::cancel_compactions`] on the log's database.
    pub fn cancel_compactions(&self) {
        self.shared.store.cancel_compactions();
    }

    /// Calls [`LogStore::verify_files`] on the log's database.
    ///
    /// # Errors
    /// The errors of that method.
    pub fn verify_files(
        &self,
        on_read: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        self.shared.store.verify_files(on_read)
    }

    /// Returns [`LogStore::synced_sequence`] of the log's database.
    #[must_use]
    pub fn synced_sequence(&self) -> u64 {
        self.shared.store.synced_sequence()
    }

    /// The transient error, such as a full disk, that the log is waiting out, if any.
    #[must_use]
    pub fn disk_full(&self) -> Option<String> {
        self.shared.disk_full.lock().clone()
    }

    /// Whether the log's database is holding writes back.
    #[must_use]
    pub fn write_stall(&self) -> WriteStall {
        self.shared.store.write_stall()
    }

    /// How long the current write or sync has been waiting for the disk; zero if there is none.
    #[must_use]
    pub fn pending_for(&self) -> Duration {
        self.shared.latency.pending_for()
    }

    /// The durations of the syncs since the log was opened.
    #[must_use]
    pub fn sync_times(&self) -> SyncTimes {
        self.shared.latency.sync_times()
    }

    /// The log's activity counters.
    #[must_use]
    pub fn counters(&self) -> &SharedLogCounters {
        &self.shared.counters
    }

    /// Rejects new operations, writes and syncs the queued ones, and blocks until the writer has
    /// exited. The database stays open while any [`GroupLog`] exists. A second call returns
    /// immediately.
    pub fn close(&self) {
        self.shared.queue.close();
        let writer = self.writer.lock().take();
        if let Some(writer) = writer
            && writer.join().is_err()
        {
            tracing::error!("the log writer panicked");
        }
    }

    fn state(&self, key: GroupKey) -> Result<Arc<GroupLogState>, LogError> {
        // Hold the lock while reading the database, so that each group has exactly one state.
        let mut groups = self.groups.lock();
        if let Some(state) = groups.get(&key) {
            return Ok(Arc::clone(state));
        }
        let store = self.shared.store.as_ref();
        let state = Arc::new(GroupLogState::load(key, store, Arc::clone(&self.budget))?);
        groups.insert(key, Arc::clone(&state));
        Ok(state)
    }
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        self.close();
    }
}
