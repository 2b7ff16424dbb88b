//! The leader's side of log replication: the messages for each of the other replicas.

use breccia_types::{LogIndex, ReplicaId};

use crate::ballot::LogId;
use crate::log_ids::LogIds;
use crate::message::{Append, Envelope, LogEntry, Message};
use crate::moment::{Moment, Pace};
use crate::progress::{LONG_MESSAGE_BYTES, MESSAGE_BYTES_MAX, NextSend, ReplicationProgress};
use crate::raft::{Entries, Output, Raft, RoleState};

/// The values that all messages produced at one moment share.
struct SendContext<'a> {
    ballot: crate::Ballot,
    log: &'a LogIds,
    committed: LogIndex,
    now: Moment,
    pace: &'a Pace,
}

impl Raft {
    /// The commit index that a leader sends to the other replicas.
    fn announced_commit(&self) -> LogIndex {
        if self.applies_first { self.committed.min(self.applied) } else { self.committed }
    }

    pub(crate) fn replicate(&mut self, entries: &impl Entries, output: &mut Output) {
        let committed = self.announced_commit();
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let (now, pace) = (self.now, &self.pace);
        let (ballot, log) = (self.promised, &self.log);
        let context = SendContext { ballot, log, committed, now, pace };
        for (replica, progress) in &mut leading.peers {
            while let Some(next) = progress.wants(log) {
                let goes_on = match next {
                    NextSend::Entries { previous } => {
                        context.entries((*replica, progress), previous, entries, output)
                    }
                    NextSend::Snapshot => {
                        progress.on_installing();
                        output.snapshots.push(*replica);
                        false
                    }
                };
                if !goes_on {
                    break;
                }
            }
            // Without more entries to send, a new commit index waits for the next tick, unless the
            // followers act on their state.
            let has_news =
                (leading.is_tick || self.applies_first) && progress.commit_sent() < committed;
            if has_news || progress.is_heartbeat_due(now, pace, leading.read_arrived) {
                progress.on_sent(now, committed);
                let known = log.at(progress.matched).unwrap_or_else(|| log.base());
                output.messages.push(context.append(*replica, known, Vec::new()));
            }
        }
        leading.is_tick = false;
    }

    /// Delivers the entries that were read from disk for a replica. The list is empty if they could
    /// not be read.
    pub fn on_fetched(&mut self, now: Moment, to: ReplicaId, found: (LogIndex, Vec<LogEntry>)) {
        self.advance(now);
        let (first, entries) = found;
        let committed = self.announced_commit();
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(progress) = leading.peers.get_mut(&to) else { return };
        let previous = LogIndex::new(first.get().saturating_sub(1));
        if !progress.on_fetched(first) || entries.is_empty() {
            return;
        }
        let Some(previous) = self.log.at(previous) else { return };
        // If this leadership is new, the entries may have been truncated while they were being
        // read.
        if !entries.iter().all(|entry| self.log.has(entry.id)) {
            return;
        }
        let context = SendContext {
            ballot: self.promised,
            log: &self.log,
            committed,
            now: self.now,
            pace: &self.pace,
        };
        let envelope = context.send((to, progress), previous, entries);
        self.outbox.push(envelope);
    }
}

impl SendContext<'_> {
    /// Sends the entries that follow `previous`. Returns whether there may be more to send
    /// immediately.
    fn entries(
        &self,
        peer: (ReplicaId, &mut ReplicationProgress),
        previous: LogId,
        entries: &impl Entries,
        output: &mut Output,
    ) -> bool {
        let (replica, progress) = peer;
        let first = previous.index.next();
        let found = match first <= self.log.last().index {
            true => entries.get(first, MESSAGE_BYTES_MAX),
            false => Some(Vec::new()),
        };
        let Some(found) = found else {
            if progress.is_probing() {
                output.messages.push(self.send((replica, progress), previous, Vec::new()));
                return true;
            }
            progress.on_fetching();
            output.fetches.push((replica, first));
            return false;
        };
        let bytes = found.iter().map(LogEntry::bytes).sum();
        if progress.must_wait(bytes) {
            return false;
        }
        // The loss of a long message is detected late, so probe the replica without entries first.
        let is_empty_probe = progress.is_probing() && bytes > LONG_MESSAGE_BYTES;
        let found = if is_empty_probe { Vec::new() } else { found };
        output.messages.push(self.send((replica, progress), previous, found));
        true
    }

    fn send(
        &self,
        (replica, progress): (ReplicaId, &mut ReplicationProgress),
        previous: LogId,
        entries: Vec<LogEntry>,
    ) -> Envelope {
        let bytes = entries.iter().map(LogEntry::bytes).sum();
        let last = entries.last().map(|entry| entry.id.index);
        progress.on_sent(self.now, self.committed);
        progress.on_entries(last, bytes, (self.now, self.pace));
        self.append(replica, previous, entries)
    }

    fn append(&self, to: ReplicaId, previous: LogId, entries: Vec<LogEntry>) -> Envelope {
        let Self { ballot, committed, now: sent, .. } = *self;
        let append = Append { ballot, previous, entries, committed, sent };
        Envelope { to, message: Message::Append(append) }
    }
}
