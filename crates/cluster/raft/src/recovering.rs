//! Continuing a group whose majority is permanently lost.
//!
//! This is the one operation that is not safe by itself. The caller must ensure that the lost
//! replicas never communicate with the group again, that only one replica is forced, and that its
//! log contains every entry that another surviving replica has committed. Entries that only the
//! lost replicas had are lost.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ReplicaId};

use crate::ballot::{Ballot, LogId};
use crate::changing::ChangeRefused;
use crate::membership::Membership;
use crate::message::Content;
use crate::moment::Moment;
use crate::raft::{Raft, Role};

/// The membership that a surviving replica imposes on its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedMembership {
    /// The last entry that the replica had when it was chosen.
    pub last: LogId,
    /// The highest term that any surviving replica, or any record of the group, mentions.
    pub term_seen: u64,
    /// The surviving replicas and their nodes. All but the forced replica become learners.
    pub survivors: BTreeMap<ReplicaId, NodeId>,
}

impl Raft {
    /// Makes this replica the only voter, without the consent of a majority.
    ///
    /// The replica appends the new membership to its own log, and then wins an ordinary election.
    /// That commits its whole log, including entries that it did not know to be committed: the lost
    /// leader may have acknowledged them. If the process stops before the entry is durable, nothing
    /// has changed.
    ///
    /// # Errors
    /// [`ChangeRefused::InProgress`] if the group may still have a leader, or the log has changed;
    /// [`ChangeRefused::Unsound`] if this replica is not among the survivors.
    pub fn force_sole_voter(
        &mut self,
        now: Moment,
        forced: ForcedMembership,
    ) -> Result<(), ChangeRefused> {
        self.advance(now);
        let is_active = self.role() == Role::Leader || self.counts_on_a_leader();
        if is_active || self.is_installing || self.log.last() != forced.last {
            return Err(ChangeRefused::InProgress);
        }
        let membership = Membership::new(vec![BTreeSet::from([self.id])], forced.survivors);
        let membership = membership.ok_or(ChangeRefused::Unsound)?;
        let term = forced.term_seen.max(self.term_seen).max(self.promised.term);
        self.promise(Ballot::new(term.saturating_add(1), self.id));
        self.follow(None);
        self.enter(Content::Members(membership));
        self.election_due = self.now;
        Ok(())
    }
}
