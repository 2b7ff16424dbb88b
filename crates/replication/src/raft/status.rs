//! How a shard's replica stands, in our own words.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_raft::{LogId, Raft};
use breccia_types::{LogIndex, NodeId, ReplicaId, ShardId};

use super::clock;
use super::replica::{Replica, State};
use super::shared::{GroupHealth, Shared};
use crate::consensus::LeaderHint;

/// What a replica is to its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// It receives the log and does not vote.
    Learner,
    /// It receives the log and votes.
    Follower,
    /// It wants to lead.
    Candidate,
    /// It orders the shard's writes.
    Leader,
    /// It does not run.
    Stopped,
}

/// Who leads a group, as one of its replicas knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Leadership {
    /// This replica.
    Own,
    /// Another, if this one knows which.
    Other(Option<LeaderHint>),
    /// This replica does not run.
    Stopped,
}

/// Names a state of a group's membership: changes are made against the one that was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembersVersion {
    pub(crate) log_id: Option<LogId>,
}

impl MembersVersion {
    /// The term and the index of the entry that made the membership; 0, 0 if none did.
    #[must_use]
    pub fn position(&self) -> (u64, u64) {
        self.log_id.map_or((0, 0), |id| (id.ballot.term, id.index.get()))
    }
}

/// The replicas of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Names this state.
    pub version: MembersVersion,
    /// Those that vote, and their nodes; while that changes, the old and the new ones.
    pub voters: BTreeMap<ReplicaId, NodeId>,
    /// Those that only receive the log, and their nodes.
    pub learners: BTreeMap<ReplicaId, NodeId>,
    /// Whether the voters are being changed, or a change is not known to be committed.
    pub is_changing: bool,
}

/// Another replica, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// Which.
    pub replica: ReplicaId,
    /// The last entry that it is known to have.
    pub matched: Option<LogIndex>,
    /// Entries that it does not have yet.
    pub lag: u64,
    /// How long ago it last answered.
    pub since_heard: Option<Duration>,
}

/// How a replica stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The shard.
    pub shard: ShardId,
    /// The replica.
    pub replica: ReplicaId,
    /// What it is to its group.
    pub role: Role,
    /// The term it is in.
    pub term: u64,
    /// The leader that it knows of.
    pub leader: Option<LeaderHint>,
    /// The last entry of its log.
    pub last_index: LogIndex,
    /// The last entry that it knows a majority to have.
    pub committed: LogIndex,
    /// The last entry that is visible.
    pub applied: LogIndex,
    /// The last entry known to survive a loss of power in the shard, without its log.
    pub durable: LogIndex,
    /// The last entry that the log no longer holds.
    pub purged: LogIndex,
    /// Its group.
    pub members: Members,
    /// The others, if this is the leader.
    pub peers: Vec<PeerStatus>,
    /// How long ago it last heard from a leader; for a leader, from a majority. `None` if that
    /// never was. Says nothing about the age of what it has applied.
    pub since_contact: Option<Duration>,
    /// How long ago something may have been acknowledged that this replica has not applied; if it has
    /// not caught up since it was started, for how long it has run.
    pub behind: Duration,
    /// Commands that wait to enter the log.
    pub waiting: usize,
    /// How it is, apart from its role.
    pub health: GroupHealth,
}

impl Shared {
    /// How the replica stands, whether it runs or not.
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
        self.look(|state| {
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

    /// The term in which the replica leads, if it does.
    pub(crate) fn leads_in(&self) -> Option<u64> {
        let term = self.look(|State { raft, .. }| {
            (raft.role() == breccia_raft::Role::Leader).then(|| raft.ballot().term)
        });
        term.filter(|_| !self.published.is_stopped())
    }

    /// How old what the replica has applied may be; `None` if that is not known.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        let led = self.look(|state| state.led_at().max(state.last_led_at));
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

/// The members by which the replica goes, and whether they are there to stay.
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
