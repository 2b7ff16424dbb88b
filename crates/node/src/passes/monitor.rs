//! What a node's worker shares with requests: its obstacles, its figures and its evaluator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use breccia_shard::passes::{PhaseId, RowEvaluator};
use breccia_types::ShardId;
use parking_lot::Mutex;

use crate::inspect::protocol::PausedPhase;

/// The passes in the shards that this node leads.
#[derive(Default)]
pub(crate) struct PassMonitor {
    pub(super) evaluator: Mutex<Option<Arc<dyn RowEvaluator>>>,
    pub(super) rows_changed: AtomicU64,
    /// The running jobs, each with its obstacle, if it has one.
    jobs: Mutex<BTreeMap<JobId, Option<String>>>,
}

/// One phase in one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobId {
    pub(super) phase: PhaseId,
    pub(super) shard: ShardId,
}

/// The passes in the shards that a node leads. A shard counts once for each of its passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PassMetrics {
    /// The number of shards that have not finished a pass.
    pub running_shards: u64,
    /// The number of those shards that cannot continue, for example for lack of disk space.
    pub paused_shards: u64,
    /// The number of rows that this node's pages have changed since it started.
    pub rows_changed: u64,
}

impl PassMonitor {
    /// Returns the obstacles of the jobs that are paused.
    pub(crate) fn paused(&self) -> Vec<PausedPhase> {
        let mut paused = Vec::new();
        for (job, obstacle) in &*self.jobs.lock() {
            if let Some(obstacle) = obstacle {
                let reason = format!("shard {} is paused: {obstacle}", job.shard);
                paused.push(PausedPhase { phase: job.phase.0, reason });
            }
        }
        paused
    }

    /// Records that a job is running, and whether it is paused.
    pub(super) fn record(&self, job: JobId, obstacle: Option<String>) {
        let before = self.jobs.lock().insert(job, obstacle.clone()).flatten();
        match (before, obstacle) {
            (None, Some(reason)) => tracing::warn!(shard = %job.shard, reason, "a pass is paused"),
            (Some(_), None) => tracing::info!(shard = %job.shard, "a pass has resumed"),
            _ => {}
        }
    }

    pub(super) fn forget(&self, job: JobId) {
        self.jobs.lock().remove(&job);
    }

    pub(super) fn metrics(&self) -> PassMetrics {
        let jobs = self.jobs.lock();
        PassMetrics {
            running_shards: jobs.len() as u64,
            paused_shards: jobs.values().flatten().count() as u64,
            rows_changed: self.rows_changed.load(Ordering::Relaxed),
        }
    }
}
