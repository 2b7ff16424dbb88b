//! What stays of a shard's replica while it is stopped and started again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_types::{NodeClock, ReplicaId, ShardId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::proposals::{ByteBudget, ProposalQueue};
use super::replica::Replica;
use super::timing::Timing;
use crate::consensus::ProposeError;

/// How a replica is, apart from its role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupHealth {
    /// It runs.
    Running,
    /// It runs, but entries wait for room, in the log or to be applied.
    NoRoom {
        /// What the storage says.
        reason: String,
    },
    /// It runs, but what a majority has is not being applied.
    Stalled,
    /// It failed and is being started again.
    Restarting {
        /// How it failed.
        reason: String,
        /// How often it failed of late.
        failures: usize,
    },
    /// It failed so often that it was given up; an operator must look at it.
    Quarantined {
        /// How it failed the last time.
        reason: String,
    },
    /// It is closed.
    Closed,
}

/// Shared between a group's handle, its supervisor and the present run.
pub(crate) struct Shared {
    pub(crate) shard: ShardId,
    pub(crate) id: ReplicaId,
    pub(crate) timing: Timing,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) queue: ProposalQueue,
    /// Held by the one change of replicas or leadership that is under way.
    pub(crate) changing: tokio::sync::Mutex<()>,
    replica: RwLock<Option<Arc<Replica>>>,
    health: Mutex<GroupHealth>,
    /// Whether the health is [`GroupHealth::NoRoom`]: asked for every proposal.
    is_disk_full: AtomicBool,
    closing: watch::Sender<bool>,
}

impl Shared {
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
            replica: RwLock::new(None),
            health: Mutex::new(GroupHealth::Running),
            is_disk_full: AtomicBool::new(false),
            closing: watch::Sender::new(false),
        }
    }

    /// The replica's present run.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.read().clone()
    }

    pub(crate) fn set_replica(&self, replica: Option<Arc<Replica>>) {
        *self.replica.write() = replica;
    }

    pub(crate) fn health(&self) -> GroupHealth {
        self.health.lock().clone()
    }

    pub(crate) fn set_health(&self, health: GroupHealth) {
        let mut current = self.health.lock();
        let is_disk_full = matches!(health, GroupHealth::NoRoom { .. });
        self.is_disk_full.store(is_disk_full, Ordering::Release);
        if *current != health {
            tracing::info!(shard = %self.shard, replica = %self.id, ?health, "health");
            *current = health;
        }
    }

    /// Why nothing can be proposed while the replica does not run.
    pub(crate) fn not_running(&self) -> ProposeError {
        match self.health() {
            GroupHealth::Closed => ProposeError::Closed,
            GroupHealth::Restarting { reason, .. } | GroupHealth::Quarantined { reason } => {
                ProposeError::Failed { reason }
            }
            _ => ProposeError::Failed { reason: "it is being started".to_owned() },
        }
    }

    /// Why entries wait for room, if they do.
    pub(crate) fn disk_full(&self) -> Option<String> {
        if !self.is_disk_full.load(Ordering::Acquire) {
            return None;
        }
        match &*self.health.lock() {
            GroupHealth::NoRoom { reason } => Some(reason.clone()),
            _ => None,
        }
    }

    /// Asks the group's tasks to end.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
        self.queue.close();
    }

    /// Waits until the tasks are asked to end.
    pub(crate) async fn closed(&self) {
        // Fails only when the sender is gone, which `self` holds.
        let _ = self.closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }
}
