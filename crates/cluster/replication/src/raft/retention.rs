//! Retains log entries beyond the budget for replicas that are behind, so that they need no
//! snapshot.
//!
//! A group's *floor* is the last entry that all of its replicas have, not counting those that
//! already need a snapshot. The leader knows it. Any follower may be the leader by the time a
//! replica returns, so followers request the floor when they are about to purge. The floor only
//! delays purges, so an outdated one costs disk space or a snapshot, but never data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_raft::Role;
use breccia_transport::Call;
use breccia_types::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::replica::{Replica, ReplicaState};
use super::wire::{self, MessageAddress};

/// Minimum interval between a follower's requests for the floor.
const REQUEST_PAUSE: Duration = Duration::from_millis(500);
/// Time without a request after which a follower no longer relies on the floor that it knows.
const FLOOR_AGE_MAX: Duration = Duration::from_secs(5);
/// The floor while a replica has not responded to the current leader. All entries are retained.
const UNKNOWN: u64 = 0;

/// How many bytes of entries a node's logs may hold beyond their budgets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionLimits {
    /// The limit for all logs together. Above it, the log that retains the most is purged.
    pub node_bytes_max: u64,
    /// Further limits for individual shards.
    pub shard_bytes_max: BTreeMap<ShardId, u64>,
}

/// The space that a node's logs use for replicas that are behind.
#[derive(Debug, Default)]
pub struct LogRetention(Mutex<RetentionState>);

#[derive(Debug, Default)]
struct RetentionState {
    limits: Option<RetentionLimits>,
    shard_bytes: BTreeMap<ShardId, u64>,
    /// The sum of `shard_bytes`.
    node_bytes: u64,
}

impl LogRetention {
    /// Enables retention, or changes its limits. All nodes must support the request for a floor.
    pub fn set_limits(&self, limits: RetentionLimits) {
        self.0.lock().limits = Some(limits);
    }

    /// The bytes of entries that the logs hold beyond their budgets.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.lock().node_bytes
    }

    /// Replaces a shard's claim, and returns whether it is granted. If not, the shard has no claim.
    fn claim(&self, shard: ShardId, bytes: u64) -> bool {
        let mut state = self.0.lock();
        let released = state.shard_bytes.remove(&shard).unwrap_or(0);
        state.node_bytes -= released;
        if bytes == 0 {
            return true;
        }
        let is_granted = state.allows(shard, bytes);
        if is_granted {
            state.shard_bytes.insert(shard, bytes);
            state.node_bytes += bytes;
        }
        is_granted
    }
}

impl RetentionState {
    fn allows(&self, shard: ShardId, bytes: u64) -> bool {
        let Some(limits) = &self.limits else { return false };
        let fits_shard = limits.shard_bytes_max.get(&shard).is_none_or(|max| bytes <= *max);
        let fits_node = self.node_bytes.saturating_add(bytes) <= limits.node_bytes_max;
        // Nothing more is gained by waiting for a larger log if this one does not fit by itself.
        let may_wait = || {
            bytes <= limits.node_bytes_max && self.shard_bytes.values().any(|other| *other > bytes)
        };
        fits_shard && (fits_node || may_wait())
    }
}

/// One replica's part in the node's retention, which is released on drop.
pub(crate) struct Retainer {
    node: Arc<LogRetention>,
    shard: ShardId,
    claimed_bytes: u64,
    /// The floor that was last computed here, or received from a leader.
    floor: Arc<AtomicU64>,
    requested: Option<Instant>,
}

impl Retainer {
    pub(crate) fn new(node: Arc<LogRetention>, shard: ShardId) -> Self {
        let floor = Arc::new(AtomicU64::new(UNKNOWN));
        Self { node, shard, claimed_bytes: 0, floor, requested: None }
    }

    /// The limit for all logs of the node, or `None` if retention is not enabled.
    pub(crate) fn node_bytes_max(&self) -> Option<u64> {
        self.node.0.lock().limits.as_ref().map(|limits| limits.node_bytes_max)
    }

