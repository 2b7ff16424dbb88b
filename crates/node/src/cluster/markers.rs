//! Keeps the markers of committed transactions while a recovery may need them.
//!
//! A replica that is down or behind may still hold a part that its leader has finished. If a
//! recovery makes it the leader, only the home's marker shows that the part must be applied.

use std::time::Duration;

use breccia_types::limits::TRANSACTION_ATTEMPT_LIFETIME;
use tokio_util::sync::CancellationToken;

use super::replica_health::ReplicaHealth;
use crate::node::{Node, WeakNode};
use crate::report::overview::ShardOverview;

/// How often a node checks the replicas of the cluster.
const CHECK_EVERY: Duration = Duration::from_secs(30);

/// Releases expired markers to compaction whenever all replicas of all shards keep up.
pub(super) async fn release_markers(node: WeakNode, stop: CancellationToken) {
    let checks = async {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let Some(node) = node.upgrade().map(Node::of) else { return };
            // Attempts that expire soon have long been finished. Their markers are released in
            // advance, so that a healthy cluster keeps none beyond its expiry.
            let until = node.clock().now().saturating_add(TRANSACTION_ATTEMPT_LIFETIME / 3);
            if node.reports().overview().await.is_ok_and(|it| it.shards.iter().all(keeps_up)) {
                node.inner.shared.view.rules.release_markers(until);
            }
        }
    };
    stop.run_until_cancelled(checks).await;
}

fn keeps_up(shard: &ShardOverview) -> bool {
    shard.leader.is_some() && shard.replicas.iter().all(|it| ReplicaHealth::reported(it).keeps_up())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeConfig;

    #[tokio::test(flavor = "multi_thread")]
    async fn markers_are_kept_while_a_shard_has_no_leader_or_a_silent_or_lagging_replica() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let shards = async || node.reports().overview().await.expect("an overview").shards;
        let is_healthy = async || shards().await.iter().all(keeps_up);
        breccia_testkit::waiting::wait_until("all replicas keep up", is_healthy).await;
        let faults: [fn(&mut ShardOverview); 3] = [
            |shard| shard.leader = None,
            |shard| shard.replicas[0].role = None,
            |shard| shard.replicas[0].behind_millis = Some(60_000),
        ];
        for fault in faults {
            let mut shard = shards().await.remove(0);
            fault(&mut shard);
            assert!(!keeps_up(&shard), "{shard:?}");
        }
        node.shutdown().await;
    }
}
