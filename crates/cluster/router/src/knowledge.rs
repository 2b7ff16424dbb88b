//! A node's knowledge of other nodes: the leader of each shard, and the unreachable nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::route::Hint;

/// The time for which an unreachable node is skipped.
const SUSPECTED_FOR: Duration = Duration::from_secs(1);

/// The time for which a node's confirmation of its leadership stays valid for redirecting clients.
/// Requests that this node forwards need no such limit, because the response corrects it.
pub(crate) const SHOWN_FOR: Duration = Duration::from_secs(1);

/// The most recently reported leader of each shard. Holds at most one entry per shard.
///
/// A report about a third node only helps to find the leader, because it may be outdated or
/// circular. Only a node's own response or statement confirms that it is the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderCache(Mutex<BTreeMap<ShardId, KnownLeader>>);

/// The reported leader of one shard.
#[derive(Debug, Clone, Copy)]
struct KnownLeader {
    hint: Hint,
    /// The last time that the node itself confirmed its leadership.
    shown: Option<Instant>,
}

impl LeaderCache {
    pub(crate) fn get(&self, shard: ShardId) -> Option<Hint> {
        self.0.lock().get(&shard).map(|known| known.hint)
    }

    /// The node that has recently confirmed that it leads the shard.
    pub(crate) fn shown(&self, shard: ShardId) -> Option<NodeId> {
        let known = self.0.lock().get(&shard).copied()?;
        known.shown.is_some_and(|at| at.elapsed() < SHOWN_FOR).then_some(known.hint.leader)
    }

    /// Records a report about the shard's leader.
    pub(crate) fn learn(&self, shard: ShardId, hint: Hint) {
        let mut leaders = self.0.lock();
        let before = leaders.get(&shard).filter(|known| known.hint.leader == hint.leader);
        let shown = before.and_then(|known| known.shown);
        leaders.insert(shard, KnownLeader { hint, shown });
    }

    /// Records that the node named in the hint has confirmed its leadership.
    pub(crate) fn show(&self, shard: ShardId, hint: Hint, now: Instant) {
        self.0.lock().insert(shard, KnownLeader { hint, shown: Some(now) });
    }

    /// Removes the shard's entry if it names `node` as the leader.
    pub(crate) fn forget(&self, shard: ShardId, node: NodeId) {
        let mut leaders = self.0.lock();
        if leaders.get(&shard).is_some_and(|known| known.hint.leader == node) {
            leaders.remove(&shard);
        }
    }
}

/// Nodes that were recently unreachable. Holds at most one entry per node ever contacted.
#[derive(Debug, Default)]
pub(crate) struct SuspectNodes(Mutex<BTreeMap<NodeId, Instant>>);

impl SuspectNodes {
    pub(crate) fn add(&self, node: NodeId) {
        self.0.lock().insert(node, Instant::now() + SUSPECTED_FOR);
    }

    pub(crate) fn clear(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn list(&self) -> Vec<NodeId> {
        let mut suspects = self.0.lock();
        if suspects.is_empty() {
            return Vec::new();
        }
        let now = Instant::now();
        suspects.retain(|_, until| *until > now);
        suspects.keys().copied().collect()
    }
}
