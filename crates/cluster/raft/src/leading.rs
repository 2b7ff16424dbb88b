//! The leader's role: accepting proposals and advancing the commit index.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::{LogIndex, ReplicaId};
use bytes::Bytes;

use crate::ballot::{Ballot, LogId};
use crate::membership::Membership;
use crate::message::{Appended, Content, LogEntry, Message};
use crate::moment::Moment;
use crate::progress::{PeerProgress, ReplicationProgress};
use crate::raft::{Raft, RoleState};

/// Lease periods without a response from a majority after which a leader steps down.
const SILENT_LEASES_MAX: u32 = 2;

/// The state of a replica while it is the leader.
#[derive(Debug)]
pub(crate) struct LeaderState {
    /// Index of the first entry of this leadership. Until that entry is committed, the leader does
    /// not know which earlier entries are committed.
    pub(crate) first: LogIndex,
    /// Time at which this leadership began.
    since: Moment,
    /// The replication progress of the other replicas.
    pub(crate) peers: BTreeMap<ReplicaId, ReplicationProgress>,
    /// Arrival time of the latest read that had to wait for a response from a majority.
    pub(crate) read_arrived: Option<Moment>,
    /// Whether a tick has occurred since messages were last produced.
    pub(crate) is_tick: bool,
    /// Whether the lease is void because this leader asked another replica to take over. That
    /// replica may be elected at any time.
    pub(crate) is_lease_void: bool,
    pub(crate) handover: Option<LeadershipTransfer>,
    /// The membership that follows the current joint membership.
    pub(crate) next_membership: Option<Membership>,
}

/// A pending transfer of leadership to another replica.
#[derive(Debug)]
pub(crate) struct LeadershipTransfer {
    pub(crate) to: ReplicaId,
    pub(crate) until: Moment,
    /// Whether the target was asked to take over, which happens once it has the whole log.
    pub(crate) is_notified: bool,
}

impl Raft {
    /// Becomes the leader for the promised ballot.
    pub(crate) fn lead(&mut self) {
        let first = self.log.last().index.next();
        self.role_state = RoleState::Leading(Box::new(LeaderState {
            first,
            since: self.now,
            peers: BTreeMap::new(),
            read_arrived: None,
            is_tick: false,
            is_lease_void: false,
            handover: None,
            next_membership: None,
        }));
        self.election_backoff = Duration::ZERO;
        self.update_peers(first);
        self.enter(Content::Blank);
    }

    /// Starts tracking the progress of new members, and stops tracking removed ones.
    pub(crate) fn update_peers(&mut self, next: LogIndex) {
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let nodes = self.members.effective().membership.nodes();
        leading.peers.retain(|replica, _| nodes.contains_key(replica));
        for replica in nodes.keys().filter(|replica| **replica != self.id) {
            leading.peers.entry(*replica).or_insert_with(|| ReplicationProgress::new(next));
        }
    }

    /// Appends an entry under this leader's ballot.
    pub(crate) fn enter(&mut self, content: Content) -> LogId {
        let id = LogId::new(self.promised, self.log.last().index.next());
        self.append(LogEntry { id, content });
        id
    }

    /// Whether this replica accepts proposals: it is the leader, is not transferring leadership,
    /// and has applied all entries of earlier leaders.
    #[must_use]
    pub fn takes_proposals(&self) -> bool {
        match &self.role_state {
            RoleState::Leading(leading) => {
                leading.handover.is_none() && self.applied >= leading.first
            }
            RoleState::Following(_) | RoleState::Campaigning(_) => false,
        }
    }

    /// Appends commands to the log. Returns `None` if this replica does not accept proposals.
    pub fn propose(&mut self, now: Moment, commands: Bytes) -> Option<LogId> {
        self.advance(now);
        self.takes_proposals().then(|| self.enter(Content::Commands(commands)))
    }

    /// The progress of the other replicas. Empty unless this replica is the leader.
    pub fn peers(&self) -> impl Iterator<Item = (ReplicaId, PeerProgress)> {
        let peers = match &self.role_state {
            RoleState::Leading(leading) => Some(leading.peers.iter()),
            RoleState::Following(_) | RoleState::Campaigning(_) => None,
        };
        peers.into_iter().flatten().map(|(replica, progress)| (*replica, progress.view()))
    }

