//! Keeps clients from a cluster that its peers are forming, until it has its replicas. Before that,
//! the loss of one disk could lose a write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_ring::{Placement, Role};
use breccia_service::meta::ClusterState;

use crate::node::Node;
use crate::open::OpenError;
use crate::storage::directory::Directory;

/// How often a node checks whether its new cluster has formed.
const POLL: Duration = Duration::from_millis(100);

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
    /// formed, it returns at once, also in later runs.
    ///
    /// # Errors
    /// If the data directory cannot be written.
    pub async fn wait_until_formed(&self) -> Result<(), OpenError> {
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
}

fn is_formed(state: &ClusterState, peers: usize) -> bool {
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
