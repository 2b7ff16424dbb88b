//! Connects the transaction protocol to the node's router and clocks.

use std::sync::Arc;
use std::time::Duration;

use breccia_ring::Placement;
use breccia_router::Router;
use breccia_shard::transactions::Attempt;
use breccia_transactions::Cluster;
use breccia_types::{Command, NodeClock, NodeId, Outcome, RequestError, ShardId, Timestamp};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Liveness;
use crate::base::outcome::no_reply;
use crate::base::view::ClusterView;
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// The most attempts that wait to be settled. Any others are left to the leaders of their homes.
const UNSETTLED_MAX: usize = 50_000;

/// The cluster, as the coordinators and the resolver of one node see it.
pub(crate) struct NodeCluster {
    pub(crate) node: NodeId,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) shards: ShardMap,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) router: Router,
    pub(crate) liveness: Liveness,
    pub(crate) started: Instant,
    /// The attempts whose parts are all finished, and whose homes do not know that yet.
    pub(crate) unsettled: Mutex<Vec<Attempt>>,
}

impl NodeCluster {
    /// Sends a command without its slots, so that the router does not pass it on after a split.
    pub(super) fn write(
        &self,
        shard: ShardId,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send + use<> {
        let writing = self.router.write(shard, vec![command], deadline);
        writing.map(|outcomes| outcomes?.pop().ok_or_else(no_reply))
    }

    /// The shards that this node leads and that have a part or an open decision.
    pub(super) fn active_shards(&self) -> Vec<LocalShard> {
        let is_active = |shard: &&LocalShard| {
            let locks = shard.data.locks();
            !locks.is_empty() || locks.read().open_decisions().next().is_some()
        };
        self.shards.load().values().filter(is_active).filter(|it| is_led(it)).cloned().collect()
    }
}

/// The records of a sealed shard belong to its children.
pub(super) fn is_led(shard: &LocalShard) -> bool {
    shard.is_led_here() && !shard.data.is_sealed()
}

impl Cluster for NodeCluster {
    fn node(&self) -> NodeId {
        self.node
    }

    fn placement(&self) -> Arc<Placement> {
        self.view.placement()
    }

    fn send(
        &self,
        shard: ShardId,
        command: Command,
        deadline: Duration,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send {
        self.write(shard, command, self.started + deadline)
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn begin(&self, attempt: &Attempt) {
        self.liveness.begin(attempt);
    }

    fn end(&self, attempt: &Attempt) {
        self.liveness.end(attempt);
    }

    async fn is_working(&self, attempt: &Attempt) -> bool {
        self.liveness.is_working(attempt).await
    }

    fn settle_later(&self, attempt: Attempt) {
        let mut unsettled = self.unsettled.lock();
        if unsettled.len() < UNSETTLED_MAX {
            unsettled.push(attempt);
        }
    }
}
