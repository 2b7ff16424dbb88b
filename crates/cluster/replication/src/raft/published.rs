//! The replica state that every request needs, readable without the replica's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use breccia_raft::{LogId, Role};
use breccia_types::LogIndex;

use super::clock;
use super::replica::ReplicaState;
use super::status::Leadership;
use crate::consensus::LeaderHint;

/// Replica state that is written under the replica's lock and read without it.
pub(crate) struct PublishedState {
    leadership: ArcSwap<Leadership>,
    is_stopped: AtomicBool,
    takes_proposals: AtomicBool,
    /// End of the read lease, in microseconds of the process's clock.
    lease_until: AtomicU64,
    /// Time of the last contact with the leader or, on the leader, with a majority. 0 means never.
    contact: AtomicU64,
    last_index: AtomicU64,
}

/// The state whose changes wake waiting tasks: the leader, the membership, and whether the
/// membership is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchedState {
    leadership: Leadership,
    members: Option<LogId>,
    is_settled: bool,
}

impl WatchedState {
    pub(crate) const fn leadership(&self) -> Leadership {
        self.leadership
    }
}

impl Default for WatchedState {
    fn default() -> Self {
        Self { leadership: Leadership::Other(None), members: None, is_settled: false }
    }
}

impl Default for PublishedState {
    fn default() -> Self {
        Self {
            leadership: ArcSwap::from_pointee(Leadership::Other(None)),
            is_stopped: AtomicBool::new(false),
            takes_proposals: AtomicBool::new(false),
            lease_until: AtomicU64::new(0),
            contact: AtomicU64::new(0),
            last_index: AtomicU64::new(0),
        }
    }
}

impl PublishedState {
    /// Publishes the replica's current state. Returns whether the [`WatchedState`] has changed.
    pub(crate) fn update(&self, state: &mut ReplicaState) -> bool {
        let raft = &state.raft;
        let lease = raft.lease_until().map_or(0, |until| until.micros());
        self.lease_until.store(lease, Ordering::Release);
        self.takes_proposals.store(raft.takes_proposals(), Ordering::Release);
        let heard = if raft.role() == Role::Leader { raft.quorum_acked() } else { raft.heard() };
        self.contact.store(heard.map_or(0, |heard| heard.micros()), Ordering::Relaxed);
        self.last_index.store(raft.log().last().index.get(), Ordering::Relaxed);
        let leader = raft.leader();
        let hint = leader.and_then(|replica| {
            let node = state.node_of(replica)?;
            Some(LeaderHint { replica, node })
        });
        let leadership = match raft.role() {
            Role::Leader => Leadership::Own,
            Role::Learner | Role::Follower | Role::Candidate => Leadership::Other(hint),
        };
        let is_settled = raft.is_membership_committed();
        let seen = WatchedState { leadership, members: raft.membership().log_id, is_settled };
        if seen == state.seen {
            return false;
        }
        if leadership != state.seen.leadership {
            self.leadership.store(Arc::new(leadership));
        }
        state.seen = seen;
        true
    }

    /// Marks the run as ended.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.lease_until.store(0, Ordering::Release);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn takes_proposals(&self) -> bool {
        self.takes_proposals.load(Ordering::Acquire)
    }

    /// The index of the last entry in the replica's log.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex::new(self.last_index.load(Ordering::Relaxed))
    }

    /// The current leader, as this replica knows it.
    pub(crate) fn leadership(&self) -> Leadership {
        match self.is_stopped() {
            true => Leadership::Stopped,
            false => **self.leadership.load(),
        }
    }

    /// Whether this replica is certainly the leader now and has applied every acknowledged write,
    /// so that a read need not contact other replicas.
    pub(crate) fn may_read(&self) -> bool {
        match self.lease_until.load(Ordering::Acquire) {
            0 => false,
            // An event that was in progress when the run ended may have published a lease since.
            _ if self.is_stopped() => false,
            u64::MAX => true,
            until => clock::now().micros() < until,
        }
    }

    /// The time for which no other replica can become the leader, except by a transfer.
    pub(crate) fn lease_left(&self) -> Duration {
        let until = if self.is_stopped() { 0 } else { self.lease_until.load(Ordering::Acquire) };
        Duration::from_micros(until.saturating_sub(clock::now().micros()))
    }

    /// The time since the last contact with the leader or, on the leader, with a majority.
    pub(crate) fn since_contact(&self) -> Option<Duration> {
        let at = self.contact.load(Ordering::Relaxed);
        (at > 0).then(|| clock::now().since(breccia_raft::Moment::new(at)))
    }
}
