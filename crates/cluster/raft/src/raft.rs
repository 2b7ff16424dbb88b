//! The Raft state machine of one replica.

use std::time::Duration;

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::{Ballot, LogId};
use crate::divergence::Dispute;
use crate::electing::Campaign;
use crate::following::FollowerState;
use crate::leading::LeaderState;
use crate::log_ids::LogIds;
use crate::membership::StoredMembership;
use crate::memberships::MembershipHistory;
use crate::message::{Envelope, LogEntry, Message};
use crate::moment::{Moment, Pace};
use crate::writes::{PendingWrites, Write, WriteNumber};

/// The consensus state of one replica, excluding the replicated data.
#[derive(Debug)]
pub struct Raft {
    pub(crate) id: ReplicaId,
    pub(crate) pace: Pace,
    pub(crate) now: Moment,
    /// State of the random number generator from which timeouts are drawn.
    rng_state: u64,
    /// The highest ballot that this replica has promised itself to. Messages with a lower ballot
    /// are rejected.
    pub(crate) promised: Ballot,
    /// The highest term that this replica has seen.
    pub(crate) term_seen: u64,
    pub(crate) log: LogIds,
    pub(crate) members: MembershipHistory,
    pub(crate) committed: LogIndex,
    pub(crate) applied: LogIndex,
    pub(crate) writes: PendingWrites,
    pub(crate) role_state: RoleState,
    /// Time of the last message from a leader.
    pub(crate) heard: Option<Moment>,
    /// Time at which this replica starts an election unless it hears from a leader.
    pub(crate) election_due: Moment,
    /// Earliest time at which this replica may vote. Until then, a leader may still hold a lease
    /// that this replica granted before it restarted.
    pub(crate) votes_from: Moment,
    pub(crate) may_campaign: bool,
    /// Whether this replica, as the leader, announces only commits that it has applied.
    pub(crate) applies_first: bool,
    /// The extra time that voters get, because earlier elections since the last leader timed out.
    pub(crate) election_backoff: Duration,
    /// Whether a snapshot is being installed.
    pub(crate) is_installing: bool,
    /// Whether the log is currently unable to accept entries.
    pub(crate) is_full: bool,
    /// Index of a committed entry that conflicts with a leader's entry.
    pub(crate) contradicted: Option<LogIndex>,
    pub(crate) dispute: Option<Dispute>,
    /// The commit index before the last restart, which serves only to detect lost entries.
    pub(crate) committed_earlier: LogIndex,
    /// Whether a leader has turned out to lack a committed entry, without being disputed.
    pub(crate) has_seen_loss: bool,
    pub(crate) outbox: Vec<Envelope>,
    /// Messages that are withheld until the promise that they carry is durable.
    pub(crate) held: Vec<Envelope>,
}

#[derive(Debug)]
pub(crate) enum RoleState {
    Following(FollowerState),
    Campaigning(Campaign),
    Leading(Box<LeaderState>),
}

/// The role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Receives the log but does not vote.
    Learner,
    /// Receives the log and votes.
    Follower,
    /// Is campaigning to become the leader.
    Candidate,
    /// Orders the entries of the log.
    Leader,
}

/// The persistent state from which a replica starts.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The highest ballot on disk.
    pub promised: Ballot,
    /// The ids of the entries in the log.
    pub log: LogIds,
    /// Index of the last applied entry. Must not be before the log's base.
    pub applied: LogIndex,
    /// The membership as of the last applied entry.
    pub membership: StoredMembership,
    /// The memberships in later entries.
    pub memberships: Vec<StoredMembership>,
}

/// Non-blocking access to the entries of the log.
pub trait Entries {
    /// Returns consecutive entries starting at `first`, up to `bytes_max` bytes but at least one
    /// entry. Returns `None` if they must be read from disk.
    fn get(&self, first: LogIndex, bytes_max: usize) -> Option<Vec<LogEntry>>;
}

/// The actions that the caller must perform, in field order.
#[derive(Debug, Default)]
pub struct Output {
    /// Messages to send.
    pub messages: Vec<Envelope>,
    /// Replicas that need entries from disk, each with the first index that it needs. The caller
    /// reads the entries and passes them to [`Raft::on_fetched`].
    pub fetches: Vec<(ReplicaId, LogIndex)>,
    /// Replicas that need a snapshot. The caller reports each result to [`Raft::on_snapshot_sent`].
    pub snapshots: Vec<ReplicaId>,
}

