//! Compares this node's disk with those of the other nodes, and gives up leadership if it is much
//! slower.
//!
//! The node acts by itself, because the placement driver may be waiting for the same disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_transport::Transport;
use breccia_types::NodeId;
use futures::future::{join, join_all};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cluster::control::{Answer, Ask, ask};
use crate::storage::disk_health::DiskReport;
use crate::storage::health::NodeHealth;
use crate::storage::led::LedShard;
use crate::storage::replicas::LocalReplicas;

const PROBE_PAUSE: Duration = Duration::from_millis(500);
const CHECK_PAUSE: Duration = Duration::from_millis(250);
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// Keeps the node's [`DiskReport`] current.
pub(crate) struct DiskMonitor {
    pub(crate) data_dir: PathBuf,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) transport: Arc<dyn Transport>,
}

impl DiskMonitor {
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(join(self.keep_probing(), self.keep_checking())).await;
    }

    async fn keep_probing(&self) {
        loop {
            sleep(PROBE_PAUSE).await;
            // A single node has nothing to be compared with, and should let its disk idle.
            if !self.peers().is_empty() {
                let (health, path) = (Arc::clone(&self.health), self.data_dir.clone());
                // This fails only when the runtime is stopping.
                let _ = tokio::task::spawn_blocking(move || health.disk.probe(&path)).await;
            }
        }
    }

    async fn keep_checking(&self) {
        let disk = &self.health.disk;
        loop {
            sleep(CHECK_PAUSE).await;
            let before = disk.measure(self.replicas.log.pending_for());
            let mut others = match before.is_suspect() {
                true => self.other_disks().await,
                false => BTreeMap::new(),
            };
            let own = disk.compare(others.values().copied().collect(), Instant::now());
            match (before.is_avoided, own.is_avoided) {
                (false, true) => tracing::error!(
                    own.is_hung,
                    "this node's disk is much slower than the others; giving up leadership"
                ),
                (true, false) => tracing::info!("this node's disk is healthy again"),
                _ => {}
            }
            if own.slower_than.is_some() {
                others.retain(|_, other| own.is_much_slower_than(other));
                self.hand_over(&others);
            }
        }
    }

    async fn other_disks(&self) -> BTreeMap<NodeId, DiskReport> {
        let asking = self.peers().into_iter().map(|node| async move {
            match ask(self.transport.as_ref(), node, &Ask::Disk, REPORT_TIMEOUT).await {
                Ok(Answer::Disk { disk }) => Some((node, disk)),
                _ => None,
            }
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// Starts to transfer every shard that this node leads to one of the `faster` nodes.
    fn hand_over(&self, faster: &BTreeMap<NodeId, DiskReport>) {
        for local in self.replicas.shards.load().values() {
            let Some(led) = LedShard::of(local) else { continue };
            let others = led.members.voters.iter().filter(|(_, node)| !faster.contains_key(node));
            let excluded: Vec<_> = others.map(|(replica, _)| *replica).collect();
            if let Some(heir) = led.heir(&excluded) {
                local.group.begin_transfer(heir);
            }
        }
    }

    fn peers(&self) -> Vec<NodeId> {
        let state = self.replicas.cluster.state();
        let members = state.iter().flat_map(|state| state.members.keys().copied());
        members.filter(|node| *node != self.replicas.node).collect()
    }
}
