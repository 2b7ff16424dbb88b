//! Membership changes.
//!
//! Adding or removing learners takes one entry. Changing the voters takes two (joint consensus,
//! section 6 of the paper). After the first, every decision needs a majority of both the old and
//! the new voters. Once that entry is committed, the current leader appends the second, which has
//! only the new voters.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ReplicaId};
use thiserror::Error;

use crate::ballot::LogId;
use crate::membership::Membership;
use crate::message::{Content, Message};
use crate::moment::Moment;
use crate::raft::{Raft, RoleState};

/// The treatment of voters that lose their vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Leavers {
    /// The former voters become learners.
    Learn,
    /// The former voters leave the group.
    Leave,
}

/// The reason why a membership change was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangeRefused {
    /// This replica does not accept proposals.
    #[error("this replica is not the leader of the group")]
    NotLeading,
    /// An earlier change has not finished.
    #[error("another membership change is in progress")]
    InProgress,
    /// The group would have no voters, or a voter without a node.
    #[error("the group would have no voters, or a voter without a node")]
    Unsound,
}

impl Raft {
    /// Changes the voters and members of the group, and returns the id of the entry that begins the
    /// change. The change is complete when the membership is committed, is not joint, and is no
    /// older than that entry.
    ///
    /// # Errors
    /// [`ChangeRefused`]; nothing was changed.
    pub fn change_members(
        &mut self,
        now: Moment,
        voters: BTreeSet<ReplicaId>,
        nodes: BTreeMap<ReplicaId, NodeId>,
        leavers: Leavers,
    ) -> Result<LogId, ChangeRefused> {
        self.advance(now);
        if !self.takes_proposals() {
            return Err(ChangeRefused::NotLeading);
        }
        let present = self.members.effective().membership.clone();
        let Some(old) = present.voter_sets().first().filter(|_| self.members.is_settled()) else {
            return Err(ChangeRefused::InProgress);
        };
        if present.is_joint() {
            return Err(ChangeRefused::InProgress);
        }
        if voters.is_empty() {
            return Err(ChangeRefused::Unsound);
        }
        let mut all = nodes.clone();
        all.extend(present.nodes().iter().filter(|(replica, _)| old.contains(replica)));
        let last = if leavers == Leavers::Learn { all.clone() } else { nodes };
        let last = Membership::new(vec![voters.clone()], last).ok_or(ChangeRefused::Unsound)?;
        if *old == voters {
            return Ok(self.enter_members(last));
        }
        let joint = Membership::new(vec![old.clone(), voters], all);
        let joint = self.enter_members(joint.ok_or(ChangeRefused::Unsound)?);
        if let RoleState::Leading(leading) = &mut self.role_state {
            leading.next_membership = Some(last);
        }
        Ok(joint)
    }

    /// Appends a membership entry, which takes effect immediately.
    fn enter_members(&mut self, membership: Membership) -> LogId {
        let id = self.enter(Content::Members(membership));
        self.update_peers(id.index);
        id
    }

    /// Continues a change of voters, whether this leader or an earlier one began it. Steps down if
    /// this replica is no longer a voter.
    pub(crate) fn after_commit(&mut self) {
        if !self.members.is_settled() {
            return;
        }
        let present = self.members.effective().membership.clone();
        if let [_, new] = present.voter_sets() {
            let RoleState::Leading(leading) = &mut self.role_state else { return };
            let found = || Membership::new(vec![new.clone()], present.nodes().clone());
            if let Some(next) = leading.next_membership.take().or_else(found) {
                self.enter_members(next);
            }
        } else if !present.is_voter(self.id) {
            self.step_down();
        }
    }

    /// Asks the voter with the longest matching log to take over, and steps down.
    fn step_down(&mut self) {
        let membership = &self.members.effective().membership;
        let voters = self.peers().filter(|(replica, _)| membership.is_voter(*replica));
        if let Some((next, _)) = voters.max_by_key(|(_, progress)| progress.matched) {
            self.send(next, Message::TakeOver { ballot: self.promised });
        }
        self.follow(None);
    }
}
