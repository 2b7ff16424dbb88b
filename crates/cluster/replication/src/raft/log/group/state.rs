//! The in-memory state of a group's log.

use std::sync::Arc;

use breccia_raft::{Ballot, Change, LogEntry, LogId, Write};
use breccia_store::{LogOp, LogStore, ScanLimits};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::raft::log::error::LogError;
use crate::raft::log::queue::{Completion, LogQueue, LogUser, QueuedOperation, SyncRequirement};
use crate::raft::log::record::{self, GroupKey, Record};
use crate::raft::log::sizes::LogSizes;
use crate::raft::log::tail::{LogTail, TailBudget};

/// The promised ballot, the last purged entry, and the last entry (or the last purged entry if the
/// log is empty).
type LogEnds = (Option<Ballot>, Option<LogId>, Option<LogId>);

/// A purge of fewer entries than this, and of fewer bytes than [`PURGE_BYTES_MIN`], is deferred and
/// written with a later purge. Until then, a restart finds the purged entries again, which is
/// harmless.
const PURGE_ENTRIES_MIN: u64 = 1_000;
const PURGE_BYTES_MIN: u64 = 1 << 20;

/// The state of a group's log after its latest operation, whether or not that has been written.
///
/// Each operation is queued and changes the state under the same lock, so the queue holds a group's
/// operations in the order in which they changed the state.
pub(in crate::raft::log) struct GroupLogState {
    key: GroupKey,
    current: Mutex<CurrentLog>,
}

pub(super) struct CurrentLog {
    promised: Option<Ballot>,
    purged: Option<LogId>,
    /// The index of the first entry, or of the one that comes next if there is none.
    pub(super) first: u64,
    /// The last entry, or the last purged if there is none.
    pub(super) last: Option<LogId>,
    pub(super) tail: LogTail,
    sizes: LogSizes,
    appends: u64,
    /// The number of truncations so far. A read restarts if this changes.
    pub(super) truncations: u64,
    /// Index before which a purge has been written to the database or queued.
    purged_on_disk: u64,
    /// Bytes of purged entries whose purge has not been queued yet.
    purged_bytes_left: u64,
    is_destroyed: bool,
}

impl GroupLogState {
    /// Loads a group's state from the database.
    pub(in crate::raft::log) fn load(
        key: GroupKey,
        store: &dyn LogStore,
        budget: Arc<TailBudget>,
    ) -> Result<Self, LogError> {
        let get = |which| store.get(&record::key_of(key, which)).map_err(LogError::from);
        let promised = get(Record::Vote)?.map(|value| record::read_vote(key, value)).transpose()?;
        let purged =
            get(Record::Purged)?.map(|value| record::read_purged(key, value)).transpose()?;
        let first = first_on_disk(key, store, purged.as_ref())?;
        let last = last_on_disk(key, store)?;
        let end = last.as_ref().map_or(first, |last| last.index.get() + 1);
        let bytes = store.range_bytes(&key.entries(first..end))?;
        let current = CurrentLog {
            promised,
            purged,
            first,
            last: last.or(purged),
            sizes: LogSizes::restored(first, end, bytes),
            purged_on_disk: first,
            ..CurrentLog::new(LogTail::new(budget))
        };
        Ok(Self { key, current: Mutex::new(current) })
    }

    /// Creates an empty state without reading the database.
    pub(in crate::raft::log) fn empty(key: GroupKey, budget: Arc<TailBudget>) -> Self {
        Self { key, current: Mutex::new(CurrentLog::new(LogTail::new(budget))) }
    }

    pub(super) const fn key(&self) -> GroupKey {
        self.key
    }

