//! Turns proposals into log entries, and returns their outcomes to the proposers.
//!
//! Proposals accumulate until the node's log is about to be written, and then become one entry. The
//! slower the log, the more proposals share an entry and an fsync. A leader accepts no proposals
//! until it has applied an entry of its own leadership. Its clock is then past every timestamp of
//! earlier leaders, so timestamps increase along the log. It also waits until the node has compared
//! its clock with those of the other nodes, because data that a wrong timestamp expires is lost
//! permanently.
//!
//! While entries are waiting for disk space, new proposals are rejected. Proposals that are already
//! in an entry get an unknown outcome, because the entry is written once space is available.

use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_activity::{Stage, Stages, Wait};
use breccia_raft::{LogId, Moment, Role};
use breccia_types::{Command, Outcome};

use super::log::Supplied;
use super::proposals::PendingReplies;
use super::replica::{Replica, ReplicaState};
use super::status::Leadership;
use super::{clock, codec};
use crate::consensus::{ApplyError, LeaderHint, Proposal, ProposeError};

/// Maximum number of uncommitted entries in a shard's log. Further proposals wait and share the
/// next entry.
const ENTRIES_UNCOMMITTED_MAX: u64 = 64;

/// Time that a sole voter waits to compare its clock with those of its learners.
const LEARNERS_HEARD_WITHIN: Duration = Duration::from_secs(3);

/// An entry that this replica proposed, with the channels for its outcomes.
pub(crate) struct ProposedEntry {
    pub(crate) id: LogId,
    pub(crate) since: Moment,
    /// When this node's log next became durable, and when the entry was committed.
    durable_at: Option<Moment>,
    committed_at: Option<Moment>,
    pub(crate) replies: PendingReplies,
}

impl ProposedEntry {
    /// The time that the entry has spent in each stage, given that it was applied at `now`.
    fn wait(&self, now: Moment) -> Wait {
        let committed = self.committed_at.unwrap_or(now);
        // The followers can commit an entry before the leader has synced it.
        let durable = self.durable_at.map_or(committed, |durable| durable.min(committed));
        let stages = Stages::default()
            .with(Stage::Queue, self.since.since(self.replies.queued_since))
            .with(Stage::Fsync, durable.since(self.since))
            .with(Stage::Replication, committed.since(durable))
            .with(Stage::Apply, now.since(committed));
        Wait { began: clock::instant(self.since), ended: clock::instant(now), stages }
    }
}

impl Replica {
    /// Queues commands, or rejects them immediately.
    pub(crate) fn propose(&self, commands: Vec<Command>) -> Proposal {
        match self.published.leadership() {
            Leadership::Own => {}
            Leadership::Other(leader) => {
                return Proposal::refused(ProposeError::NotLeader { leader });
            }
            Leadership::Stopped => return Proposal::refused(self.not_running()),
        }
        if let Some(reason) = self.shared.disk_full() {
            return Proposal::refused(ProposeError::Apply(ApplyError::ReadOnly { reason }));
        }
        let proposal = self.shared.queue.push(commands);
        self.ask_writer();
        if self.published.is_stopped() {
            // The replica stopped in the meantime and no longer reads the queue.
            self.shared.queue.refuse_all(&self.not_running());
        }
        proposal
    }

    /// Whether any entries that this replica proposed are still pending.
    pub(crate) fn has_proposed(&self) -> bool {
        self.inspect(|state| !state.proposed.is_empty())
    }

    /// The error for requests that arrive after the run has ended.
    pub(crate) fn not_running(&self) -> ProposeError {
        self.shared.not_running()
    }

    /// Asks the log writer to collect the queued proposals (`LogUser::supply` in `replica.rs`),
    /// unless it has already been asked.
    fn ask_writer(&self) {
        if !self.is_supply_requested.swap(true, Ordering::AcqRel)
            && let Some(me) = self.me.upgrade()
        {
            self.log.ask(me);
        }
    }

    /// Appends queued proposals to the log as one entry.
    pub(crate) fn enter_proposals(&self, state: &mut ReplicaState, now: Moment) -> Supplied {
        if !self.takes_proposals(state) || state.cut.is_holding() {
            return Supplied::default();
        }
        let Some((commands, replies)) = self.shared.queue.take_entry() else {
            return Supplied::default();
        };
        let proposals = replies.proposals();
        let reserved = u32::try_from(commands.len()).unwrap_or(u32::MAX);
        let payload = codec::encode_payload(self.shared.clock.timestamp(reserved), &commands);
        match state.raft.propose(now, payload) {
            Some(id) => {
                state.stuck_since.get_or_insert(now);
                state.unready_since = None;
                let (since, durable_at, committed_at) = (now, None, None);
                state.proposed.push_back(ProposedEntry {
                    id,
                    since,
                    durable_at,
                    committed_at,
                    replies,
                });
            }
            None => replies.send(Err(ProposeError::NotLeader { leader: None })),
        }
        let replicas = state.raft.membership().membership.nodes().len();
        Supplied { proposals, replicas: u32::try_from(replicas).unwrap_or(u32::MAX) }
    }

