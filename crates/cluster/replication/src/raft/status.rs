//! The status of a shard's replica, in this crate's own types.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_raft::{LogId, Raft};
use breccia_types::{LogIndex, NodeId, ReplicaId, ShardId};

use super::clock;
use super::replica::{Replica, ReplicaState};
use super::shared::{GroupHealth, ReplicaShared};
use crate::consensus::LeaderHint;

/// The role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Receives the log but does not vote.
    Learner,
    /// Receives the log and votes.
    Follower,
    /// Is campaigning to become the leader.
    Candidate,
    /// Orders the shard's writes.
    Leader,
    /// Is not running.
    Stopped,
}

/// The leader of a group, as one of its replicas knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Leadership {
    /// This replica is the leader.
    Own,
    /// This replica is not the leader. Holds the leader, if it is known.
    Other(Option<LeaderHint>),
    /// This replica is not running.
    Stopped,
}

/// The version of a group's membership. A change must specify the version that it is based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembersVersion {
    pub(crate) log_id: Option<LogId>,
}

impl MembersVersion {
    /// The term and index of the entry that introduced the membership, or `(0, 0)` if there is
    /// none.
    #[must_use]
    pub fn position(&self) -> (u64, u64) {
        self.log_id.map_or((0, 0), |id| (id.ballot.term, id.index.get()))
    }
}

/// The replicas of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The version of this membership.
    pub version: MembersVersion,
    /// The voters and their nodes. During a change, this includes both the old and the new voters.
    pub voters: BTreeMap<ReplicaId, NodeId>,
    /// The learners, which only receive the log, and their nodes.
    pub learners: BTreeMap<ReplicaId, NodeId>,
    /// Whether the voters are being changed, or a change is not known to be committed.
    pub is_changing: bool,
}

/// Another replica, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The id of the replica.
    pub replica: ReplicaId,
    /// The last entry that the replica is known to have.
    pub matched: Option<LogIndex>,
    /// The number of entries by which the replica is behind.
    pub lag: u64,
    /// The time since the replica last responded.
    pub since_heard: Option<Duration>,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The shard.
    pub shard: ShardId,
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's role.
    pub role: Role,
    /// The replica's current term.
    pub term: u64,
    /// The leader, if the replica knows it.
    pub leader: Option<LeaderHint>,
    /// The last entry of the replica's log.
    pub last_index: LogIndex,
    /// The last entry known to be committed.
    pub committed: LogIndex,
    /// The last entry that is visible.
    pub applied: LogIndex,
    /// The last entry known to be durable in the shard itself, independent of the log.
    pub durable: LogIndex,
    /// The last entry that was purged from the log.
    pub purged: LogIndex,
    /// The members of the group.
    pub members: Members,
    /// The other replicas, if this replica is the leader.
    pub peers: Vec<PeerStatus>,
    /// The time since the replica last heard from a leader or, if it is the leader, from a
    /// majority. `None` if it never has. This is not a bound on staleness.
    pub since_contact: Option<Duration>,
    /// An upper bound on the replica's staleness. If the replica has not caught up since it
    /// started, this is the time since the start.
    pub behind: Duration,
    /// The number of commands that are queued for the log.
    pub waiting: usize,
    /// The replica's health.
    pub health: GroupHealth,
}

impl ReplicaShared {
    /// The status of the replica, whether or not it is running.
    pub(crate) fn status(&self) -> GroupStatus {
        let running = self.replica();
        let mut status = running.as_ref().map_or_else(|| self.stopped(), |run| run.status());
        status.waiting = self.queue.waiting();
        status.health = self.health();
        status
    }

    fn stopped(&self) -> GroupStatus {
        let none = LogIndex::default();
        let version = MembersVersion { log_id: None };
        let (voters, learners) = (BTreeMap::new(), BTreeMap::new());
        GroupStatus {
            shard: self.shard,
            replica: self.id,
            role: Role::Stopped,
            term: 0,
            leader: None,
            last_index: none,
            committed: none,
            applied: none,
            durable: none,
            purged: none,
            members: Members { version, voters, learners, is_changing: false },
            peers: Vec::new(),
            since_contact: None,
            behind: Duration::ZERO,
            waiting: 0,
            health: GroupHealth::Closed,
        }
    }
}

impl Replica {
    fn status(&self) -> GroupStatus {
        let behind = self.staleness().unwrap_or_else(|| self.freshness.age());
        self.inspect(|state| {
            let raft = &state.raft;
            let is_stopped = self.published.is_stopped();
            GroupStatus {
                shard: self.shared.shard,
                replica: self.shared.id,
                role: if is_stopped { Role::Stopped } else { raft.role().into() },
                term: raft.ballot().term,
                leader: state.leader(),
                last_index: raft.log().last().index,
                committed: raft.committed(),
                applied: self.progress.applied(),
                durable: self.progress.durable(),
                purged: raft.log().base().index,
                members: members_of(raft),
                peers: peers_of(raft),
                since_contact: self.published.since_contact(),
                behind,
                waiting: 0,
                health: GroupHealth::Running,
            }
        })
    }

    /// The current term if this replica is the leader, and `None` otherwise.
    pub(crate) fn leads_in(&self) -> Option<u64> {
        let term = self.inspect(|ReplicaState { raft, .. }| {
            (raft.role() == breccia_raft::Role::Leader).then(|| raft.ballot().term)
        });
        term.filter(|_| !self.published.is_stopped())
    }

    /// An upper bound on the staleness of the applied data, or `None` if no bound is known.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        let led = self.inspect(|state| state.led_at().max(state.last_led_at));
        let as_leader = led.map(|led| clock::now().since(led));
        // Each bound stays true when the role changes, because nothing that is applied is undone.
        as_leader.into_iter().chain(self.freshness.staleness()).min()
    }
}

impl From<breccia_raft::Role> for Role {
    fn from(role: breccia_raft::Role) -> Self {
        match role {
            breccia_raft::Role::Learner => Self::Learner,
            breccia_raft::Role::Follower => Self::Follower,
            breccia_raft::Role::Candidate => Self::Candidate,
            breccia_raft::Role::Leader => Self::Leader,
        }
    }
}

/// The replica's effective membership, and whether it is still changing.
pub(crate) fn members_of(raft: &Raft) -> Members {
    let stored = raft.membership();
    let membership = &stored.membership;
    let (voters, learners) = membership
        .nodes()
        .iter()
        .map(|(replica, node)| (*replica, *node))
        .partition(|(replica, _)| membership.is_voter(*replica));
    Members {
        version: MembersVersion { log_id: stored.log_id },
        voters,
        learners,
        is_changing: membership.is_joint() || !raft.is_membership_committed(),
    }
}

fn peers_of(raft: &Raft) -> Vec<PeerStatus> {
    let last = raft.log().last().index.get();
    let now = clock::now();
    raft.peers()
        .map(|(replica, peer)| PeerStatus {
            replica,
            matched: (peer.matched > LogIndex::default()).then_some(peer.matched),
            lag: last.saturating_sub(peer.matched.get()),
            since_heard: peer.acked.map(|acked| now.since(acked)),
        })
        .collect()
}
