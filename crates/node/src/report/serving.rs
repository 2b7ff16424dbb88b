//! Decides whether a load balancer should send clients to this node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::cluster::replica_health::ReplicaHealth;
use crate::handles::ReportsHandle;
use crate::node::{Node, WeakNode};
use crate::storage::local::LocalShard;

/// The time after its start from which a node no longer waits for shards that are unavailable.
const STARTUP_PATIENCE: Duration = Duration::from_secs(30);
/// How often a node that has just started checks whether it has caught up.
const CATCH_UP_POLL: Duration = Duration::from_millis(500);

impl ReportsHandle {
    /// Checks that the node has caught up since its start, and can serve some requests. Unlike
    /// [`Node::is_ready`], this tolerates what tends to affect all nodes at once: a shard without a
    /// leader, a full disk, and disks that are all slow.
    ///
    /// # Errors
    /// The reason why clients should use another node.
    pub fn check_serving(&self) -> Result<(), &'static str> {
        let (health, shards) =
            (&self.node.inner.shared.health, self.node.inner.shared.shards.load());
        let disk = health.disk.report();
        if health.is_closing() {
            Err("the node is shutting down")
        } else if health.failed().is_some() || self.task_failure().is_some() {
            Err("the node has failed; /v1/doctor says why")
        } else if shards.values().any(|local| local.group.is_diverged()) {
            Err("a replica on the node has a conflicting history; run `breccia doctor`")
        } else if disk.is_hung && disk.is_avoided {
            Err("the node's disk is hung")
        } else if !shards.values().any(LocalShard::is_in_contact) {
            Err("the node is not in contact with the leader of any shard")
        } else if let Err(reason) = self.check_services() {
            Err(reason)
        } else if health.has_caught_up.load(Ordering::Relaxed) || self.has_caught_up() {
            health.has_caught_up.store(true, Ordering::Relaxed);
            Ok(())
        } else {
            Err("the node is still catching up; /v1/shards shows its replicas")
        }
    }

    /// Records when the node has first caught up. Without this task, a first health check during a
    /// later copy of a replica would take the node out of service.
    pub(crate) async fn watch_catch_up(node: WeakNode, stop: CancellationToken) {
        let is_pending = |node: Node| {
            let state = node.inner.shared.view.state();
            state.is_some_and(|it| it.pending_restore().is_some())
                || node.reports().check_serving().is_err()
        };
        while stop.run_until_cancelled(tokio::time::sleep(CATCH_UP_POLL)).await.is_some() {
            if !node.upgrade().map(Node::of).is_some_and(is_pending) {
                return;
            }
        }
    }

    /// Whether a rollout may continue with the next node.
    fn has_caught_up(&self) -> bool {
        let shared = &self.node.inner.shared;
        let Some(state) = shared.view.state() else { return false };
        let (disk, is_late) =
            (shared.health.disk.report(), self.node.inner.started.elapsed() > STARTUP_PATIENCE);
        let is_settled = |local: &LocalShard| {
            let can_progress = local.is_in_contact()
                && local.data.health.quarantined().is_none()
                && !shared.health.is_disk_full();
            (ReplicaHealth::local(local, &disk).keeps_up() && local.group.staleness().is_some())
                || local.data.is_sealed()
                || (is_late && !can_progress)
        };
        // A node that was restarted with an empty disk must first take over from its predecessor.
        let address = self.node.cluster().peer_address();
        let mut predecessors =
            state.members.values().filter(|it| it.peer == address && it.node != shared.id);
        shared.shards.load().values().all(is_settled)
            && predecessors.all(|it| state.placement.held_by(it.node).next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use breccia_testkit::waiting::wait_until;

    use super::*;
    use crate::NodeConfig;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_records_that_it_has_caught_up_without_a_health_check() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let has_caught_up = &node.inner.shared.health.has_caught_up;
        wait_until("it has caught up", async || has_caught_up.load(Ordering::Relaxed)).await;
        node.shutdown().await;
    }
}