    pub(crate) fn tick_leading(&mut self) {
        let acked = self.quorum_acked();
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        for progress in leading.peers.values_mut() {
            progress.expire(self.now);
        }
        leading.is_tick = true;
        let missed = leading.handover.take_if(|handover| self.now >= handover.until);
        let last_led = acked.unwrap_or_default().max(leading.since);
        if self.now >= last_led.after(self.pace.lease * SILENT_LEASES_MAX) {
            self.follow(None);
        } else if missed.is_some_and(|handover| handover.is_notified) {
            self.campaign_again();
        }
    }

    pub(crate) fn on_appended(&mut self, from: ReplicaId, answer: &Appended) {
        if answer.ballot > self.promised {
            return self.on_deposed(answer.ballot);
        }
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(progress) = leading.peers.get_mut(&from) else { return };
        if answer.ballot == self.promised {
            // A follower counts its committed entries as received, and a leader has all of those.
            self.has_seen_loss |= answer.received > self.log.last().index;
            progress.on_appended(answer, &self.log);
            self.advance_committed();
            self.hand_over();
        }
    }

    /// Steps down because another replica has promised itself to a later ballot, and will not
    /// follow this replica without a new election.
    fn on_deposed(&mut self, ballot: Ballot) {
        self.term_seen = self.term_seen.max(ballot.term);
        if matches!(self.role_state, RoleState::Leading(_)) {
            self.follow(None);
        }
    }

    /// Commits the entries that a majority has on disk, provided that the last of them belongs to
    /// this leadership. Entries of earlier leaders are committed only together with such an entry
    /// (section 5.4.2 of the paper).
    pub(crate) fn advance_committed(&mut self) {
        let RoleState::Leading(leading) = &self.role_state else { return };
        let own = self.writes.durable();
        let matched = |replica| match leading.peers.get(&replica) {
            Some(progress) => progress.matched,
            None if replica == self.id => own,
            None => LogIndex::default(),
        };
        let Some(reached) = self.members.effective().membership.reached(matched) else { return };
        if reached > self.committed && self.log.ballot_at(reached) == Some(self.promised) {
            self.commit(reached);
            self.after_commit();
        }
    }

    /// Reports that the connection to a replica broke, so messages to it may have been lost.
    pub fn on_unreachable(&mut self, replica: ReplicaId) {
        if let RoleState::Leading(leading) = &mut self.role_state
            && let Some(progress) = leading.peers.get_mut(&replica)
        {
            progress.on_unreachable();
        }
    }

    /// Reports the result of sending a snapshot: the index up to which the replica installed it, or
    /// `None` if the transfer failed.
    pub fn on_snapshot_sent(&mut self, now: Moment, to: ReplicaId, upto: Option<LogIndex>) {
        self.advance(now);
        if let RoleState::Leading(leading) = &mut self.role_state
            && let Some(progress) = leading.peers.get_mut(&to)
        {
            progress.on_installed(upto, &self.log);
        }
    }

    /// Transfers leadership to a voter as soon as that voter has the whole log. Proposals are
    /// rejected in the meantime, for at most one lease period. Returns `false` if this replica is
    /// not the leader, or if `to` is not another voter.
    pub fn transfer(&mut self, now: Moment, to: ReplicaId) -> bool {
        self.advance(now);
        let is_voter = self.members.effective().membership.is_voter(to);
        let until = self.now.after(self.pace.lease);
        let RoleState::Leading(leading) = &mut self.role_state else { return false };
        if !is_voter || to == self.id {
            return false;
        }
        leading.handover = Some(LeadershipTransfer { to, until, is_notified: false });
        self.hand_over();
        true
    }

    /// Whether this replica is the leader, and is transferring its leadership.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role_state, RoleState::Leading(leading) if leading.handover.is_some())
    }

    fn hand_over(&mut self) {
        let last = self.log.last().index;
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(handover) = &mut leading.handover else { return };
        let has_all = leading.peers.get(&handover.to).is_some_and(|peer| peer.matched >= last);
        if has_all && !handover.is_notified {
            handover.is_notified = true;
            // The message may arrive at any time, and voters ignore the lease in a transfer.
            leading.is_lease_void = true;
            let (to, ballot) = (handover.to, self.promised);
            self.send(to, Message::TakeOver { ballot });
        }
    }
}