    /// Locks the state. Fails if the group was destroyed.
    pub(super) fn current(&self) -> Result<MutexGuard<'_, CurrentLog>, LogError> {
        let current = self.current.lock();
        if current.is_destroyed {
            return Err(LogError::Destroyed { group: self.key });
        }
        Ok(current)
    }

    /// Fails if the group was destroyed.
    pub(in crate::raft::log) fn check(&self) -> Result<(), LogError> {
        self.current().map(|_| ())
    }

    /// The values from which a replica is restored.
    pub(super) fn ends(&self) -> Result<LogEnds, LogError> {
        let current = self.current()?;
        Ok((current.promised, current.purged, current.last))
    }

    /// Whether every write that was queued is in the database.
    pub(super) fn is_written(&self) -> Result<bool, LogError> {
        let current = self.current()?;
        Ok(current.tail.written() == current.appends)
    }

    /// The size of the entries in bytes. The database estimates the size of those that existed at
    /// startup.
    pub(in crate::raft::log) fn bytes(&self) -> u64 {
        self.current.lock().sizes.bytes()
    }

    /// The size of the entries in `start..end`, in bytes.
    pub(super) fn bytes_between(&self, start: u64, end: u64) -> u64 {
        self.current.lock().sizes.bytes_between(start, end)
    }

    /// The entries from index `first` on, if they are in memory.
    pub(super) fn in_memory(&self, first: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let current = self.current().ok()?;
        let (mut found, mut left) = (Vec::new(), bytes_max);
        if current.tail.first().is_some_and(|in_memory| in_memory <= first) {
            current.tail.copy(first, u64::MAX, &mut left, &mut found);
        }
        (!found.is_empty()).then_some(found)
    }

    /// Records that all appends up to `append` were written to the database.
    pub(in crate::raft::log) fn on_written(&self, append: u64) {
        self.current.lock().tail.on_written(append);
    }

    /// Applies changes to the in-memory state and queues them as one operation. `user` is notified
    /// when they are written. If this method returns an error, they never will be.
    pub(super) fn write(
        self: &Arc<Self>,
        write: Write,
        user: Arc<dyn LogUser>,
        queue: &LogQueue,
    ) -> Result<(), LogError> {
        let mut current = self.current()?;
        current.check(self.key, &write.changes)?;
        let number = current.appends + 1;
        current.appends = number;
        let mut operation = QueuedOperation {
            changes: Vec::new(),
            sync: SyncRequirement::Policy,
            completion: Completion::User(user, write.number),
            append: Some((Arc::clone(self), number)),
            entries: 0,
        };
        for change in write.changes {
            match change {
                Change::Promise(ballot) => {
                    operation.sync = SyncRequirement::Synced;
                    operation.changes.push(record::vote_record(self.key, ballot));
                    current.promised = Some(ballot);
                }
                Change::Truncate(after) => {
                    operation.changes.extend(current.truncate(self.key, after));
                }
                Change::Append(entries) => {
                    operation.entries += u64::try_from(entries.len()).unwrap_or(u64::MAX);
                    for entry in entries {
                        operation.changes.push(current.append(self.key, entry, number));
                    }
                }
                Change::Reset(to) => operation.changes.extend(current.reset(self.key, to)),
            }
        }
        // The writer needs the lock that is held here to mark the append as written.
        queue.push(operation)
    }

    /// Removes all entries. The log continues after the entry `after`.
    pub(super) fn begin(&self, after: LogId, queue: &LogQueue) -> Result<(), LogError> {
        let mut current = self.current()?;
        let changes = current.reset(self.key, after).into();
        queue.push(QueuedOperation::lazy(changes))
    }

    /// Removes the entries up to and including `upto`.
    pub(super) fn purge(&self, upto: LogId, queue: &LogQueue) -> Result<(), LogError> {
        let mut current = self.current()?;
        let end = upto.index.get() + 1;
        if end <= next_index(current.purged.as_ref()) {
            return Ok(());
        }
        let bytes = current.purged_bytes_left + current.sizes.bytes_before(end);
        // A purge of the whole log must be written now, or the next append would leave a gap on
        // disk.
        let is_worth_writing = end >= next_index(current.last.as_ref())
            || end - current.purged_on_disk >= PURGE_ENTRIES_MIN
            || bytes >= PURGE_BYTES_MIN;
        current.purged_bytes_left = bytes;
        if is_worth_writing {
            let changes = vec![
                LogOp::DeleteRange(self.key.entries(current.purged_on_disk..end)),
                record::purged_record(self.key, &upto),
            ];
            queue.push(QueuedOperation::lazy(changes))?;
            current.purged_on_disk = end;
            current.purged_bytes_left = 0;
        }
        current.purged = Some(upto);
        current.first = current.first.max(end);
        current.tail.purge(end);
        current.sizes.purge(end);
        if next_index(current.last.as_ref()) <= end {
            current.last = Some(upto);
        }
        Ok(())
    }

    /// Queues the record of a committed entry.
    pub(super) fn save_committed(&self, id: LogId, queue: &LogQueue) -> Result<(), LogError> {
        // The lock keeps the record from being written after the group's removal.
        let _current = self.current()?;
        queue.push(QueuedOperation::lazy(vec![record::committed_record(self.key, &id)]))
    }

    /// Marks the group as destroyed and queues the removal of its records.
    pub(in crate::raft::log) fn destroy(
        &self,
        queue: &LogQueue,
    ) -> Result<oneshot::Receiver<Result<(), LogError>>, LogError> {
        let mut current = self.current.lock();
        let (operation, receiver) =
            QueuedOperation::synced(vec![LogOp::DeleteRange(self.key.records())]);
        queue.push(operation)?;
        current.is_destroyed = true;
        current.tail.truncate(0);
        current.sizes.truncate(0);
        Ok(receiver)
    }
}

