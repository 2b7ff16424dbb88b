//! The memberships in the log, of which the last is in effect.

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::LogId;
use crate::membership::{Membership, StoredMembership};

/// The last committed membership and the uncommitted ones after it. A membership takes effect as
/// soon as its entry is in the log, and is reverted if that entry is truncated.
#[derive(Debug, Clone)]
pub(crate) struct MembershipHistory {
    committed: StoredMembership,
    /// Uncommitted memberships, in log order.
    later: Vec<StoredMembership>,
}

impl MembershipHistory {
    pub(crate) const fn new(committed: StoredMembership, later: Vec<StoredMembership>) -> Self {
        Self { committed, later }
    }

    /// The membership that is in effect.
    pub(crate) fn effective(&self) -> &StoredMembership {
        self.later.last().unwrap_or(&self.committed)
    }

    /// Whether a replica may be needed as the leader: it votes in the effective membership, or in
    /// an earlier one that a truncation may restore. It may be the only replica that has the entry
    /// that removes its vote.
    pub(crate) fn may_elect(&self, replica: ReplicaId) -> bool {
        let mut all = self.later.iter().chain([&self.committed]);
        all.any(|stored| stored.membership.is_voter(replica))
    }

    /// Whether the effective membership is committed.
    pub(crate) const fn is_settled(&self) -> bool {
        self.later.is_empty()
    }

    pub(crate) fn push(&mut self, log_id: LogId, membership: Membership) {
        self.later.push(StoredMembership { log_id: Some(log_id), membership });
    }

    /// Discards the memberships after index `after`.
    pub(crate) fn truncate(&mut self, after: LogIndex) {
        self.later.retain(|stored| stored.log_id.is_some_and(|id| id.index <= after));
    }

    /// Records that all entries up to `upto` are committed.
    pub(crate) fn commit(&mut self, upto: LogIndex) {
        let is_committed =
            |stored: &StoredMembership| stored.log_id.is_some_and(|id| id.index <= upto);
        let count = self.later.iter().take_while(|stored| is_committed(stored)).count();
        if let Some(last) = self.later.drain(..count).next_back() {
            self.committed = last;
        }
    }

    /// Restarts from a snapshot's membership. Later memberships are kept if their entries are.
    pub(crate) fn reset(&mut self, committed: StoredMembership, upto: LogIndex) {
        self.later.retain(|stored| stored.log_id.is_some_and(|id| id.index > upto));
        self.committed = committed;
    }
}
