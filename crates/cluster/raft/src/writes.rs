//! Pending writes to the log, and how much of the log is durable.

use std::collections::VecDeque;

use breccia_types::LogIndex;

use crate::ballot::{Ballot, LogId};
use crate::log_ids::previous;
use crate::message::LogEntry;

/// A change to the log on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The replica has promised itself to a ballot. This change must be synced regardless of the
    /// fsync policy.
    Promise(Ballot),
    /// Removes the entries after this one.
    Truncate(LogId),
    /// Appends entries to the log.
    Append(Vec<LogEntry>),
    /// Replaces the whole log with a snapshot. The log continues after this entry.
    Reset(LogId),
}

/// The sequence number of a write within one run of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WriteNumber(u64);

impl WriteNumber {
    /// Creates a write number. The first write has number 1.
    #[must_use]
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }
}

/// Changes that are written together, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The number to pass to [`Raft::on_durable`](crate::Raft::on_durable).
    pub number: WriteNumber,
    /// The changes; never empty.
    pub changes: Vec<Change>,
}

#[derive(Debug)]
pub(crate) struct PendingWrites {
    changes: Vec<Change>,
    next: WriteNumber,
    /// Writes that were handed to the caller and are not durable yet, each with the last index that
    /// it makes durable.
    in_flight: VecDeque<(WriteNumber, LogIndex)>,
    /// Last index of the log once all changes so far are written.
    end: LogIndex,
    durable: LogIndex,
    /// The write that contains the latest promise, until that write is durable.
    promise: Option<WriteNumber>,
}

impl PendingWrites {
    /// Starts with no pending writes and a log that is on disk up to `end`.
    pub(crate) const fn new(end: LogIndex) -> Self {
        Self {
            changes: Vec::new(),
            next: WriteNumber(1),
            in_flight: VecDeque::new(),
            end,
            durable: end,
            promise: None,
        }
    }

    /// Index of the last durable entry.
    pub(crate) const fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Whether the latest promise is durable.
    pub(crate) const fn is_promise_durable(&self) -> bool {
        self.promise.is_none()
    }

    pub(crate) fn promise(&mut self, ballot: Ballot) {
        self.changes.retain(|change| !matches!(change, Change::Promise(_)));
        self.changes.push(Change::Promise(ballot));
        self.promise = Some(self.next);
    }

    pub(crate) fn append(&mut self, entry: LogEntry) {
        self.end = entry.id.index;
        match self.changes.last_mut() {
            Some(Change::Append(entries)) => entries.push(entry),
            _ => self.changes.push(Change::Append(vec![entry])),
        }
    }

    pub(crate) fn truncate(&mut self, after: LogId) {
        self.changes.push(Change::Truncate(after));
        self.cut(after.index);
    }

    pub(crate) fn reset(&mut self, to: LogId) {
        self.changes.push(Change::Reset(to));
        // The entries that a snapshot covers are already durable in the shard.
        self.cut(previous(to.index));
        (self.end, self.durable) = (to.index, to.index);
    }

    /// Ensures that writes in flight make nothing after `index` durable, even if new entries reuse
    /// those indexes.
    fn cut(&mut self, index: LogIndex) {
        for (_, end) in &mut self.in_flight {
            *end = index.min(*end);
        }
        self.end = self.end.min(index);
        self.durable = self.durable.min(index);
    }

    pub(crate) fn take(&mut self) -> Option<Write> {
        if self.changes.is_empty() {
            return None;
        }
        let number = self.next;
        self.next = WriteNumber(number.0 + 1);
        self.in_flight.push_back((number, self.end));
        Some(Write { number, changes: std::mem::take(&mut self.changes) })
    }

    /// Records that write `number`, and therefore every earlier write, is durable.
    pub(crate) fn on_durable(&mut self, number: WriteNumber) {
        while let Some((_, end)) = self.in_flight.pop_front_if(|(earlier, _)| *earlier <= number) {
            self.durable = self.durable.max(end);
        }
        self.promise.take_if(|promise| *promise <= number);
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ReplicaId;

    use super::*;
    use crate::message::Content;

    fn entry(term: u64, index: u64) -> LogEntry {
        let ballot = Ballot::new(term, ReplicaId::new(1));
        LogEntry { id: LogId::new(ballot, LogIndex::new(index)), content: Content::Blank }
    }

    #[test]
    fn entries_that_were_taken_back_and_came_again_are_not_durable_by_their_first_write() {
        let mut writes = PendingWrites::new(LogIndex::new(4));
        writes.append(entry(1, 5));
        let first = writes.take().expect("a write").number;
        writes.truncate(entry(1, 4).id);
        writes.append(entry(2, 5));
        writes.truncate(entry(1, 4).id);
        writes.append(entry(1, 5));
        let second = writes.take().expect("a write").number;
        writes.on_durable(first);
        assert_eq!(writes.durable(), LogIndex::new(4));
        writes.on_durable(second);
        assert_eq!(writes.durable(), LogIndex::new(5));
    }

    #[test]
    fn a_promise_is_durable_with_its_own_write() {
        let mut writes = PendingWrites::new(LogIndex::default());
        writes.append(entry(1, 1));
        let first = writes.take().expect("a write").number;
        writes.promise(Ballot::new(2, ReplicaId::new(2)));
        writes.on_durable(first);
        assert!(!writes.is_promise_durable());
        let second = writes.take().expect("a write").number;
        writes.on_durable(second);
        assert!(writes.is_promise_durable());
        assert_eq!(writes.take(), None);
    }

    #[test]
    fn a_snapshot_is_durable_though_its_log_is_not_written_yet() {
        let mut writes = PendingWrites::new(LogIndex::new(4));
        writes.append(entry(1, 5));
        let stale = writes.take().expect("a write").number;
        writes.reset(entry(3, 9).id);
        writes.append(entry(3, 10));
        writes.on_durable(stale);
        assert_eq!(writes.durable(), LogIndex::new(9));
    }
}
