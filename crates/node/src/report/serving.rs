//! Decides whether a load balancer should send clients to this node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::replica_health::ReplicaHealth;
use crate::node::Node;
use crate::storage::local::LocalShard;

/// The time after its start from which a node no longer waits for shards that are unavailable.
const STARTUP_PATIENCE: Duration = Duration::from_secs(30);

impl Node {
    /// Checks that the node has caught up since its start, and can serve some requests. Unlike
    /// [`Node::is_ready`], this tolerates what tends to affect all nodes at once: a shard without a
    /// leader, a full disk, and disks that are all slow.
    ///
    /// # Errors
    /// The reason why clients should use another node.
    pub fn check_serving(&self) -> Result<(), &'static str> {
        let (health, shards) = (&self.inner.shared.health, self.inner.shared.shards.load());
        let disk = health.disk.report();
        if health.is_closing() {
            Err("the node is shutting down")
        } else if health.failed().is_some() || self.task_failure().is_some() {
            Err("the node has failed; /v1/doctor says why")
        } else if disk.is_hung && disk.is_avoided {
            Err("the node's disk is hung")
        } else if !shards.values().any(LocalShard::is_in_contact) {
            Err("the node is not in contact with the leader of any shard")
        } else if health.has_caught_up.load(Ordering::Relaxed) || self.has_caught_up() {
            health.has_caught_up.store(true, Ordering::Relaxed);
            Ok(())
        } else {
            Err("the node is still catching up; /v1/shards shows its replicas")
        }
    }

    /// Whether a rollout may continue with the next node.
    fn has_caught_up(&self) -> bool {
        let shared = &self.inner.shared;
        let Some(state) = shared.view.state() else { return false };
        let (disk, is_late) =
            (shared.health.disk.report(), self.inner.started.elapsed() > STARTUP_PATIENCE);
        let is_settled = |local: &LocalShard| {
            let can_progress = local.is_in_contact()
                && local.data.health.quarantined().is_none()
                && !shared.health.is_disk_full();
            (ReplicaHealth::local(local, &disk).keeps_up() && local.group.staleness().is_some())
                || local.data.is_sealed()
                || (is_late && !can_progress)
        };
        // A node that was restarted with an empty disk must first take over from its predecessor.
        let address = self.peer_address();
        let mut predecessors =
            state.members.values().filter(|it| it.peer == address && it.node != shared.id);
        shared.shards.load().values().all(is_settled)
            && predecessors.all(|it| state.placement.held_by(it.node).next().is_none())
    }
}