impl CurrentLog {
    fn new(tail: LogTail) -> Self {
        Self {
            promised: None,
            purged: None,
            first: 0,
            last: None,
            tail,
            sizes: LogSizes::default(),
            appends: 0,
            truncations: 0,
            purged_on_disk: 0,
            purged_bytes_left: 0,
            is_destroyed: false,
        }
    }

    /// Checks that each change is valid after the preceding ones, so that an invalid write changes
    /// nothing. The first entry of an empty log may have any index.
    fn check(&self, key: GroupKey, changes: &[Change]) -> Result<(), LogError> {
        let misplaced = |index| {
            Err(LogError::Misplaced { group: key, index, last: self.last.map(|id| id.index.get()) })
        };
        let mut first = next_index(self.purged.as_ref());
        let mut next = self.last.map(|last| last.index.get() + 1);
        for change in changes {
            match change {
                Change::Promise(_) => {}
                Change::Truncate(after) => {
                    let start = after.index.get() + 1;
                    if next.is_some_and(|next| start < next) {
                        if start < first {
                            return misplaced(start);
                        }
                        next = Some(start);
                    }
                }
                Change::Append(entries) => {
                    for index in entries.iter().map(|entry| entry.id.index.get()) {
                        if next.is_some_and(|next| next != index) {
                            return misplaced(index);
                        }
                        next = Some(index + 1);
                    }
                }
                Change::Reset(to) => {
                    first = to.index.get() + 1;
                    next = Some(first);
                }
            }
        }
        Ok(())
    }

    /// Adds an entry at the end of the log.
    fn append(&mut self, key: GroupKey, entry: LogEntry, append: u64) -> LogOp {
        let index = entry.id.index.get();
        if self.last.is_none() {
            self.first = index;
        }
        let change = record::entry_record(key, &entry);
        self.last = Some(entry.id);
        self.sizes.push(index, u64::try_from(change.bytes()).unwrap_or(u64::MAX));
        self.tail.push(entry, change.bytes(), append);
        change
    }

    /// Removes the entries that follow `after`.
    fn truncate(&mut self, key: GroupKey, after: LogId) -> Option<LogOp> {
        let (start, end) = (after.index.get() + 1, next_index(self.last.as_ref()));
        if start >= end {
            return None;
        }
        self.truncations += 1;
        self.tail.truncate(start);
        self.sizes.truncate(start);
        self.last = Some(after);
        Some(LogOp::DeleteRange(key.entries(start..end)))
    }

    /// Removes all entries. The log continues after the entry `to`.
    fn reset(&mut self, key: GroupKey, to: LogId) -> [LogOp; 2] {
        self.truncations += 1;
        self.tail.truncate(0);
        self.sizes.truncate(0);
        let first = to.index.get() + 1;
        (self.first, self.purged_on_disk, self.purged_bytes_left) = (first, first, 0);
        (self.purged, self.last) = (Some(to), Some(to));
        [LogOp::DeleteRange(key.all_entries()), record::purged_record(key, &to)]
    }
}

/// The index after `log_id`, or 0 for `None`.
pub(super) fn next_index(log_id: Option<&LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index.get() + 1)
}

/// The index of the first entry on disk, or of the next entry if there is none. It must directly
/// follow the last purged entry.
fn first_on_disk(
    key: GroupKey,
    store: &dyn LogStore,
    purged: Option<&LogId>,
) -> Result<u64, LogError> {
    let limits = ScanLimits { rows_max: 1, bytes_max: 0 };
    let expected = next_index(purged);
    let Some(row) = store.scan(&key.all_entries(), limits)?.pop() else {
        return Ok(expected);
    };
    match record::index_of(key, &row.key)? {
        first if purged.is_some() && first != expected => {
            Err(LogError::Missing { group: key, index: expected })
        }
        first => Ok(first),
    }
}

fn last_on_disk(key: GroupKey, store: &dyn LogStore) -> Result<Option<LogId>, LogError> {
    let Some(last) = store.last_key(&key.all_entries())? else {
        return Ok(None);
    };
    let index = record::index_of(key, &last)?;
    let value = store.get(&last)?.ok_or(LogError::Missing { group: key, index })?;
    Ok(Some(record::read_entry(key, index, value)?.id))
}
