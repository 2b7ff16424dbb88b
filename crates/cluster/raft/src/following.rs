//! The follower's side of log replication.

use std::time::Duration;

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::{Ballot, LogId};
use crate::log_ids::{LogIds, previous};
use crate::membership::StoredMembership;
use crate::message::{Append, Appended, Content, LogEntry, Message};
use crate::moment::Moment;
use crate::raft::{Raft, RoleState};

/// The state of a replica that follows a leader or waits for one.
#[derive(Debug, Default)]
pub(crate) struct FollowerState {
    pub(crate) leader: Option<ReplicaId>,
    /// Last index at which the log is known to match the leader's. Committed entries always match,
    /// because every elected leader has them.
    received: LogIndex,
    /// The durable index in the last response to the leader.
    durable_reported: LogIndex,
    /// Send time of the leader's latest message, by the leader's clock.
    sent: Moment,
    /// Whether a response is due even though no new entry has become durable.
    is_response_due: bool,
    conflict: Option<LogId>,
}

impl FollowerState {
    pub(crate) fn of(leader: Option<ReplicaId>, committed: LogIndex) -> Self {
        Self { leader, received: committed, ..Self::default() }
    }
}

impl Raft {
    /// Handles an append request, unless the replica has promised itself to a later ballot.
    pub(crate) fn on_append(&mut self, from: ReplicaId, append: Append) {
        if self.disputes(&append) || !self.accept_leader(from, append.ballot) {
            return;
        }
        let Append { previous, entries, committed, sent, .. } = append;
        let received = self.accept_entries(previous, entries);
        let RoleState::Following(following) = &mut self.role_state else { return };
        following.sent = following.sent.max(sent);
        match received {
            // New entries are acknowledged once they are durable.
            Ok(AcceptedEntries { upto, is_new }) => {
                following.received = following.received.max(upto);
                following.is_response_due |= !is_new;
                following.conflict = None;
                let committed = committed.min(following.received);
                self.commit(committed);
            }
            Err(conflict) => {
                following.conflict = Some(conflict);
                following.is_response_due = true;
            }
        }
    }

    /// Returns whether this replica accepts the sender as its leader. If so, resets the election
    /// timeout.
    pub(crate) fn accept_leader(&mut self, from: ReplicaId, ballot: Ballot) -> bool {
        if ballot < self.promised {
            let (received, durable) = (LogIndex::default(), LogIndex::default());
            let (ballot, sent, conflict) = (self.promised, Moment::default(), None);
            let answer = Appended { ballot, sent, received, durable, conflict };
            self.send(from, Message::Appended(answer));
            return false;
        }
        if ballot > self.promised {
            self.promise(ballot);
            self.follow(Some(from));
        } else if self.leader() != Some(from) {
            debug_assert!(
                !matches!(self.role_state, RoleState::Leading(_)),
                "a ballot has one leader"
            );
            // Heartbeats would not restore this after a pre-vote, and the leader would wait for the
            // deadline of a long message that has already arrived.
            let received = self.received();
            self.follow(Some(from));
            if let RoleState::Following(following) = &mut self.role_state {
                following.received = received;
            }
        }
        self.heard = Some(self.now);
        self.election_backoff = Duration::ZERO;
        self.election_due = self.now.after(self.pace.lease + self.draw(self.pace.spread));
        true
    }

    /// The last index at which the log is known to match that of the promised ballot's leader.
    pub(crate) fn received(&self) -> LogIndex {
        match &self.role_state {
            RoleState::Following(following) => following.received.max(self.committed),
            RoleState::Campaigning(campaign) => campaign.received.max(self.committed),
            RoleState::Leading(_) => self.committed,
        }
    }

    /// Appends the entries that the log is missing, and truncates those that conflict.
    fn accept_entries(
        &mut self,
        previous: LogId,
        entries: Vec<LogEntry>,
    ) -> Result<AcceptedEntries, LogId> {
        let base = self.log.base().index;
        let takes_none = self.is_installing || self.is_full && !entries.is_empty();
        if takes_none || (previous.index >= base && !self.log.has(previous)) {
            return Err(self.log.last_within(previous));
        }
        let upto = entries.last().map_or(previous.index, |last| last.id.index).max(base);
        let mut is_new = false;
        for entry in entries {
            // Entries up to the base are committed, so they match the leader's.
            if entry.id.index <= base || self.log.has(entry.id) {
                continue;
            }
            if entry.id.index <= self.log.last().index {
                self.truncate_from(entry.id.index);
            }
            self.append(entry);
            is_new = true;
        }
        Ok(AcceptedEntries { upto, is_new })
    }

    /// Truncates the log from the uncommitted entry `first`, which conflicts with the leader's.
    fn truncate_from(&mut self, first: LogIndex) {
        self.check_truncation(first);
        let last = previous(first);
        self.log.truncate(last);
        self.members.truncate(last);
        self.writes.truncate(self.log.last());
    }

    /// Appends an entry to the log.
    pub(crate) fn append(&mut self, entry: LogEntry) {
        self.log.extend(entry.id.ballot, entry.id.index);
        if let Content::Members(membership) = &entry.content {
            self.members.push(entry.id, membership.clone());
        }
        self.writes.append(entry);
    }

    /// Reports this replica's progress to the leader, if a response is due.
    pub(crate) fn respond_to_leader(&mut self) {
        let durable = self.writes.durable();
        let is_promised = self.writes.is_promise_durable();
        let ballot = self.promised;
        let RoleState::Following(following) = &mut self.role_state else { return };
        let Some(leader) = following.leader.filter(|_| is_promised) else { return };
        let durable = durable.min(following.received);
        if !following.is_response_due && durable <= following.durable_reported {
            return;
        }
        following.durable_reported = durable;
        following.is_response_due = false;
        let (sent, received) = (following.sent, following.received);
        let conflict = following.conflict.take();
        let answer = Appended { ballot, sent, received, durable, conflict };
        self.send(leader, Message::Appended(answer));
    }

    /// Returns whether a snapshot from a leader should be installed. If so, the replica accepts no
    /// entries until [`Raft::on_installed`] is called.
    pub fn install(
        &mut self,
        now: Moment,
        from: ReplicaId,
        ballot: Ballot,
        position: LogId,
    ) -> bool {
        self.advance(now);
        let is_wanted = self.accept_leader(from, ballot)
            && !self.is_installing
            && position.index > self.committed;
        self.is_installing |= is_wanted;
        is_wanted
    }

    /// Reports the end of an installation. With `Some`, the snapshot has durably replaced the
    /// shard's data. With `None`, the shard is unchanged.
    pub fn on_installed(&mut self, now: Moment, snapshot: Option<(LogId, StoredMembership)>) {
        self.advance(now);
        self.is_installing = false;
        let Some((position, membership)) = snapshot else { return };
        if self.log.has(position) {
            self.log.purge(position);
        } else {
            self.check_replacement(position);
            self.log = LogIds::new(position);
            self.writes.reset(position);
        }
        let last = self.log.last().index;
        self.members.truncate(last);
        self.members.reset(membership, position.index);
        self.committed = self.committed.max(position.index);
        self.applied = self.applied.max(position.index);
        if let RoleState::Following(following) = &mut self.role_state {
            following.received = following.received.max(position.index);
            following.is_response_due = true;
        }
    }
}

/// The result of accepting the entries of an append request.
struct AcceptedEntries {
    /// Index of the last entry in the request, whether or not the log already had it.
    upto: LogIndex,
    /// Whether any entry was new.
    is_new: bool,
}
