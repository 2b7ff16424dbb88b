//! Tracks whether the node accepts writes and whether its shards are in service, and why not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use breccia_resources::tasks::TaskMonitor;
use breccia_store::ShardEngine;
use breccia_types::{RequestError, ShardId};

use crate::storage::disk_health::DiskHealth;

/// The remedy for a storage error that is not transient.
pub(crate) const RESTART: &str = "fix the cause, then restart the node";

/// Whether the node accepts writes.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth {
    /// A failed task makes the node unhealthy, but does not make it reject writes: the same bug may
    /// hit every node, and most requests do not need the task.
    pub(crate) tasks: TaskMonitor,
    pub(crate) disk: DiskHealth,
    /// Whether all replicas have been up to date at some time since the start.
    pub(crate) has_caught_up: AtomicBool,
    /// The damage that the scrub has found in the Raft log.
    pub(crate) log_damage: ArcSwapOption<String>,
    read_only: ArcSwapOption<String>,
    failed: ArcSwapOption<String>,
    is_banned: AtomicBool,
    is_stopping: AtomicBool,
    closing: AtomicBool,
    /// The free disk space above the reserve, in bytes; `None` for a node without a disk.
    spare_bytes: ArcSwapOption<u64>,
    retained_log_bytes: AtomicU64,
}

/// Whether one shard is in service.
pub(crate) struct ShardHealth {
    quarantined: ArcSwapOption<String>,
    /// The current generation of the shard's data, which keeps the record of its damage.
    engine: Arc<ArcSwap<Arc<dyn ShardEngine>>>,
}

impl NodeHealth {
    /// The free disk space above the reserve a moment ago, in bytes.
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        self.spare_bytes.load().as_deref().copied()
    }

    pub(crate) fn set_spare_bytes(&self, bytes: u64) {
        self.spare_bytes.store(Some(Arc::new(bytes)));
    }

    /// The bytes that the log retained a moment ago for replicas that are behind. They are not part
    /// of the spare bytes, but are freed as the disk fills.
    pub(crate) fn retained_log_bytes(&self) -> u64 {
        self.retained_log_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_retained_log_bytes(&self, bytes: u64) {
        self.retained_log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Rejects writes that take space, until a full disk or another transient error is over.
    pub(crate) fn set_read_only(&self, reason: String) {
        if self.read_only.load().is_none() {
            tracing::error!(%reason, "the node is read-only");
        }
        self.read_only.store(Some(Arc::new(reason)));
    }

    pub(crate) fn clear_read_only(&self) {
        if self.read_only.swap(None).is_some() {
            tracing::info!("storage has recovered: the node accepts writes again");
        }
    }

    /// Rejects all writes until the node is restarted. After a permanent storage error, the
    /// contents of the storage are unknown until it is reopened.
    pub(crate) fn fail(&self, reason: String) {
        tracing::error!(%reason, "storage failed: the node rejects writes until it is restarted");
        self.failed.store(Some(Arc::new(reason)));
    }

    /// Rejects all writes for good, because a recovery has declared this node lost.
    pub(crate) fn ban(&self, reason: String) {
        tracing::error!(%reason, "this node is banned, and has stopped serving");
        self.is_banned.store(true, Ordering::SeqCst);
        self.failed.store(Some(Arc::new(reason)));
    }

    pub(crate) fn is_banned(&self) -> bool {
        self.is_banned.load(Ordering::SeqCst)
    }

    /// Announces a shutdown to the other nodes, whose requests this node still serves.
    pub(crate) fn begin_stopping(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    /// Whether the node is waiting out a full disk or another transient error, and nothing else.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.failed.load().is_none() && self.read_only.load().is_some()
    }

    /// The reason why the node rejects writes until it is restarted, if it does.
    pub(crate) fn failed(&self) -> Option<String> {
        self.failed.load_full().map(|reason| reason.as_ref().clone())
    }

    /// The reason why the node rejects writes, if it does.
    pub(crate) fn read_only(&self) -> Option<String> {
        let failed = self.failed.load_full();
        failed.or_else(|| self.read_only.load_full()).map(|reason| reason.as_ref().clone())
    }

    /// Checks that a write may be proposed. A write that frees space is accepted on a full disk.
    pub(crate) fn check_write(&self, frees_space: bool) -> Result<(), RequestError> {
        if self.is_closing() {
            return Err(RequestError::ShuttingDown);
        }
        let read_only = |reason: Arc<String>| RequestError::ReadOnly { reason: (*reason).clone() };
        if let Some(reason) = self.failed.load_full() {
            return Err(read_only(reason));
        }
        match self.read_only.load_full() {
            Some(reason) if !frees_space => Err(read_only(reason)),
            _ => Ok(()),
        }
    }
}

impl ShardHealth {
    pub(crate) fn new(engine: Arc<ArcSwap<Arc<dyn ShardEngine>>>) -> Self {
        Self { quarantined: ArcSwapOption::empty(), engine }
    }

    /// The known damage in the replica's files. Unless a request runs into it, the replica stays in
    /// service until it is rebuilt, because the shard may need its vote, or have no other copy.
    pub(crate) fn damage(&self) -> Option<String> {
        self.engine.load().damage()
    }

    /// Takes the shard out of service.
    pub(crate) fn quarantine(&self, shard: ShardId, reason: String) {
        if self.quarantined.load().is_none() {
            tracing::error!(%shard, %reason, "the shard is out of service");
            self.quarantined.store(Some(Arc::new(reason)));
        }
    }

    pub(crate) fn quarantined(&self) -> Option<String> {
        self.quarantined.load_full().map(|reason| reason.as_ref().clone())
    }

    pub(crate) fn check(&self, shard: ShardId) -> Result<(), RequestError> {
        match &*self.quarantined.load() {
            None => Ok(()),
            Some(reason) => Err(RequestError::ShardUnavailable {
                shard,
                reason: format!(
                    "{reason}; the other shards are not affected; restore this shard from a backup"
                ),
            }),
        }
    }
}
