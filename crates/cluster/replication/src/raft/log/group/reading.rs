//! Reads a group's log: recent entries from memory, and older ones from the database.

use std::ops::Range;

use breccia_raft::LogEntry;
use breccia_store::{LogStore, ScanLimits};

use super::state::{GroupLogState, next_index};
use crate::raft::log::error::LogError;
use crate::raft::log::record::{self, GroupKey};

/// Maximum bytes that one database lookup returns, unless a single entry is larger.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// A read in progress: the entries collected so far, and the remaining range.
struct LogRead {
    entries: Vec<LogEntry>,
    next: u64,
    /// The end of the range. It is fixed when the read starts, so later appends are excluded.
    end: u64,
    bytes_left: usize,
    truncations: u64,
}

/// The next step of a read.
enum ReadStep {
    Finished,
    /// Read this range from the database.
    Store(Range<u64>),
    /// Start again, because entries were truncated and may have been replaced.
    Restart,
}

/// Entries read from the database, each with its size in bytes.
type StoredEntries = Vec<(LogEntry, usize)>;

/// Reads the entries in `range` that the log has, up to `bytes_max` bytes but at least one if there
/// is any. A truncation restarts the read, so it repeats only while leaders keep changing. May
/// block on disk I/O.
pub(super) fn read(
    state: &GroupLogState,
    store: &dyn LogStore,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<LogEntry>, LogError> {
    loop {
        let mut reading = LogRead::start(state, &range, bytes_max)?;
        loop {
            match reading.step(state)? {
                ReadStep::Finished => return Ok(reading.entries),
                ReadStep::Restart => break,
                ReadStep::Store(wanted) => {
                    let bytes_max = reading.bytes_left.min(CHUNK_BYTES);
                    let found = look_up(state.key(), store, wanted.clone(), bytes_max)?;
                    reading.accept(state, &wanted, found)?;
                }
            }
        }
    }
}

impl LogRead {
    fn start(
        state: &GroupLogState,
        range: &Range<u64>,
        bytes_max: usize,
    ) -> Result<Self, LogError> {
        let current = state.current()?;
        Ok(Self {
            entries: Vec::new(),
            next: range.start,
            end: range.end.min(next_index(current.last.as_ref())),
            bytes_left: bytes_max,
            truncations: current.truncations,
        })
    }

    fn step(&mut self, state: &GroupLogState) -> Result<ReadStep, LogError> {
        let current = state.current()?;
        if current.truncations != self.truncations {
            return Ok(ReadStep::Restart);
        }
        if self.next < current.first {
            // The next entry was purged, possibly during this read, so the collected entries would
            // precede a gap.
            self.entries.clear();
            self.next = current.first;
        }
        if self.next >= self.end || (self.bytes_left == 0 && !self.entries.is_empty()) {
            return Ok(ReadStep::Finished);
        }
        let in_memory = current.tail.first().unwrap_or_else(|| next_index(current.last.as_ref()));
        if self.next < in_memory {
            return Ok(ReadStep::Store(self.next..self.end.min(in_memory)));
        }
        current.tail.copy(self.next, self.end, &mut self.bytes_left, &mut self.entries);
        Ok(ReadStep::Finished)
    }

    /// Adds the entries from a database lookup, unless the log changed during the lookup. In that
    /// case, the next step detects the change.
    fn accept(
        &mut self,
        state: &GroupLogState,
        wanted: &Range<u64>,
        found: StoredEntries,
    ) -> Result<(), LogError> {
        {
            let current = state.current()?;
            if current.truncations != self.truncations || current.first > self.next {
                return Ok(());
            }
        }
        if found.is_empty() {
            return Err(LogError::Missing { group: state.key(), index: self.next });
        }
        for (entry, bytes) in found {
            if entry.id.index.get() != self.next {
                return Err(LogError::Missing { group: state.key(), index: self.next });
            }
            self.next += 1;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.entries.push(entry);
        }
        if self.next < wanted.end && self.bytes_left < CHUNK_BYTES {
            // The lookup ended because the next entry does not fit.
            self.bytes_left = 0;
        }
        Ok(())
    }
}

fn look_up(
    group: GroupKey,
    store: &dyn LogStore,
    wanted: Range<u64>,
    bytes_max: usize,
) -> Result<StoredEntries, LogError> {
    let limits = ScanLimits { rows_max: usize::MAX, bytes_max };
    let rows = store.scan(&group.entries(wanted), limits)?;
    let decode = |row: breccia_store::LogRow| {
        let bytes = row.key.len() + row.value.len();
        Ok((record::entry_of(group, row)?, bytes))
    };
    rows.into_iter().map(decode).collect()
}
