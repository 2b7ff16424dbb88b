//! Membership changes and leadership transfers.
//!
//! A change specifies the membership version that it is based on, so two concurrent changes cannot
//! both succeed.

use std::collections::{BTreeMap, BTreeSet};

use breccia_raft::{ChangeRefused, Leavers, PeerProgress, Role};
use breccia_types::{NodeId, ReplicaId};
use thiserror::Error;
use tokio::time::Instant;

use super::replica::{Replica, ReplicaState};
use super::shared::ReplicaShared;
use super::status::{Leadership, Members, MembersVersion, members_of};
use crate::consensus::LeaderHint;

/// Maximum number of entries by which a learner may be behind when it is promoted.
pub const PROMOTE_LAG_MAX: u64 = 4_096;
/// Maximum number of entries by which the target of a leadership transfer may be behind. It must
/// catch up within an election timeout, during which no requests are served.
const TRANSFER_LAG_MAX: u64 = 256;

/// A change of a group's replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Adds a replica that receives the log but does not vote.
    AddLearner {
        /// The id of the new replica, which must never have been used before.
        replica: ReplicaId,
        /// The node that holds the new replica.
        node: NodeId,
    },
    /// Promotes learners that have caught up to voters, all at once.
    Promote {
        /// The learners to promote.
        replicas: BTreeSet<ReplicaId>,
    },
    /// Demotes voters to learners, all at once.
    Demote {
        /// The voters to demote, which must not include the leader.
        replicas: BTreeSet<ReplicaId>,
    },
    /// Replaces a voter with a learner that has caught up.
    Replace {
        /// The voter that leaves the group, which must not be the leader.
        old: ReplicaId,
        /// The learner.
        new: ReplicaId,
    },
    /// Promotes a learner that has caught up, and demotes a voter in the same change.
    Swap {
        /// The voter that becomes a learner, which must not be the leader.
        old: ReplicaId,
        /// The learner.
        new: ReplicaId,
    },
    /// Removes a voter or learner from the group.
    Remove {
        /// The replica to remove, which must not be the leader.
        replica: ReplicaId,
    },
}

/// The reason why a membership change or leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This replica is not the leader.
    #[error("this replica is not the leader of the shard")]
    NotLeader {
        /// The current leader, if this replica knows it.
        leader: Option<LeaderHint>,
    },
    /// The membership no longer has the expected version.
    #[error("the shard's replicas have changed in the meantime")]
    Outdated,
    /// Another membership change or leadership transfer is in progress.
    #[error("another change of the shard's replicas is in progress")]
    InProgress,
    /// The replica does not have the role that the change requires.
    #[error("{replica} is not a {needed} of the shard")]
    NotA {
        /// The replica.
        replica: ReplicaId,
        /// The required role.
        needed: &'static str,
    },
    /// The replica is too far behind.
    #[error("{replica} is behind by {lag} entries")]
    Behind {
        /// The replica.
        replica: ReplicaId,
        /// The number of entries by which the replica is behind.
        lag: u64,
    },
    /// The replica has not responded recently.
    #[error("{replica} is not responding")]
    Silent {
        /// The replica.
        replica: ReplicaId,
    },
    /// The leader cannot be removed or demoted. Transfer leadership first.
    #[error("the leader cannot be removed or demoted; transfer leadership first")]
    LeaderMustMove,
    /// The change did not finish in time. It may still complete or be reverted.
    #[error("the change did not finish in time")]
    TimedOut,
    /// The outcome of the change is unknown.
    #[error("the outcome of the change is unknown: {reason}")]
    Unknown {
        /// A description of the cause.
        reason: String,
    },
}

/// The voters and members that a change should result in.
#[derive(Clone)]
struct TargetMembership {
    voters: BTreeSet<ReplicaId>,
    nodes: BTreeMap<ReplicaId, NodeId>,
    leavers: Leavers,
}

