//! The state of a shard's replica that persists across restarts of the replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_types::{NodeClock, ReplicaId, ShardId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::proposals::{ByteBudget, ProposalQueue};
use super::replica::Replica;
use super::timing::Timing;
use crate::consensus::ProposeError;

/// The health of a replica, independent of its role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupHealth {
    /// The replica is running normally.
    Running,
    /// The replica is running, but logging or applying entries is blocked by a full disk or another
    /// transient storage error.
    DiskFull {
        /// The storage error.
        reason: String,
    },
    /// The replica is running, but is not applying committed entries.
    Stalled,
    /// The replica failed and is being restarted.
    Restarting {
        /// A description of the failure.
        reason: String,
        /// The number of recent failures.
        failures: usize,
    },
    /// The replica failed too often and is no longer restarted. An operator must intervene.
    Quarantined {
        /// A description of the last failure.
        reason: String,
    },
    /// The replica is closed.
    Closed,
    /// The replica has committed entries that the group's leader lacks. It is not restarted, and
    /// keeps its data, which may be the only copy of those entries.
    Diverged {
        /// A description of the conflict.
        reason: String,
    },
}

/// The state that a group's handle, its supervisor and the current run share.
pub(crate) struct ReplicaShared {
    pub(crate) shard: ShardId,
    pub(crate) id: ReplicaId,
    pub(crate) timing: Timing,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) queue: ProposalQueue,
    /// Held during a membership change or leadership transfer, so that only one runs at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Whether any run has seen a leader whose log conflicts with a committed entry.
    pub(crate) has_seen_divergence: AtomicBool,
    replica: RwLock<Option<Arc<Replica>>>,
    health: Mutex<GroupHealth>,
    /// Whether the health is [`GroupHealth::DiskFull`]. Kept separately because every proposal checks
    /// it.
    is_disk_full: AtomicBool,
    closing: watch::Sender<bool>,
}

impl ReplicaShared {
    pub(crate) fn new(
        shard: ShardId,
        id: ReplicaId,
        timing: Timing,
        clock: Arc<NodeClock>,
        budget: Arc<ByteBudget>,
    ) -> Self {
        Self {
            shard,
            id,
            timing,
            clock,
            queue: ProposalQueue::new(budget),
            changing: tokio::sync::Mutex::default(),
            has_seen_divergence: AtomicBool::new(false),
            replica: RwLock::new(None),
            health: Mutex::new(GroupHealth::Running),
            is_disk_full: AtomicBool::new(false),
            closing: watch::Sender::new(false),
        }
    }

    /// The replica's current run, if it is running.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.read().clone()
    }

    pub(crate) fn set_replica(&self, replica: Option<Arc<Replica>>) {
        *self.replica.write() = replica;
    }

    pub(crate) fn health(&self) -> GroupHealth {
        self.health.lock().clone()
    }

    pub(crate) fn is_diverged(&self) -> bool {
        matches!(*self.health.lock(), GroupHealth::Diverged { .. })
    }

    pub(crate) fn set_health(&self, health: GroupHealth) {
        let mut current = self.health.lock();
        // A tick that began before the replica stopped must not report it as running.
        if matches!(*current, GroupHealth::Diverged { .. }) && health != GroupHealth::Closed {
            return;
        }
        let is_disk_full = matches!(health, GroupHealth::DiskFull { .. });
        self.is_disk_full.store(is_disk_full, Ordering::Release);
        if *current != health {
            tracing::info!(shard = %self.shard, replica = %self.id, ?health, "health changed");
            *current = health;
        }
    }

    /// The error for proposals that arrive while the replica is not running.
    pub(crate) fn not_running(&self) -> ProposeError {
        match self.health() {
            GroupHealth::Closed => ProposeError::Closed,
            GroupHealth::Restarting { reason, .. }
            | GroupHealth::Quarantined { reason }
            | GroupHealth::Diverged { reason } => ProposeError::Failed { reason },
            _ => ProposeError::Failed { reason: "it is still starting".to_owned() },
        }
    }

    /// The reason why entries are waiting for storage, if they are.
    pub(crate) fn disk_full(&self) -> Option<String> {
        if !self.is_disk_full.load(Ordering::Acquire) {
            return None;
        }
        match &*self.health.lock() {
            GroupHealth::DiskFull { reason } => Some(reason.clone()),
            _ => None,
        }
    }

    /// Asks the group's tasks to stop.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
        self.queue.close();
    }

    /// Waits until the group's tasks are asked to stop.
    pub(crate) async fn closed(&self) {
        // This fails only if the sender is dropped, and `self` owns the sender.
        let _ = self.closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }
}
