//! The Redis keys that a node has written in the last moments, for clients that cache values.
//!
//! The journal is in memory, and records a database only while readers ask for its changes. A reader
//! always learns of every change since its position, or that some are missing.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::batch::ShardBatch;
use crate::key;

/// The size of the changes that are kept, in bytes.
const BYTES_MAX: usize = 8 << 20;
/// The memory that a change takes apart from its key, in bytes.
const CHANGE_BYTES: usize = 64;
/// Recording stops when nothing has been read for this long.
const UNREAD_MAX: Duration = Duration::from_secs(10);

/// The recent changes of all shards of one node.
pub struct Journal {
    /// One bit for each database that is recorded.
    databases: AtomicU32,
    state: Mutex<State>,
}

struct State {
    /// The position of the first change. A random start keeps the positions of different nodes,
    /// processes and recordings apart.
    first: u64,
    /// A change without a key has deleted a range.
    changes: VecDeque<(Database, Option<Bytes>)>,
    bytes: usize,
    read_at: Instant,
}

/// The result of reading the journal.
#[derive(Debug, PartialEq, Eq)]
pub struct Changes {
    /// The position from which to continue.
    pub next: u64,
    /// The keys that were written, or `None` if any key may have been.
    pub keys: Option<Vec<Bytes>>,
}

impl Default for Journal {
    fn default() -> Self {
        Self { databases: AtomicU32::new(0), state: Mutex::new(State::new()) }
    }
}

impl State {
    fn new() -> Self {
        let first = RandomState::new().hash_one(()) >> 2;
        Self { first, changes: VecDeque::new(), bytes: 0, read_at: Instant::now() }
    }

    fn push(&mut self, database: Database, key: Option<&[u8]>) {
        self.bytes += CHANGE_BYTES + key.map_or(0, <[u8]>::len);
        self.changes.push_back((database, key.map(Bytes::copy_from_slice)));
        while self.bytes > BYTES_MAX
            && let Some((_, key)) = self.changes.pop_front()
        {
            self.bytes -= CHANGE_BYTES + key.map_or(0, |key| key.len());
            self.first += 1;
        }
    }
}

impl Journal {
    /// Returns the changes of a database since a position that an earlier call has returned, and
    /// makes sure that its later changes are recorded.
    pub fn read(&self, database: Database, since: Option<u64>) -> Changes {
        let mut state = self.state.lock();
        state.read_at = Instant::now();
        self.databases.fetch_or(1 << database.get(), Ordering::SeqCst);
        let next = state.first + state.changes.len() as u64;
        let start = since.filter(|since| *since <= next).and_then(|it| it.checked_sub(state.first));
        let keys = start.and_then(|start| {
            let changes = state.changes.range(usize::try_from(start).ok()?..);
            changes.filter(|(of, _)| *of == database).map(|(_, key)| key.clone()).collect()
        });
        Changes { next, keys }
    }

    /// Records a batch. Call this after the batch is visible to readers.
    pub(crate) fn record(&self, batch: &ShardBatch) {
        let databases = self.databases.load(Ordering::SeqCst);
        if databases == 0 {
            return;
        }
        let mut state = self.state.lock();
        if state.read_at.elapsed() > UNREAD_MAX {
            self.databases.store(0, Ordering::SeqCst);
            *state = State::new();
            return;
        }
        let database_of = |raw: &[u8]| {
            Database::of_table(key::table_of(raw)?).filter(|it| databases & 1 << it.get() != 0)
        };
        for database in batch.deleted_ranges().iter().filter_map(|it| database_of(&it.lower)) {
            state.push(database, None);
        }
        for (raw, _) in batch.rows() {
            if let Some(database) = database_of(raw) {
                state.push(database, key::key_of_row(raw));
            }
        }
    }

    /// Invalidates all positions, because any rows may have changed.
    pub(crate) fn interrupt(&self) {
        *self.state.lock() = State::new();
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::table::RowKind;

    use super::*;

    fn write(journal: &Journal, database: Database, key: &[u8]) {
        let mut batch = ShardBatch::default();
        batch.delete(key::row(database.table_id(), key));
        journal.record(&batch);
    }

    #[test]
    fn a_reader_gets_every_change_of_its_database_or_learns_of_a_gap() {
        let (journal, database) = (Journal::default(), Database::STANDALONE);
        let mut position = None;
        let mut read = || {
            let Changes { next, keys } = journal.read(database, position);
            position = Some(next);
            keys
        };
        assert_eq!(read(), None);
        write(&journal, database, b"a");
        write(&journal, Database::SPREAD, b"other");
        assert_eq!(read(), Some(vec!["a".into()]));
        assert_eq!(read(), Some(Vec::new()));

        (0..=BYTES_MAX / 1_000).for_each(|_| write(&journal, database, &[7; 1_000]));
        assert_eq!(read(), None, "the oldest changes were dropped");
        journal.interrupt();
        assert_eq!(read(), None, "a snapshot has replaced a shard");
        let mut flush = ShardBatch::default();
        flush.delete_range(key::bounds_of_prefix(database.table_id(), RowKind::Plain, &[]));
        journal.record(&flush);
        assert_eq!(read(), None, "a range was deleted");
        assert_eq!(read(), Some(Vec::new()));
        assert_eq!(Journal::default().read(database, position).keys, None, "another node");
    }
}
