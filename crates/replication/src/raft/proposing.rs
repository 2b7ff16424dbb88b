//! From proposals to entries, and from outcomes to answers.
//!
//! Proposals gather until the node's log is about to be written, and then become one entry: the
//! slower the log, the more of them share an entry and a flush. A leader takes none before it has
//! applied an entry of its own leadership: then its clock is past every timestamp of its predecessors,
//! and timestamps grow along the log. Nor does it take any before the node has compared its clock with
//! the others': what a timestamp lets expire is gone for good.
//!
//! While entries wait for room on the disk, proposals are refused. Those that were in an entry by
//! then hear that their outcome is unknown: the entry is written when there is room again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_raft::{LogId, Moment, Role};
use breccia_types::{Command, Outcome};

use super::codec;
use super::log::Supplied;
use super::proposals::Expecting;
use super::replica::{Replica, State};
use super::status::Leadership;
use crate::consensus::{ApplyError, LeaderHint, Proposal, ProposeError};

/// Entries of a shard that may be in its log without being committed. What comes then waits, and
/// shares the next entry.
const ENTRIES_UNCOMMITTED_MAX: u64 = 64;

/// How long a replica that alone votes waits for others to tell the time.
const LEARNERS_HEARD_WITHIN: Duration = Duration::from_secs(3);

/// An entry of this replica's own, and who expects to hear of it.
pub(crate) struct Proposed {
    pub(crate) id: LogId,
    pub(crate) since: Moment,
    pub(crate) expecting: Expecting,
}

impl Replica {
    /// Queues commands, or refuses them at once.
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
            // It ended meanwhile, and looks at the queue no more.
            self.shared.queue.refuse_all(&self.not_running());
        }
        proposal
    }

    /// Whether entries of this replica's own are on their way.
    pub(crate) fn has_proposed(&self) -> bool {
        self.look(|state| !state.proposed.is_empty())
    }

    /// Why nothing can be done when the run is over.
    pub(crate) fn not_running(&self) -> ProposeError {
        self.shared.not_running()
    }

    /// Has the log's writer come for what waits (`LogUser::supply`, in `replica.rs`), unless it is going to.
    fn ask_writer(&self) {
        if !self.is_asked.swap(true, Ordering::AcqRel)
            && let Some(me) = self.me.upgrade()
        {
            self.log.ask(me);
        }
    }

    /// Puts what waits into the log, as one entry.
    pub(crate) fn enter_proposals(&self, state: &mut State, now: Moment) -> Supplied {
        if !self.takes_proposals(state) {
            return Supplied::default();
        }
        let Some((commands, expecting)) = self.shared.queue.take_entry() else {
            return Supplied::default();
        };
        let proposals = expecting.proposals();
        let reserved = u32::try_from(commands.len()).unwrap_or(u32::MAX);
        let payload = codec::encode_payload(self.shared.clock.timestamp(reserved), &commands);
        match state.raft.propose(now, payload) {
            Some(id) => {
                state.stuck_since.get_or_insert(now);
                state.unready_since = None;
                state.proposed.push_back(Proposed { id, since: now, expecting });
            }
            None => expecting.answer(Err(ProposeError::NotLeader { leader: None })),
        }
        let replicas = state.raft.membership().membership.nodes().len();
        Supplied { proposals, replicas: u32::try_from(replicas).unwrap_or(u32::MAX) }
    }

    /// Sees to it that what waits is entered as soon as it can be, or refused if another leads.
    pub(crate) fn ask_for_proposals(&self, state: &State) {
        if self.shared.queue.waiting() == 0 {
            return;
        }
        if state.raft.role() != Role::Leader {
            let leader = state.leader();
            self.shared.queue.refuse_all(&ProposeError::NotLeader { leader });
        } else if self.takes_proposals(state) {
            self.ask_writer();
        }
    }

    /// Whether proposals can be entered now. A leader of others has heard them, so that its node's
    /// clock settles in a moment. One that alone votes may never hear those that learn.
    fn takes_proposals(&self, state: &State) -> bool {
        let needs_nobody = || {
            let members = &state.raft.membership().membership;
            let has_others = members.nodes().len() > 1;
            members.is_alone(self.shared.id)
                && (!has_others || self.freshness.age() > LEARNERS_HEARD_WITHIN)
        };
        state.takes_proposals() && (self.shared.clock.is_settled() || needs_nobody())
    }

    /// Gives up what has waited for too long.
    pub(crate) fn check_proposals(&self, state: &mut State, now: Moment) {
        let patience = self.shared.timing.reply_timeout();
        let is_late = |since: &Moment| now.since(*since) > patience;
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
        // Whether another leader keeps them may show later, or never.
        let is_given_up = !is_leader || (disk_full.is_some() && is_stuck);
        while is_given_up
            && let Some(late) = state.proposed.pop_front_if(|proposed| is_late(&proposed.since))
        {
            late.expecting.answer(Err(ProposeError::Unknown));
        }
        if state.proposed.is_empty() {
            state.stuck_since = None;
        }
    }
}

impl State {
    fn takes_proposals(&self) -> bool {
        let last = self.raft.log().last().index.get();
        let uncommitted = last.saturating_sub(self.raft.committed().get());
        self.raft.takes_proposals() && uncommitted < ENTRIES_UNCOMMITTED_MAX
    }

    /// The leader, if it is another replica.
    pub(crate) fn leader(&self) -> Option<LeaderHint> {
        let replica = self.raft.leader()?;
        Some(LeaderHint { replica, node: self.node_of(replica)? })
    }

    /// Takes those that expect to hear of an entry up to this one.
    pub(crate) fn take_proposed(&mut self, applied: LogId, now: Moment) -> Vec<Proposed> {
        // Not in the order of the log: a leadership that was lost and won again writes over the end
        // of its earlier one.
        let is_applied = |proposed: &Proposed| proposed.id.index <= applied.index;
        let all = std::mem::take(&mut self.proposed).into_iter();
        let (taken, left): (Vec<_>, Vec<_>) = all.partition(is_applied);
        self.proposed = left.into();
        if !taken.is_empty() {
            self.stuck_since = (!self.proposed.is_empty()).then_some(now);
        }
        taken
    }
}

/// Answers proposals whose places in the log were applied, with the outcomes that were found there.
pub(crate) fn answer(proposed: Vec<Proposed>, mut applied: Vec<(LogId, Vec<Outcome>)>) {
    for Proposed { id, expecting, .. } in proposed {
        let found = applied.binary_search_by_key(&id.index, |(applied, _)| applied.index);
        let found = found.ok().and_then(|at| applied.get_mut(at));
        expecting.answer(match found {
            Some((applied, outcomes)) if *applied == id => Ok(std::mem::take(outcomes)),
            // Another leader's entry stands in its place: nothing was done.
            Some(_) => Err(ProposeError::NotLeader { leader: None }),
            // A snapshot covers it, whatever it is.
            None => Err(ProposeError::Unknown),
        });
    }
}
