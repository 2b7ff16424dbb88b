//! One replica's part of the shared log.

use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use breccia_raft::{Ballot, Entries, LogEntry, LogId, LogIds, Write, WriteNumber};
use breccia_types::LogIndex;

use super::error::LogError;
use super::queue::{LogUser, Supplied};
use super::record::{self, GroupKey};
use super::writer::LogShared;
use reading::read;
use state::GroupLogState;

mod reading;
pub(super) mod state;

/// Time that a starting replica waits for the writes of its previous run to reach the disk.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// One replica's part of a [`SharedLog`](super::SharedLog). Clones see the same log.
#[derive(Clone)]
pub struct GroupLog {
    shared: Arc<LogShared>,
    state: Arc<GroupLogState>,
}

impl GroupLog {
    pub(super) const fn new(shared: Arc<LogShared>, state: Arc<GroupLogState>) -> Self {
        Self { shared, state }
    }

    /// The key of this group.
    #[must_use]
    pub fn key(&self) -> GroupKey {
        self.state.key()
    }

    /// The approximate size of the entries in bytes. The database estimates the size of the entries
    /// that existed at startup. For entries appended since, a purge or truncation introduces an
    /// error of at most 256 KiB.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.state.bytes()
    }

    /// The approximate size of the entries in a range near the end of the log, in bytes.
    pub(crate) fn bytes_in(&self, range: Range<LogIndex>) -> u64 {
        self.state.bytes_between(range.start.get(), range.end.get())
    }

    /// Queues changes for the writer, and makes them visible to reads immediately. `user` is
    /// notified when they are written.
    ///
    /// # Errors
    /// [`LogError`] if the changes will not be written. `user` is then not notified.
    pub fn write(&self, write: Write, user: Arc<dyn LogUser>) -> Result<(), LogError> {
        self.state.write(write, user, &self.shared.queue)
    }

    /// Asks the writer to call [`LogUser::supply`] just before its next write.
    pub fn ask(&self, user: Arc<dyn LogUser>) {
        self.shared.queue.ask(user);
    }

    /// Whether the writer's queue is so long that a follower should accept no more entries.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.shared.queue.is_full()
    }

    /// Removes all entries. The log continues after the entry `after`.
    ///
    /// # Errors
    /// [`LogError`], if the log is closed or out of service.
    pub fn begin(&self, after: LogId) -> Result<(), LogError> {
        self.state.begin(after, &self.shared.queue)
    }

    /// Removes the entries up to and including `upto`.
    ///
    /// # Errors
    /// [`LogError`], if the log is closed or out of service.
    pub fn purge(&self, upto: LogId) -> Result<(), LogError> {
        self.state.purge(upto, &self.shared.queue)
    }

    /// Records that an entry is committed, without syncing.
    ///
    /// # Errors
    /// [`LogError`], if the log is closed or out of service.
    pub fn save_committed(&self, id: LogId) -> Result<(), LogError> {
        self.state.save_committed(id, &self.shared.queue)
    }

    /// The last entry that was recorded as committed, if that record is readable. May block on disk
    /// I/O.
    #[must_use]
    pub fn saved_committed(&self) -> Option<LogId> {
        let value = self.shared.store.get(&record::committed_key(self.key())).ok()??;
        record::read_committed(self.key(), value)
    }

    /// Reads the entries in `range` that the log has, up to `bytes_max` bytes but at least one if
    /// there is any. May block on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::Missing`], [`LogError::Store`] or
    /// [`LogError::Destroyed`].
    pub fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        let range = range.start.get()..range.end.get();
        read(&self.state, self.shared.store.as_ref(), range, bytes_max)
    }

    /// Returns the last promised ballot and the ids of all entries, which are `None` if no entry
    /// was ever written. Everything returned is on disk: this method first waits for the pending
    /// writes of an earlier run in the same process, so it may block for several seconds.
    ///
    /// # Errors
    /// [`LogError::Unwritten`] if those writes do not finish in time, and the errors of
    /// [`GroupLog::read`].
    pub fn restore(&self) -> Result<(Ballot, Option<LogIds>), LogError> {
        if !self.state.is_written()? {
            self.wait_for_writer()?;
        }
        let (promised, purged, last) = self.state.ends()?;
        let promised = promised.unwrap_or_default();
        let Some(last) = last else { return Ok((promised, None)) };
        let base = purged.unwrap_or_default();
        let mut ids = LogIds::new(base);
        if last.index > base.index {
            let first = self.id_at(base.index.next())?;
            self.find_runs(first, last, &mut ids)?;
        }
        Ok((promised, Some(ids)))
    }

    /// Waits until all previously queued operations have been written.
    fn wait_for_writer(&self) -> Result<(), LogError> {
        let (sender, receiver) = mpsc::channel();
        let nothing = Write { number: WriteNumber::default(), changes: Vec::new() };
        self.write(nothing, Arc::new(WriteWaiter(sender)))?;
        let late = LogError::Unwritten { group: self.key() };
        receiver.recv_timeout(WRITER_TIMEOUT).unwrap_or(Err(late))
    }

    /// Adds the ids from `first` to `last` by binary search. Ballots never decrease along the log,
    /// so all entries between two entries with the same ballot have that ballot too.
    fn find_runs(&self, first: LogId, last: LogId, ids: &mut LogIds) -> Result<(), LogError> {
        if first.ballot == last.ballot {
            ids.extend(last.ballot, last.index);
            return Ok(());
        }
        let middle = LogIndex::new(u64::midpoint(first.index.get(), last.index.get()));
        self.find_runs(first, self.id_at(middle)?, ids)?;
        self.find_runs(self.id_at(middle.next())?, last, ids)
    }

    fn id_at(&self, index: LogIndex) -> Result<LogId, LogError> {
        let (group, missing) =
            (self.key(), LogError::Missing { group: self.key(), index: index.get() });
        let key = record::key_of(group, record::Record::Entry(index.get()));
        let value = self.shared.store.get(&key)?.ok_or(missing)?;
        Ok(record::read_entry(group, index.get(), value)?.id)
    }
}

impl Entries for GroupLog {
    fn get(&self, first: LogIndex, bytes_max: usize) -> Option<Vec<LogEntry>> {
        self.state.in_memory(first.get(), bytes_max)
    }
}

/// Waits for one write.
struct WriteWaiter(mpsc::Sender<Result<(), LogError>>);

impl LogUser for WriteWaiter {
    fn supply(&self) -> Supplied {
        Supplied::default()
    }

    fn on_durable(&self, _number: WriteNumber) {
        // The waiter may have timed out.
        let _ = self.0.send(Ok(()));
    }

    fn on_log_failed(&self, error: LogError) {
        let _ = self.0.send(Err(error));
    }
}