impl Raft {
    /// Starts a replica. `seed` randomizes its election timeouts, and must differ for each replica
    /// and each start.
    #[must_use]
    pub fn start(id: ReplicaId, pace: Pace, seed: u64, restored: Restored, now: Moment) -> Self {
        let Restored { promised, log, applied, membership, memberships } = restored;
        let last = log.last();
        let promised = promised.max(last.ballot);
        // A replica that has never voted or stored an entry cannot have granted a lease.
        let was_used = promised.term > 0 || last.ballot.term > 0;
        let mut raft = Self {
            id,
            pace,
            now,
            rng_state: seed,
            promised,
            term_seen: promised.term,
            members: MembershipHistory::new(membership, memberships),
            committed: applied.max(log.base().index),
            applied,
            writes: PendingWrites::new(last.index),
            log,
            role_state: RoleState::Following(FollowerState::default()),
            heard: None,
            election_due: now,
            votes_from: if was_used { now.after(pace.lease) } else { now },
            may_campaign: true,
            applies_first: false,
            election_backoff: Duration::ZERO,
            is_installing: false,
            is_full: false,
            contradicted: None,
            dispute: None,
            committed_earlier: LogIndex::default(),
            has_seen_loss: false,
            outbox: Vec::new(),
            held: Vec::new(),
        };
        raft.members.commit(raft.committed);
        if !raft.leads_nobody_else() {
            raft.election_due = now.after(pace.lease + raft.draw(pace.spread));
        }
        raft
    }

    /// Whether this replica is the only voter, and no other replica can have been the leader since
    /// it last was. In that case, no other leader holds a lease from it.
    pub(crate) fn leads_nobody_else(&self) -> bool {
        let is_own = self.promised.term == 0 || self.promised.replica == self.id;
        is_own && self.members.effective().membership.is_alone(self.id)
    }

    /// Advances time. Must be called several times per heartbeat interval.
    pub fn tick(&mut self, now: Moment) {
        self.advance(now);
        match &self.role_state {
            RoleState::Leading(_) => self.tick_leading(),
            RoleState::Following(_) | RoleState::Campaigning(_) => self.tick_electing(),
        }
    }

    /// Handles a message from another replica.
    pub fn step(&mut self, now: Moment, from: ReplicaId, message: Message) {
        self.advance(now);
        match message {
            Message::Append(append) => self.on_append(from, append),
            Message::Appended(answer) => self.on_appended(from, &answer),
            Message::Vote(request) => self.on_vote(from, &request),
            Message::Voted(answer) => self.on_voted(from, &answer),
            Message::TakeOver { ballot } => self.on_take_over(ballot),
        }
    }

    /// Reports that write `number` and all earlier writes are durable.
    pub fn on_durable(&mut self, now: Moment, number: WriteNumber) {
        self.advance(now);
        self.writes.on_durable(number);
        if self.writes.is_promise_durable() && !self.held.is_empty() {
            self.outbox.append(&mut self.held);
            self.on_votes_asked();
        }
        match &self.role_state {
            RoleState::Leading(_) => self.advance_committed(),
            RoleState::Campaigning(_) => self.count_own_vote(),
            RoleState::Following(_) => {}
        }
    }

    /// Reports that all entries up to `upto` are applied and visible.
    pub fn on_applied(&mut self, upto: LogIndex) {
        self.applied = self.applied.max(upto);
    }

    /// Reports that the entries up to and including `upto` were purged from the log. They must be
    /// applied, and durable in the shard.
    pub fn on_purged(&mut self, upto: LogId) {
        debug_assert!(upto.index <= self.applied, "only applied entries may be purged");
        self.log.purge(upto);
    }

    /// Takes the pending changes to the log, if there are any. Their entries must be readable from
    /// the log when [`Raft::take_output`] is called, but need not be durable by then.
    #[must_use]
    pub fn take_write(&mut self) -> Option<Write> {
        self.writes.take()
    }

    /// Takes the pending messages, fetches and snapshots.
    #[must_use]
    pub fn take_output(&mut self, entries: &impl Entries) -> Output {
        let mut output = Output::default();
        self.replicate(entries, &mut output);
        self.respond_to_leader();
        output.messages.append(&mut self.outbox);
        output
    }

    /// Sets whether the log is currently unable to accept a leader's entries. While the log is
    /// full, entries are rejected, and the leader sends them again.
    pub const fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// Sets whether the replica may start an election. The initial value is `true`.
    pub const fn set_may_campaign(&mut self, may: bool) {
        self.may_campaign = may;
    }

