//! Finds the leaders of shards, so that clients can be redirected to them.
//!
//! A node knows the leader of each shard of which it has a replica, and learns the other leaders
//! when it forwards requests. Cluster-aware clients are redirected instead, which leaves nothing to
//! forward. Before it redirects a client to a leader that has not been confirmed recently, the node
//! therefore queries the shard's voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_ring::Role;
use breccia_transport::TransportError;
use breccia_types::{NodeId, ShardId};
use futures::future::join_all;
use tokio::time::Instant;

use crate::cluster::control::{Answer, Ask, AskError, ask};
use crate::node::Node;

/// How long a node may take to report the shards that it leads.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// The minimum interval between two rounds of queries.
const ASKED_EVERY: Duration = Duration::from_millis(250);

impl Node {
    /// Returns the leader of a shard if it is certain enough for redirecting clients: the leader
    /// was heard from within the last second, and has not been unreachable since. Otherwise this
    /// node should forward the request.
    #[must_use]
    pub fn certain_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.inner.requests.router.certain_leader(shard)
    }

    /// Queries other nodes for the leaders that are uncertain, and waits up to half a second for
    /// the responses. Concurrent calls share one round of queries. Cancel-safe.
    pub async fn find_leaders(&self) {
        if self.stands_alone() || self.holders_to_ask().is_empty() {
            return;
        }
        let mut asked = self.inner.cluster.finding.lock().await;
        if asked.is_some_and(|at| at.elapsed() < ASKED_EVERY) {
            return;
        }
        let answers = join_all(self.holders_to_ask().into_iter().map(|node| self.led_by(node)));
        // A deposed leader that does not know it yet reports an earlier term.
        let mut leaders: BTreeMap<ShardId, (u64, NodeId)> = BTreeMap::new();
        for (shard, term, node) in answers.await.into_iter().flatten() {
            let leader = leaders.entry(shard).or_insert((term, node));
            *leader = (*leader).max((term, node));
        }
        for (shard, (_, node)) in leaders {
            self.inner.requests.router.on_leader(shard, node);
        }
        *asked = Some(Instant::now());
    }

    /// The other nodes that are voters in a shard whose leader is uncertain.
    fn holders_to_ask(&self) -> BTreeSet<NodeId> {
        let placement = self.placement();
        let uncertain = placement.shards().map(|(shard, _)| shard);
        let uncertain = uncertain.filter(|shard| self.certain_leader(*shard).is_none());
        let places = uncertain.flat_map(|shard| placement.replicas(shard));
        let voters = places.filter(|place| place.role == Role::Voter).map(|place| place.node);
        voters.filter(|node| *node != self.inner.shared.id).collect()
    }

    /// The shards that a node reports leading, with their terms.
    async fn led_by(&self, node: NodeId) -> Vec<(ShardId, u64, NodeId)> {
        match ask(self.inner.shared.transport.as_ref(), node, &Ask::Led, ANSWER_WITHIN).await {
            Ok(Answer::Led { shards, .. }) => {
                shards.into_iter().map(|led| (led.shard, led.term, node)).collect()
            }
            Err(AskError::Transport(
                TransportError::Unreachable { .. } | TransportError::TimedOut { .. },
            )) => {
                self.inner.requests.router.on_unreachable(node);
                Vec::new()
            }
            Ok(_) | Err(_) => Vec::new(),
        }
    }
}
