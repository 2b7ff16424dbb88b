//! Handles a leader whose log conflicts with entries that this replica knows to be committed.
//!
//! Raft rules this out, unless a replica has lost data that it had acknowledged, for example because
//! it was started from an old disk image. The group then has two histories, and the one that a
//! majority holds continues. A replica ignores such a leader, and refuses to vote for it. If a
//! majority does so, it elects one of its own. If the leader stays in office, this replica is in
//! the minority, and must stop.

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::Ballot;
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
        let first = self.log.base().index.max(LogIndex::new(1));
        let ids = [append.previous].into_iter().chain(append.entries.iter().map(|it| it.id));
        let mut committed = ids.take_while(|id| id.index <= self.committed);
        let Some(conflict) = committed.find(|id| id.index >= first && !self.log.has(*id)) else {
            return false;
        };
        let (ballot, since) = (append.ballot, append.sent);
        self.dispute = Some(Dispute { ballot, index: conflict.index, since });
        self.term_seen = self.term_seen.max(ballot.term);
        true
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
        self.dispute.is_some()
    }
}
