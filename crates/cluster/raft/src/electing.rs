//! Leader election.
//!
//! A replica that has not heard from a leader for longer than a lease first asks the voters whether
//! they would elect it (pre-vote), and only then requests their votes. A voter rejects both
//! requests while a leader may hold a lease from it. A replica that was partitioned therefore
//! cannot depose a working leader, and the leader can rely on its lease. The exception is a
//! leadership transfer.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::Ballot;
use crate::message::{Envelope, Message, VoteReason, VoteRequest, Voted};
use crate::moment::Moment;
use crate::raft::{Raft, RoleState};

/// A replica's attempt to be elected.
#[derive(Debug)]
pub(crate) struct Campaign {
    ballot: Ballot,
    why: VoteReason,
    votes: BTreeSet<ReplicaId>,
    /// Time at which the campaign began.
    since: Moment,
    /// The result of [`Raft::received`], which a pre-vote does not change.
    pub(crate) received: LogIndex,
}

/// The longest extra wait for votes, in lease periods.
const BACKOFF_LEASES_MAX: u32 = 4;

impl Raft {
    pub(crate) fn tick_electing(&mut self) {
        if self.now < self.election_due {
            return;
        }
        let is_voter = self.members.may_elect(self.id);
        let may_vote = self.now >= self.votes_from || self.leads_nobody_else();
        // On a slow disk, writing another ballot would only delay the votes for the current one.
        let is_promised = self.writes.is_promise_durable();
        if !is_voter || !may_vote || !is_promised || !self.may_campaign || self.is_installing {
            return;
        }
        // A majority may need a voter whose disk is much slower than this replica's.
        if matches!(&self.role_state, RoleState::Campaigning(it) if it.why != VoteReason::PreVote) {
            let lease = self.pace.lease;
            self.election_backoff =
                (self.election_backoff * 2).clamp(lease, lease * BACKOFF_LEASES_MAX);
        }
        self.campaign(VoteReason::PreVote);
    }

    /// Starts an election without waiting for the timeout, in a group that has never had one. Returns
    /// `false` once this replica has voted, because it may then have granted a lease.
    pub fn campaign_first(&mut self, now: Moment) -> bool {
        if self.promised.term > 0 {
            return false;
        }
        self.election_due = now;
        self.tick(now);
        true
    }

    /// Requests the votes of all voters, including this replica.
    fn campaign(&mut self, why: VoteReason) {
        let ballot = Ballot::new(self.term_seen.max(self.promised.term) + 1, self.id);
        let votes = BTreeSet::new();
        let received = if why == VoteReason::PreVote { self.received() } else { self.committed };
        let campaign = Campaign { ballot, why, votes, since: self.now, received };
        self.role_state = RoleState::Campaigning(campaign);
        self.await_votes(Duration::ZERO);
        if why != VoteReason::PreVote {
            self.promise(ballot);
        }
        let request = VoteRequest { ballot, last: self.log.last(), why };
        for voter in self.members.effective().membership.voters() {
            if voter == self.id {
                continue;
            }
            let asked = Envelope { to: voter, message: Message::Vote(request.clone()) };
            // A ballot must be durable before other replicas promise themselves to it. Otherwise,
            // this replica could reuse the ballot after a restart.
            let way = if why == VoteReason::PreVote { &mut self.outbox } else { &mut self.held };
            way.push(asked);
        }
        if why == VoteReason::PreVote {
            self.count(self.id);
        }
    }

    /// Campaigns for a new ballot after another replica was asked to take over but did not. That
    /// replica may still take over, so this leader has no lease. A later ballot invalidates the
    /// request.
    pub(crate) fn campaign_again(&mut self) {
        if self.may_campaign && self.members.may_elect(self.id) {
            self.campaign(VoteReason::Transfer);
        }
    }

    /// Sets the election timeout, allowing the extra time `disks` for the voters' disk writes.
    fn await_votes(&mut self, disks: Duration) {
        let timeout = self.pace.heartbeat * 2 + self.draw(self.pace.spread);
        self.election_due = self.now.after(disks + timeout);
    }

    /// Restarts the election timeout when the vote requests are sent, which happens only once this
    /// replica's own promise is durable. The voters' disks may be as slow as this replica's, and
    /// with a shorter timeout no election would ever finish.
    pub(crate) fn on_votes_asked(&mut self) {
        if let RoleState::Campaigning(Campaign {
            why: VoteReason::ElectionTimeout | VoteReason::Transfer,
            since,
            ..
        }) = self.role_state
        {
            self.await_votes(self.now.since(since) * 2 + self.election_backoff);
        }
    }

    /// Counts this replica's own vote once it is durable.
    pub(crate) fn count_own_vote(&mut self) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if campaign.why != VoteReason::PreVote && self.writes.is_promise_durable() {
            self.count(self.id);
        }
    }

    fn count(&mut self, voter: ReplicaId) {
        let RoleState::Campaigning(campaign) = &mut self.role_state else { return };
        campaign.votes.insert(voter);
        if !self.members.effective().membership.is_majority(&campaign.votes) {
            return;
        }
        match campaign.why {
            VoteReason::PreVote => self.campaign(VoteReason::ElectionTimeout),
            VoteReason::ElectionTimeout | VoteReason::Transfer => self.lead(),
        }
    }

    pub(crate) fn on_vote(&mut self, from: ReplicaId, request: &VoteRequest) {
        let VoteRequest { ballot, last, why } = *request;
        self.term_seen = self.term_seen.max(ballot.term);
        let is_up_to_date = last >= self.log.last() && !self.distrusts(from);
        let is_free = why == VoteReason::Transfer || !self.counts_on_a_leader();
        let granted = ballot > self.promised && is_up_to_date && is_free;
        if granted && why != VoteReason::PreVote {
            self.promise(ballot);
            self.follow(None);
        }
        let answer = Voted { ballot, why, granted, promised: self.promised };
        let answer = Envelope { to: from, message: Message::Voted(answer) };
        if granted && why != VoteReason::PreVote {
            self.held.push(answer);
        } else {
            self.outbox.push(answer);
        }
    }

    /// Whether a leader, possibly this replica, may rely on this replica not to vote.
    pub(crate) fn counts_on_a_leader(&self) -> bool {
        let heard = match &self.role_state {
            RoleState::Leading(_) => self.quorum_acked(),
            RoleState::Following(_) | RoleState::Campaigning(_) => self.heard,
        };
        self.now < self.votes_from
            || heard.is_some_and(|heard| self.now < heard.after(self.pace.lease))
    }

    pub(crate) fn on_voted(&mut self, from: ReplicaId, answer: &Voted) {
        self.term_seen = self.term_seen.max(answer.promised.term);
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        let is_mine = campaign.ballot == answer.ballot
            && (campaign.why == VoteReason::PreVote) == (answer.why == VoteReason::PreVote);
        if is_mine && answer.granted {
            self.count(from);
        }
    }

    /// Handles the leader's request that this replica take over.
    pub(crate) fn on_take_over(&mut self, ballot: Ballot) {
        let is_voter = self.members.may_elect(self.id);
        let is_asked = ballot == self.promised && !matches!(self.role_state, RoleState::Leading(_));
        if is_asked && is_voter && self.may_campaign && !self.is_installing {
            self.campaign(VoteReason::Transfer);
        }
    }
}