    /// Sets whether this replica, as the leader, must apply an entry before the other replicas learn
    /// that it is committed. The initial value is `false`.
    ///
    /// A majority can commit an entry that the leader's own disk has not synced yet. Followers then
    /// apply it first, and a lease read on the leader is older than their state. That is harmless
    /// unless they act on their state. For that reason, they also learn of a commit without waiting
    /// for a tick.
    pub const fn set_applies_first(&mut self, applies_first: bool) {
        self.applies_first = applies_first;
    }

    /// Index of the last entry that may be applied. That entry is committed and also durable in
    /// this replica's log, so the shard is never ahead of its log.
    #[must_use]
    pub fn to_apply(&self) -> LogIndex {
        self.committed.min(self.writes.durable())
    }

    /// The id of this replica.
    #[must_use]
    pub const fn id(&self) -> ReplicaId {
        self.id
    }

    /// The highest ballot that this replica has promised itself to.
    #[must_use]
    pub const fn ballot(&self) -> Ballot {
        self.promised
    }

    /// The role of this replica.
    #[must_use]
    pub fn role(&self) -> Role {
        match &self.role_state {
            RoleState::Leading(_) => Role::Leader,
            RoleState::Campaigning(_) => Role::Candidate,
            RoleState::Following(_) if self.members.effective().membership.is_voter(self.id) => {
                Role::Follower
            }
            RoleState::Following(_) => Role::Learner,
        }
    }

    /// The current leader, if this replica knows it.
    #[must_use]
    pub const fn leader(&self) -> Option<ReplicaId> {
        match &self.role_state {
            RoleState::Leading(_) => Some(self.id),
            RoleState::Following(following) => following.leader,
            RoleState::Campaigning(_) => None,
        }
    }

    /// The ids of the entries in the log.
    #[must_use]
    pub const fn log(&self) -> &LogIds {
        &self.log
    }

    /// The last entry known to be committed.
    #[must_use]
    pub const fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Time of the last message from a leader other than this replica.
    #[must_use]
    pub const fn heard(&self) -> Option<Moment> {
        self.heard
    }

    /// The effective membership, which may not be committed yet.
    #[must_use]
    pub fn membership(&self) -> &StoredMembership {
        self.members.effective()
    }

    /// Whether the effective membership is committed.
    #[must_use]
    pub const fn is_membership_committed(&self) -> bool {
        self.members.is_settled()
    }

    /// Index of a committed entry that conflicts with a leader's entry, if there is one. Some
    /// replica has then lost data that it had promised or acknowledged, because it lost its disk or
    /// does not sync. This replica must stop.
    #[must_use]
    pub const fn contradicted(&self) -> Option<LogIndex> {
        self.contradicted
    }

    /// Advances the clock for an event, so that no two events have the same time.
    pub(crate) fn advance(&mut self, now: Moment) {
        self.now = now.max(Moment::new(self.now.micros() + 1));
    }

    /// Draws a random duration of up to `longest` (splitmix64, Steele, Lea and Flood, 2014).
    pub(crate) fn draw(&mut self, longest: Duration) -> Duration {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut drawn = self.rng_state;
        drawn = (drawn ^ (drawn >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        drawn = (drawn ^ (drawn >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        drawn ^= drawn >> 31;
        let micros = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(drawn % micros.max(1))
    }

    pub(crate) fn send(&mut self, to: ReplicaId, message: Message) {
        self.outbox.push(Envelope { to, message });
    }

    /// Advances the commit index to `upto`.
    pub(crate) fn commit(&mut self, upto: LogIndex) {
        if upto > self.committed {
            self.committed = upto;
            self.members.commit(upto);
        }
    }

    /// Promises this replica to a ballot that is higher than all earlier ones.
    pub(crate) fn promise(&mut self, ballot: Ballot) {
        debug_assert!(ballot > self.promised, "promised ballots only increase");
        self.promised = ballot;
        self.term_seen = self.term_seen.max(ballot.term);
        self.writes.promise(ballot);
    }

    /// Becomes a follower of `leader`, or waits for a leader if that is `None`.
    pub(crate) fn follow(&mut self, leader: Option<ReplicaId>) {
        self.role_state = RoleState::Following(FollowerState::of(leader, self.committed));
        self.election_due = self.now.after(self.pace.lease + self.draw(self.pace.spread));
    }
}