    /// Arranges for queued proposals to be appended as soon as possible, or rejects them if this
    /// replica is not the leader.
    pub(crate) fn ask_for_proposals(&self, state: &ReplicaState) {
        if self.shared.queue.waiting() == 0 {
            return;
        }
        if state.raft.role() != Role::Leader {
            let leader = state.leader();
            self.shared.queue.refuse_all(&ProposeError::NotLeader { leader });
        } else if self.takes_proposals(state) && !state.cut.is_holding() {
            self.ask_writer();
        }
    }

    /// Whether proposals can be appended now. A leader that other voters elected is in contact with
    /// them, so its node's clock settles quickly. A sole voter may never hear from its learners, so
    /// it waits only for a limited time.
    fn takes_proposals(&self, state: &ReplicaState) -> bool {
        let needs_nobody = || {
            let members = &state.raft.membership().membership;
            let has_others = members.nodes().len() > 1;
            members.is_alone(self.shared.id)
                && (!has_others || self.freshness.age() > LEARNERS_HEARD_WITHIN)
        };
        state.takes_proposals() && (self.shared.clock.is_settled() || needs_nobody())
    }

    /// Fails the proposals that have waited too long.
    pub(crate) fn check_proposals(&self, state: &mut ReplicaState, now: Moment) {
        let timeout = self.shared.timing.reply_timeout();
        let is_late = |since: &Moment| now.since(*since) > timeout;
        let disk_full = self.shared.disk_full();
        let is_leader = state.raft.role() == Role::Leader;
        let is_ready = !is_leader || self.takes_proposals(state);
        state.unready_since = if is_ready { None } else { state.unready_since.or(Some(now)) };
        let is_stuck = state.stuck_since.as_ref().is_some_and(is_late);
        if let Some(reason) = &disk_full {
            let reason = reason.clone();
            self.shared.queue.refuse_all(&ProposeError::Apply(ApplyError::ReadOnly { reason }));
        } else if state.unready_since.as_ref().is_some_and(is_late) {
            self.shared.queue.refuse_all(&ProposeError::NoQuorum);
        }
        // This replica may never learn whether another leader keeps these entries.
        let is_given_up = !is_leader || (disk_full.is_some() && is_stuck);
        while is_given_up
            && let Some(late) = state.proposed.pop_front_if(|proposed| is_late(&proposed.since))
        {
            late.replies.send(Err(ProposeError::Unknown));
        }
        if state.proposed.is_empty() {
            state.stuck_since = None;
        }
    }
}

impl ReplicaState {
    fn takes_proposals(&self) -> bool {
        let last = self.raft.log().last().index.get();
        let uncommitted = last.saturating_sub(self.raft.committed().get());
        self.raft.takes_proposals() && uncommitted < ENTRIES_UNCOMMITTED_MAX
    }

    /// Notes the time at which the log has become durable.
    pub(crate) fn time_durable(&mut self, now: Moment) {
        let newest = self.proposed.iter_mut().rev().take_while(|entry| entry.durable_at.is_none());
        newest.for_each(|entry| entry.durable_at = Some(now));
    }

    /// Notes the time for the proposed entries that have just been committed.
    pub(crate) fn time_committed(&mut self, now: Moment) {
        let committed = self.raft.committed();
        for entry in self.proposed.iter_mut().take_while(|entry| entry.id.index <= committed) {
            entry.committed_at.get_or_insert(now);
        }
    }

    /// The leader and its node, if both are known.
    pub(crate) fn leader(&self) -> Option<LeaderHint> {
        let replica = self.raft.leader()?;
        Some(LeaderHint { replica, node: self.node_of(replica)? })
    }

    /// Removes and returns the proposed entries whose indexes are at most that of `applied`.
    pub(crate) fn take_proposed(&mut self, applied: LogId, now: Moment) -> Vec<ProposedEntry> {
        // The list may not be in log order: a replica that lost and regained leadership may have
        // overwritten the last entries of its earlier leadership.
        let is_applied = |proposed: &ProposedEntry| proposed.id.index <= applied.index;
        let all = std::mem::take(&mut self.proposed).into_iter();
        let (taken, left): (Vec<_>, Vec<_>) = all.partition(is_applied);
        self.proposed = left.into();
        if !taken.is_empty() {
            self.stuck_since = (!self.proposed.is_empty()).then_some(now);
        }
        taken
    }
}

/// Replies to the proposals whose indexes have been applied, with the outcomes of the entries at
/// those indexes.
pub(crate) fn reply_to_proposals(
    proposed: Vec<ProposedEntry>,
    mut applied: Vec<(LogId, Vec<Outcome>)>,
    now: Moment,
) {
    for entry in proposed {
        let wait = Some(entry.wait(now));
        let ProposedEntry { id, replies, .. } = entry;
        let found = applied.binary_search_by_key(&id.index, |(applied, _)| applied.index);
        let found = found.ok().and_then(|at| applied.get_mut(at));
        let result = match found {
            Some((applied, outcomes)) if *applied == id => Ok(std::mem::take(outcomes)),
            // Another leader's entry replaced this one, so the proposal had no effect.
            Some(_) => Err(ProposeError::NotLeader { leader: None }),
            // A snapshot covers this index, so it is unknown which entry was applied there.
            None => Err(ProposeError::Unknown),
        };
        replies.send_timed(result, wait);
    }
}
