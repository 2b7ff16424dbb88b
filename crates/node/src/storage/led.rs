//! A shard as its leader reports it to the placement driver.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_replication::raft::{GroupStatus, Role};
use breccia_ring::ReplicaPlace;
use breccia_types::{NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

use crate::storage::local::LocalShard;

/// The replicas of a shard according to its leader's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembersSeen {
    /// The term and index of the entry that established this membership.
    pub(crate) version: (u64, u64),
    pub(crate) voters: Vec<(ReplicaId, NodeId)>,
    pub(crate) learners: Vec<(ReplicaId, NodeId)>,
}

/// A shard, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedShard {
    pub(crate) shard: ShardId,
    pub(crate) replica: ReplicaId,
    pub(crate) term: u64,
    pub(crate) members: MembersSeen,
    /// Whether the voters are being changed, or a change is not known to be committed.
    pub(crate) is_changing: bool,
    /// The other replicas that responded recently, and how many entries each is behind:
    /// `u64::MAX` if it needs a snapshot or, once the driver has all reports, is unhealthy.
    pub(crate) answering: Vec<(ReplicaId, u64)>,
    /// The size of the leader's replica on disk.
    #[serde(default)]
    pub(crate) bytes: u64,
}

impl MembersSeen {
    pub(crate) fn ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).map(|(replica, _)| *replica)
    }

    pub(crate) fn has(&self, replica: ReplicaId) -> bool {
        self.ids().any(|member| member == replica)
    }

    pub(crate) fn places(&self) -> Vec<ReplicaPlace> {
        let place = |role| {
            move |(replica, node): &(ReplicaId, NodeId)| ReplicaPlace {
                replica: *replica,
                node: *node,
                role,
            }
        };
        let voters = self.voters.iter().map(place(breccia_ring::Role::Voter));
        voters.chain(self.learners.iter().map(place(breccia_ring::Role::Learner))).collect()
    }

    pub(crate) fn of(status: &GroupStatus) -> Self {
        let list = |of: &BTreeMap<ReplicaId, NodeId>| of.iter().map(|(r, n)| (*r, *n)).collect();
        Self {
            version: status.members.version.position(),
            voters: list(&status.members.voters),
            learners: list(&status.members.learners),
        }
    }
}

/// How recently a replica must have responded to its leader to count as responding. A leader counts
/// as leading only if a majority has responded within this time.
pub(crate) const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

impl LedShard {
    /// Returns `None` unless this replica leads the shard and a majority has confirmed that
    /// recently.
    pub(crate) fn of(local: &LocalShard) -> Option<Self> {
        let status = &local.group.group_status();
        let is_recent = |since: Option<Duration>| since.is_some_and(|age| age < ANSWERED_WITHIN);
        let answering = status.peers.iter().filter(|peer| is_recent(peer.since_heard));
        let answering = answering.map(|peer| {
            let needs_snapshot = peer.matched.unwrap_or_default() < status.purged;
            (peer.replica, if needs_snapshot { u64::MAX } else { peer.lag })
        });
        (status.role == Role::Leader && is_recent(status.since_contact)).then(|| Self {
            shard: status.shard,
            replica: status.replica,
            term: status.term,
            members: MembersSeen::of(status),
            is_changing: status.members.is_changing,
            answering: answering.collect(),
            bytes: local.data.disk_bytes(),
        })
    }

    /// Whether another replica responded to the leader recently.
    pub(crate) fn answers(&self, replica: ReplicaId) -> bool {
        self.answering.iter().any(|(answering, _)| *answering == replica)
    }

    /// The nodes whose replicas responded to the leader recently.
    pub(crate) fn nodes_that_answer(&self) -> impl Iterator<Item = NodeId> {
        let members = self.members.voters.iter().chain(&self.members.learners);
        members.filter(|(replica, _)| self.answers(*replica)).map(|(_, node)| *node)
    }

    /// The most up-to-date responding voter that is not among `leaving`.
    pub(crate) fn heir(&self, leaving: &[ReplicaId]) -> Option<ReplicaId> {
        let votes = |replica| self.members.voters.iter().any(|(voter, _)| *voter == replica);
        let heirs = self.answering.iter();
        let heirs = heirs.filter(|(heir, _)| votes(*heir) && !leaving.contains(heir));
        heirs.min_by_key(|(_, lag)| *lag).map(|(heir, _)| *heir)
    }
}
