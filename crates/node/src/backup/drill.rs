//! Restore drills: a node restores one shard of the newest backup, reads it, and removes it.

use breccia_meta::ClusterState;
use breccia_meta::backups::{BackupChange, DrillRecord, DrillResult};
use breccia_types::ShardId;
use futures::future::{BoxFuture, join_all};

use super::config::Store;
use super::decision::{node_to_drill, shard_to_drill};
use super::protocol::{Job, JobOutput, Worker};
use super::scheduler::Coordinator;
use crate::restore::{BackupSource, verify};

impl Coordinator {
    /// Has a node carry out the next drill, and records the result. A drill that is interrupted is
    /// not recorded, so the next coordinator repeats it.
    pub(super) async fn drill(&self, state: &ClusterState) -> Result<(), String> {
        let record = &state.backups;
        let (Some(newest), Some(shard)) = (&record.complete, shard_to_drill(record)) else {
            return Ok(());
        };
        let backup = newest.number;
        let is_newest = |state: &ClusterState| state.backups.latest == record.latest;
        let drilling = Box::pin(self.drill_somewhere(state, backup, shard));
        let Some(result) = self.while_leading(is_newest, drilling).await else { return Ok(()) };
        let result = result.unwrap_or_else(|reason| DrillResult::NotRun { reason });
        match &result {
            DrillResult::Passed { rows } => {
                tracing::info!(backup, %shard, rows, "a restore drill passed");
            }
            DrillResult::Failed { reason } | DrillResult::NotRun { reason } => {
                tracing::error!(backup, %shard, reason, "a restore drill failed");
            }
        }
        let drill = DrillRecord { backup, shard, ended_at: self.clock.now(), result };
        let number = record.drills.saturating_add(1);
        self.record(BackupChange::EndDrill { number, drill }).await.map(drop)
    }

    /// Fails if no node can carry out the drill.
    async fn drill_somewhere(
        &self,
        state: &ClusterState,
        backup: u64,
        shard: ShardId,
    ) -> Result<DrillResult, String> {
        let store = self.store()?;
        let bytes = match store.repository.open(state.id, Some(backup)).await {
            Ok(opened) => {
                let found = opened.summary().shards.iter().find(|found| found.id == shard);
                found.map_or(0, |found| found.size_bytes)
            }
            Err(error) => return Ok(failure(error.damaged_object().is_some(), error.to_string())),
        };
        let probing: Vec<_> = state.members.keys().map(|node| self.probe(*node, &store)).collect();
        let probed = state.members.keys().zip(join_all(probing).await);
        let spare =
            probed.filter_map(|(node, probe)| Some((*node, probe.ok()?.spare_bytes))).collect();
        let node = node_to_drill(&spare, bytes).ok_or_else(|| {
            format!(
                "no node with backup settings has room for twice the shard's {bytes} bytes; free \
                 disk space on one node"
            )
        })?;
        let job = [(node, Job::Drill { backup, shard })].into();
        match self.run_jobs(job, &|_, _| {}).await.map_err(|error| error.to_string())?.pop() {
            Some(JobOutput::Drilled { result }) => Ok(result),
            _ => Err(self.blame(node, "unexpected response")),
        }
    }
}

/// Returns the work of a drill on this node. It fails if the disk gets near its reserve.
pub(super) fn drill_here(
    worker: &Worker,
    store: &Store,
    backup: u64,
    shard: ShardId,
) -> Result<BoxFuture<'static, Result<JobOutput, String>>, String> {
    let mut source = BackupSource::new(store.repository.clone(), Some(backup));
    source.cluster = Some(worker.view.known_state().map_err(|error| error.to_string())?.id);
    let mut options = worker.verify_options.clone();
    options.shard = Some(shard);
    let disk = worker.disk.clone();
    Ok(Box::pin(async move {
        let result = tokio::select! {
            verified = verify(source, options) => match verified {
                Ok(verified) => DrillResult::Passed { rows: verified.rows() },
                Err(error) => failure(error.is_damage(), error.to_string()),
            },
            () = disk.until_near_reserve() => {
                return Err("its disk is near the reserve; free disk space".to_owned());
            }
        };
        Ok(JobOutput::Drilled { result })
    }))
}

/// Only damage counts against the backup. Sending the shard again would not help if, for example,
/// the store was unreachable.
const fn failure(is_damage: bool, reason: String) -> DrillResult {
    if is_damage { DrillResult::Failed { reason } } else { DrillResult::NotRun { reason } }
}
