//! Fetches the shards that a restore on several nodes assigns to this node.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_backup::Error as BackupError;
use breccia_meta::restore::RestoreRecord;
use breccia_store::Engine;
use breccia_types::{ReplicaId, ShardId};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::blocking::on_disk;
use super::error::RestoreError;
use super::finishes::Finishes;
use super::founding::begin_shard;
use super::source::{BackupSource, FetchProgress, OnProgress};
use crate::storage::replicas::LocalReplicas;

/// Where in the data directory the files of unfinished shards are kept, also across restarts.
const DIRECTORY: &str = "restore";
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// This node's part in a restore.
pub(crate) struct ShardFetcher {
    pub(crate) source: BackupSource,
    pub(crate) data_dir: PathBuf,
    pub(crate) replicas: Arc<LocalReplicas>,
}

impl ShardFetcher {
    /// Fetches shards until the whole cluster is restored. Outages of the store are waited out.
    pub(crate) async fn run(self) -> Result<(), RestoreError> {
        let (mut changes, mut reported_at) = (self.replicas.cluster.changes(), Instant::now());
        while let Some(state) = self.replicas.cluster.state()
            && let Some(record) = state.pending_restore()
        {
            let (replicas, current) = (Arc::clone(&self.replicas), Arc::clone(&state));
            let next = on_disk(move || Ok(replicas.awaiting_backup(&current)?.pop_first()));
            let Some((shard, replica)) = next.await? else {
                if reported_at.elapsed() >= REPORT_EVERY {
                    let voters = |(shard, _)| state.placement.voters(shard).count();
                    let replicas: usize = state.placement.shards().map(voters).sum();
                    let (nodes, shards) = (state.members.len(), record.shard_bytes.len());
                    tracing::info!(nodes, shards, replicas, "waiting for the restore to finish");
                    reported_at = Instant::now();
                }
                // Only a change of the cluster state brings new work. The timeout is for the report.
                let _ = timeout(REPORT_EVERY, changes.changed()).await;
                continue;
            };
            match self.restore_shard(record, shard, replica).await {
                Err(RestoreError::Backup { message, cause })
                    if matches!(*cause, BackupError::Unreachable { .. }) =>
                {
                    tracing::warn!(%shard, error = message, "cannot fetch a shard; will retry");
                    sleep(RETRY_PAUSE).await;
                }
                restored => restored?,
            }
        }
        remove(self.data_dir.join(DIRECTORY)).await
    }

    async fn restore_shard(
        &self,
        record: &RestoreRecord,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<(), RestoreError> {
        let (number, cluster) = (Some(record.backup), Some(record.from_cluster));
        let mut fetcher = BackupSource { number, cluster, ..self.source.clone() }.open().await?;
        let (of, bytes, node) =
            (fetcher.shard(shard), fetcher.size_bytes(shard), self.replicas.node);
        fetcher.on_progress = Some(log_progress(bytes));
        let directory = self.data_dir.join(DIRECTORY).join(shard.to_string());
        tracing::info!(%shard, backup = record.backup, bytes, "fetching a shard");
        fetcher.fetch_missing(shard, &directory).await?;
        let files = directory.clone();
        let finishes = Finishes::of(fetcher.summary(), shard);
        let import = move |engine: &dyn Engine| {
            engine.check_export(shard, &files)?;
            let imported = engine.import_shard(shard, &files)?;
            finishes.apply(engine)?;
            begin_shard(engine, imported.as_ref(), shard, (replica, node))
        };
        let opened = self.replicas.open_restored((shard, replica), import).await;
        remove(directory).await?;
        opened.map_err(|error| of.replica_error(error))?;
        tracing::info!(%shard, "restored a shard");
        Ok(())
    }
}

fn log_progress(bytes: u64) -> OnProgress {
    let reported_at = Mutex::new(Instant::now());
    Arc::new(move |FetchProgress { shard, done_bytes, .. }| {
        let mut reported_at = reported_at.lock();
        if reported_at.elapsed() >= REPORT_EVERY {
            tracing::info!(%shard, done_bytes, bytes, "still fetching a shard");
            *reported_at = Instant::now();
        }
    })
}

async fn remove(directory: PathBuf) -> Result<(), RestoreError> {
    on_disk(move || match std::fs::remove_dir_all(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(RestoreError::at(&directory)),
    })
    .await
}
