//! Handles a leader whose log conflicts with entries that this replica knows to be committed.
//!
//! Raft rules this out, unless a replica has lost data that it had acknowledged, for example because
//! it was started from an old disk image. The group then has two histories, and the one that a
//! majority holds continues. A replica ignores such a leader, and refuses to vote for it. If a
//! majority does so, it elects one of its own. If the leader stays in office, this replica is in
//! the minority, and must stop.
//!
//! After a crash, a replica's commit index falls back to its last flush. The replica lets a leader
//! replace later entries as usual, but reports the loss if it recalls that they were committed.

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::{Ballot, LogId};
use crate::message::Append;
use crate::moment::Moment;
use crate::raft::Raft;

/// Lease periods after which an ignored leader would have stepped down, if it had no majority.
const DISPUTE_LEASES: u32 = 4;

/// A leader that this replica ignores.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dispute {
    ballot: Ballot,
    /// The index of the conflicting entry.
    index: LogIndex,
    /// The send time of the first ignored request, by the leader's clock.
    since: Moment,
}

impl Raft {
    /// Returns whether an append request must be ignored.
    pub(crate) fn disputes(&mut self, append: &Append) -> bool {
        if append.ballot < self.promised {
            return false;
        }
        if let Some(dispute) = self.dispute.filter(|it| it.ballot == append.ballot) {
            if append.sent > dispute.since.after(self.pace.lease * DISPUTE_LEASES) {
                self.contradicted = Some(dispute.index);
            }
            return true;
        }
        let ids = [append.previous].into_iter().chain(append.entries.iter().map(|it| it.id));
        let mut committed = ids.take_while(|id| id.index <= self.committed);
        let Some(conflict) = committed.find(|id| self.conflicts_with(*id)) else {
            return false;
        };
        let (ballot, since) = (append.ballot, append.sent);
        self.dispute = Some(Dispute { ballot, index: conflict.index, since });
        self.term_seen = self.term_seen.max(ballot.term);
        true
    }

    /// Whether this replica certainly has, or had, another entry at the index of `id`.
    fn conflicts_with(&self, id: LogId) -> bool {
        let base = self.log.base();
        match id.index < base.index {
            // Ballots never decrease along a log.
            true => id.ballot > base.ballot,
            false => id.index.get() > 0 && !self.log.has(id),
        }
    }

    /// The last entry that this replica knows to be committed, or knew before a restart. The caller
    /// should save it from time to time, after the writes that it has taken so far.
    #[must_use]
    pub fn last_committed(&self) -> LogId {
        self.log.at(self.committed.max(self.committed_earlier)).unwrap_or(self.log.base())
    }

    /// Restores a saved result of [`Raft::last_committed`]. The value affects no decision, only
    /// [`Raft::has_seen_divergence`].
    pub fn recall_committed(&mut self, id: LogId) {
        if self.log.has(id) {
            self.committed_earlier = id.index;
        }
    }

    /// Notes a loss if the entries from `first` on, which are about to be removed, were committed.
    pub(crate) fn check_truncation(&mut self, first: LogIndex) {
        if first <= self.committed_earlier {
            self.has_seen_loss = true;
            self.committed_earlier = LogIndex::default();
        }
    }

    /// Notes a loss if a snapshot, whose position is not in the log, cannot contain all committed
    /// entries of the log that it is about to replace.
    pub(crate) fn check_replacement(&mut self, position: LogId) {
        self.has_seen_loss |= position.ballot < self.last_committed().ballot;
        self.check_truncation(position.index);
    }

    /// Whether this replica refuses to vote for a candidate. Once it has an entry of a later leader,
    /// the usual comparison of logs suffices again.
    pub(crate) fn distrusts(&self, candidate: ReplicaId) -> bool {
        self.dispute
            .is_some_and(|it| it.ballot.replica == candidate && self.log.last().ballot <= it.ballot)
    }

    /// Whether this replica has seen a leader whose log conflicts with a committed entry.
    /// Acknowledged writes may then have been lost.
    #[must_use]
    pub const fn has_seen_divergence(&self) -> bool {
        self.dispute.is_some() || self.has_seen_loss
    }
}