/// Carries out a change, if the membership is still `expected`.
pub(crate) async fn change_replicas(
    shared: &ReplicaShared,
    change: ReplicaChange,
    expected: MembersVersion,
) -> Result<MembersVersion, ChangeError> {
    let _changing = shared.changing.try_lock().map_err(|_| ChangeError::InProgress)?;
    let none = ChangeError::NotLeader { leader: None };
    let replica = shared.replica().ok_or_else(|| none.clone())?;
    let begun = replica.on(|state, now| {
        let wanted = plan(&replica, state, change)?;
        if state.raft.membership().log_id != expected.log_id {
            return Err(ChangeError::Outdated);
        }
        let TargetMembership { voters, nodes, leavers } = wanted.clone();
        let begun = state.raft.change_members(now, voters, nodes, leavers);
        begun.map(|begun| (begun, wanted)).map_err(|refused| match refused {
            ChangeRefused::NotLeading => ChangeError::NotLeader { leader: state.leader() },
            ChangeRefused::InProgress => ChangeError::InProgress,
            refused => ChangeError::Unknown { reason: refused.to_string() },
        })
    });
    let (begun, wanted) = begun.ok_or(none)??;
    let is_over = |state: &ReplicaState| {
        let members = members_of(&state.raft);
        let is_newer = members.version.log_id >= Some(begun);
        (is_newer && !members.is_changing).then(|| match wanted.is_met_by(&members) {
            true => Ok(members.version),
            false => {
                let reason = "another leader finished it with a different result".to_owned();
                Err(ChangeError::Unknown { reason })
            }
        })
    };
    replica.wait_until(is_over).await
}

/// Validates a change and computes the resulting membership.
fn plan(
    replica: &Replica,
    state: &ReplicaState,
    change: ReplicaChange,
) -> Result<TargetMembership, ChangeError> {
    if state.raft.role() != Role::Leader {
        return Err(ChangeError::NotLeader { leader: state.leader() });
    }
    let members = members_of(&state.raft);
    let own = state.raft.id();
    let stays = |replica: ReplicaId| {
        if replica == own { Err(ChangeError::LeaderMustMove) } else { Ok(()) }
    };
    let is_a = |needed: &'static str, replica: ReplicaId, of: &BTreeMap<ReplicaId, NodeId>| {
        if of.contains_key(&replica) { Ok(()) } else { Err(ChangeError::NotA { replica, needed }) }
    };
    let Members { voters, learners, .. } = &members;
    let mut wanted = TargetMembership {
        voters: voters.keys().copied().collect(),
        nodes: voters.iter().chain(learners).map(|(replica, node)| (*replica, *node)).collect(),
        leavers: Leavers::Learn,
    };
    match change {
        ReplicaChange::AddLearner { replica, node } => {
            if voters.contains_key(&replica) {
                return Err(ChangeError::NotA { replica, needed: "new replica" });
            }
            wanted.nodes.insert(replica, node);
        }
        ReplicaChange::Promote { replicas } => {
            for learner in replicas {
                is_a("learner", learner, learners)?;
                replica.is_close(state, learner, PROMOTE_LAG_MAX)?;
                wanted.voters.insert(learner);
            }
        }
        ReplicaChange::Demote { replicas } => {
            for voter in replicas {
                stays(voter)?;
                is_a("voter", voter, voters)?;
                wanted.voters.remove(&voter);
            }
        }
        ReplicaChange::Replace { old, new } => {
            is_a("learner", new, learners)?;
            replica.is_close(state, new, PROMOTE_LAG_MAX)?;
            stays(old)?;
            is_a("voter", old, voters)?;
            wanted.leave(old);
            wanted.voters.insert(new);
        }
        ReplicaChange::Swap { old, new } => {
            is_a("learner", new, learners)?;
            replica.is_close(state, new, PROMOTE_LAG_MAX)?;
            stays(old)?;
            is_a("voter", old, voters)?;
            wanted.voters.remove(&old);
            wanted.voters.insert(new);
        }
        ReplicaChange::Remove { replica } => {
            stays(replica)?;
            is_a("replica", replica, &wanted.nodes)?;
            wanted.leave(replica);
        }
    }
    Ok(wanted)
}

