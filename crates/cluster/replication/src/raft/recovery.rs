//! The operations on a replica with which a cluster recovers from a lost majority.

use std::collections::BTreeSet;

use breccia_raft::{ChangeRefused, Content, ForcedMembership, LogId, Role};
use breccia_types::{LogIndex, ReplicaId, Timestamp};

use super::codec::decode_payload;
use super::shared::ReplicaShared;

/// How many entries at the end of a log are searched for a timestamp.
const ENTRIES_SEARCHED_MAX: usize = 64;

/// The facts about a replica's log that determine whether its group can elect a leader, and from
/// which replica the group should continue if it cannot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSummary {
    /// The highest term that the replica has promised.
    pub term: u64,
    /// Whether the replica considers itself the leader.
    pub is_leader: bool,
    /// The entry after which the log begins.
    pub base: LogId,
    /// The last entry of each leadership after the base, oldest first.
    pub run_ends: Vec<LogId>,
    /// The last entry that the replica knows to be committed.
    pub committed: LogId,
    /// The voters according to the log: one set, or two during a change.
    pub voter_sets: Vec<BTreeSet<ReplicaId>>,
}

/// Summarizes the log of a replica; `None` if the replica is not running.
pub(super) fn summarize(shared: &ReplicaShared) -> Option<LogSummary> {
    let replica = shared.replica().filter(|replica| !replica.published.is_stopped())?;
    Some(replica.inspect(|state| {
        let (raft, log) = (&state.raft, state.raft.log());
        LogSummary {
            term: raft.ballot().term,
            is_leader: raft.role() == Role::Leader,
            base: log.base(),
            run_ends: log.run_ends().collect(),
            committed: log.at(raft.committed()).unwrap_or(log.base()),
            voter_sets: raft.membership().membership.voter_sets().to_vec(),
        }
    }))
}

pub(super) fn logged_until(shared: &ReplicaShared) -> Option<Timestamp> {
    let replica = shared.replica()?;
    let last = replica.inspect(|state| state.raft.log().last().index);
    for index in (1..=last.get()).rev().take(ENTRIES_SEARCHED_MAX).map(LogIndex::new) {
        let entry = replica.log.read(index..index.next(), usize::MAX).ok()?.pop()?;
        if let Content::Commands(payload) = &entry.content {
            // A deposed leader appends entries for this long before it steps down.
            let margin = shared.timing.reply_timeout();
            return Some(decode_payload(index, payload).ok()?.timestamp.saturating_sub(margin));
        }
    }
    None
}

pub(super) fn force_sole_voter(
    shared: &ReplicaShared,
    forced: ForcedMembership,
) -> Result<(), ChangeRefused> {
    let replica = shared.replica().ok_or(ChangeRefused::InProgress)?;
    let result = replica.on(|state, now| state.raft.force_sole_voter(now, forced));
    result.unwrap_or(Err(ChangeRefused::InProgress))
}