    /// The last known floor, or `None` if retention is not enabled or the entries after the floor
    /// are already purged. A follower also requests the current floor, for a later call.
    pub(crate) fn floor(&mut self, replica: &Replica, purged: u64) -> Option<u64> {
        self.node_bytes_max()?;
        match replica.inspect(ReplicaState::log_floor) {
            Some(floor) => self.floor.store(floor, Ordering::Relaxed),
            None => self.request_floor(replica),
        }
        let floor = self.floor.load(Ordering::Relaxed);
        may_catch_up(floor, purged).then_some(floor)
    }

    fn request_floor(&mut self, replica: &Replica) {
        if self.requested.is_some_and(|at| at.elapsed() < REQUEST_PAUSE) {
            return;
        }
        if self.requested.is_none_or(|at| at.elapsed() > FLOOR_AGE_MAX) {
            self.floor.store(UNKNOWN, Ordering::Relaxed);
        }
        let Some(to) = replica.inspect(|state| state.raft.leader()) else { return };
        let Some(node) = replica.inspect(|state| state.node_of(to)) else { return };
        self.requested = Some(Instant::now());
        let call = Call {
            method: wire::LOG_FLOOR,
            body: MessageAddress { shard: self.shard, from: replica.shared.id, to }.encode(),
            timeout: replica.shared.timing.reply_timeout(),
        };
        let response = replica.peers.transport().call(node, call);
        let known = Arc::clone(&self.floor);
        replica.runtime.spawn(async move {
            if let Ok(Ok(floor)) = response.await.map(wire::decode_floor) {
                known.store(floor, Ordering::Relaxed);
            }
        });
    }

    /// Returns whether the log may hold `bytes` beyond its budget.
    pub(crate) fn claim(&mut self, bytes: u64) -> bool {
        let is_granted = self.node.claim(self.shard, bytes);
        if !is_granted && self.claimed_bytes > 0 {
            tracing::warn!(
                shard = %self.shard, bytes,
                "the log has reached its limit; replicas that are behind may need a snapshot"
            );
        }
        self.claimed_bytes = if is_granted { bytes } else { 0 };
        is_granted
    }

    pub(crate) fn release(&mut self) {
        if self.claimed_bytes > 0 {
            self.claim(0);
        }
    }
}

impl Drop for Retainer {
    fn drop(&mut self) {
        self.release();
    }
}

impl ReplicaState {
    /// The group's floor, if this replica is the leader.
    pub(crate) fn log_floor(&self) -> Option<u64> {
        let purged = self.raft.log().base().index.get();
        let matched = self.raft.peers().map(|(_, peer)| peer.matched.get());
        let counted = matched.filter(|matched| may_catch_up(*matched, purged));
        let floor = counted.fold(self.raft.committed().get(), u64::min);
        (self.raft.role() == Role::Leader).then_some(floor)
    }
}

/// Whether a log that begins after `purged` may suffice for a replica that has reached `matched`.
const fn may_catch_up(matched: u64, purged: u64) -> bool {
    matched == UNKNOWN || matched >= purged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_the_space_by_need_and_the_largest_log_gives_way() {
        let node = LogRetention::default();
        assert!(!node.claim(ShardId::new(1), 1));
        let shard_bytes_max = BTreeMap::from([(ShardId::new(3), 5)]);
        node.set_limits(RetentionLimits { node_bytes_max: 100, shard_bytes_max });
        for (shard, bytes, is_granted, total) in [
            (1, 90, true, 90),
            (3, 6, false, 90),
            (2, 20, true, 110),
            (1, 90, false, 20),
            (2, 100, true, 100),
            (2, 0, true, 0),
        ] {
            assert_eq!(node.claim(ShardId::new(shard), bytes), is_granted, "{shard}: {bytes}");
            assert_eq!(node.bytes(), total);
        }
    }
}