impl TargetMembership {
    fn is_met_by(&self, members: &Members) -> bool {
        let belongs = |replica: &ReplicaId| {
            members.voters.contains_key(replica) || members.learners.contains_key(replica)
        };
        let count = members.voters.len() + members.learners.len();
        members.voters.keys().eq(&self.voters)
            && self.nodes.keys().all(belongs)
            && (self.leavers == Leavers::Learn || count == self.nodes.len())
    }

    fn leave(&mut self, replica: ReplicaId) {
        self.voters.remove(&replica);
        self.nodes.remove(&replica);
        self.leavers = Leavers::Leave;
    }
}

/// Transfers leadership to another voter, and waits until that voter is the leader.
pub(crate) async fn transfer_leader(
    shared: &ReplicaShared,
    to: ReplicaId,
) -> Result<(), ChangeError> {
    let _changing = shared.changing.try_lock().map_err(|_| ChangeError::InProgress)?;
    let none = ChangeError::NotLeader { leader: None };
    let replica = shared.replica().ok_or_else(|| none.clone())?;
    let begun = replica.on(|state, now| {
        if state.raft.role() != Role::Leader {
            return Err(ChangeError::NotLeader { leader: state.leader() });
        }
        if to == state.raft.id() {
            return Ok(());
        }
        if !state.raft.membership().membership.is_voter(to) {
            return Err(ChangeError::NotA { replica: to, needed: "voter" });
        }
        replica.is_close(state, to, TRANSFER_LAG_MAX)?;
        state.raft.transfer(now, to);
        Ok(())
    });
    begun.ok_or(none)??;
    let leads = |state: &ReplicaState| (state.raft.leader() == Some(to)).then_some(Ok(()));
    let moved = replica.wait_until(leads).await;
    if moved == Err(ChangeError::TimedOut) {
        tracing::warn!(shard = %shared.shard, %to, "the leadership transfer timed out");
    }
    moved
}

impl Replica {
    /// Checks that another replica is responding and is at most `lag` entries behind.
    fn is_close(
        &self,
        state: &ReplicaState,
        replica: ReplicaId,
        lag: u64,
    ) -> Result<(), ChangeError> {
        let peer = state.raft.peers().find(|(peer, _)| *peer == replica).map(|(_, peer)| peer);
        let (Some(PeerProgress { matched, acked: Some(acked) }), lag_max) = (peer, lag) else {
            return Err(ChangeError::Silent { replica });
        };
        if super::clock::now().since(acked) >= self.shared.timing.election_timeout_max {
            return Err(ChangeError::Silent { replica });
        }
        let lag = state.raft.log().last().index.get().saturating_sub(matched.get());
        // A replica that is waiting for a snapshot lacks the data, however short the log is.
        let needs_snapshot = matched < state.raft.log().base().index;
        if lag > lag_max || needs_snapshot {
            return Err(ChangeError::Behind { replica, lag });
        }
        Ok(())
    }

    /// Waits until `check` returns a result for this replica's state.
    async fn wait_until<T>(
        &self,
        check: impl Fn(&ReplicaState) -> Option<Result<T, ChangeError>>,
    ) -> Result<T, ChangeError> {
        let deadline = Instant::now() + self.shared.timing.transfer_timeout();
        loop {
            let moved = self.moved.notified();
            tokio::pin!(moved);
            // Register before checking, so that no change is missed.
            moved.as_mut().enable();
            if let Some(result) = self.inspect(&check) {
                return result;
            }
            if self.published.leadership() == Leadership::Stopped {
                return Err(ChangeError::Unknown { reason: "the replica stopped".to_owned() });
            }
            if tokio::time::timeout_at(deadline, moved).await.is_err() {
                return Err(ChangeError::TimedOut);
            }
        }
    }
}
