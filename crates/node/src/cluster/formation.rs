//! Keeps clients from a cluster that its peers are forming, until it has its replicas. Before that,
//! the loss of one disk could lose a write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_ring::{Placement, Role};
use futures::future::BoxFuture;

use crate::node::Node;
use crate::open::OpenError;
use crate::restore::{RestoreError, ShardFetcher};
use crate::storage::directory::Directory;

/// How often a node checks whether its new cluster has formed.
const POLL: Duration = Duration::from_millis(100);

/// How long a node without a backup to restore waits to learn that its cluster is restored.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(10);

/// Whether this node still waits for its cluster to form.
#[derive(Debug, Clone, Default)]
pub(crate) struct Formation(Arc<AtomicBool>);

impl Formation {
    pub(crate) fn is_forming(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set_forming(&self, is_forming: bool) {
        self.0.store(is_forming, Ordering::Relaxed);
    }
}

impl Node {
    /// Waits until a new cluster that is formed from [`Discovery::peers`](crate::Discovery::peers)
    /// has its replicas on those peers. Call this before serving clients. Once the cluster has
    /// formed, it returns at once, also in later runs. With
    /// [`NodeConfig::restore`](crate::NodeConfig::restore), this call fetches the node's shards.
    ///
    /// # Errors
    /// If the data directory cannot be written, or the restore fails.
    pub async fn wait_until_formed(&self) -> Result<(), OpenError> {
        self.finish_restore().await?;
        let cluster = &self.inner.cluster;
        if !cluster.formation.is_forming() {
            return Ok(());
        }
        tracing::info!("waiting for the nodes in --peers to have their replicas");
        let peers = cluster.options.discovery.peers.len();
        while !self.inner.shared.view.state().is_some_and(|state| is_formed(&state, peers)) {
            tokio::time::sleep(POLL).await;
        }
        if let Some(path) = cluster.directory.clone() {
            let record = move || Directory::open(&path)?.set_forming(false);
            let recorded = tokio::task::spawn_blocking(record).await;
            recorded.map_err(|error| OpenError::Thread(error.into()))??;
        }
        cluster.formation.set_forming(false);
        Ok(())
    }

    fn finish_restore(&self) -> BoxFuture<'_, Result<(), RestoreError>> {
        Box::pin(async move {
            let (cluster, replicas) = (&self.inner.cluster, &self.inner.storage.replicas);
            let Some(state) = replicas.cluster.state() else { return Ok(()) };
            let Some((restore, data_dir)) =
                cluster.options.restore.clone().zip(cluster.directory.clone())
            else {
                // A node that was down when the restore finished must first learn of that.
                let has_finished = replicas
                    .cluster
                    .wait_until(CAUGHT_UP_WITHIN, |it| it.pending_restore().is_none());
                return if has_finished.await { Ok(()) } else { Err(RestoreError::SourceRequired) };
            };
            restore.check(&state, &data_dir)?;
            ShardFetcher { source: restore.source, data_dir, replicas: Arc::clone(replicas) }
                .run()
                .await?;
            if let Some(record) = state.pending_restore() {
                replicas.keep_what_is_known().await?;
                tracing::warn!(
                    record.backup,
                    "restored the backup as a new cluster, which has no backup schedule and holds \
                     the effects of services; see \"Restore the cluster\" in docs/backup.md"
                );
            }
            Ok(())
        })
    }
}

/// Whether every shard has the replicas that it should have on this many nodes.
pub(super) fn is_formed(state: &ClusterState, peers: usize) -> bool {
    let replicas = peers.min(state.settings.replicas.into());
    // With an even number of replicas, one does not vote.
    let voters = replicas.saturating_sub(1) | 1;
    let is_placed = |placement: &Placement| {
        placement.shards().map(|(shard, _)| placement.replicas(shard)).all(|places| {
            places.len() >= replicas
                && places.iter().filter(|place| place.role == Role::Voter).count() >= voters
        })
    };
    is_placed(&state.placement) && is_placed(&state.meta_placement)
}
