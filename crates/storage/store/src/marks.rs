//! Marks on rows, which show whether a row was written between two reads.
//!
//! Comparing values cannot show that, because a row can be changed and changed back. A mark is a
//! number that a reader attaches to a row, and that the next write of the row removes.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use breccia_types::Timestamp;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::batch::{Pending, ShardBatch};
use crate::collection::{Body, Head};
use crate::engine::{Bounds, Cursor, Reader};
use crate::error::StoreError;
use crate::journal::Journal;
use crate::row;
use crate::segments::Segments;

/// A mark survives at least until this many other rows are marked. At most twice as many marks
/// exist, which take 9 MB.
const MARKS_KEPT_MIN: usize = 200_000;

/// The marks on the rows of all shards of one node. They exist only in memory.
///
/// Suppose that a reader marks a row and then reads it, and later reads it and then marks it
/// again. If both values and both marks are equal, the row was not written in between. Range
/// deletions and expiry keep marks, because the values show them.
pub struct RowMarks {
    hasher: RandomState,
    marks: Mutex<Marks>,
    journal: Journal,
}

/// The marks by the hash of their raw key. A collision only reports a write that did not happen.
#[derive(Default)]
struct Marks {
    recent: HashMap<u64, u64>,
    older: HashMap<u64, u64>,
    last: u64,
}

impl Default for RowMarks {
    fn default() -> Self {
        let hasher = RandomState::new();
        // A random start keeps these marks apart from those of other nodes and earlier processes.
        let marks = Marks { last: hasher.hash_one(0), ..Marks::default() };
        Self { hasher, marks: Mutex::new(marks), journal: Journal::default() }
    }
}

impl RowMarks {
    /// Returns the mark of a row, which is a new one if the row has none.
    pub fn mark(&self, raw: &[u8]) -> u64 {
        let (row, mut marks) = (self.hasher.hash_one(raw), self.marks.lock());
        if let Some(mark) = marks.recent.get(&row) {
            return *mark;
        }
        marks.last = marks.last.wrapping_add(1);
        let mark = marks.older.remove(&row).unwrap_or(marks.last);
        if marks.recent.len() >= MARKS_KEPT_MIN {
            marks.older = std::mem::take(&mut marks.recent);
        }
        marks.recent.insert(row, mark);
        mark
    }

    /// Calls `write`, which must write `batch`, and removes the marks of its rows.
    pub fn around_write<T>(&self, batch: &ShardBatch, write: impl FnOnce() -> T) -> T {
        // No reader may see the new rows together with their old marks.
        self.remove(batch);
        let written = write();
        // A reader may have marked a row just now, and still read its old value.
        self.remove(batch);
        self.journal.record(batch);
        written
    }

    /// Calls `replace`, which may change any rows, and removes all marks.
    pub fn around_replacement<T>(&self, replace: impl FnOnce() -> T) -> T {
        self.clear();
        let replaced = replace();
        self.clear();
        self.journal.interrupt();
        replaced
    }

    /// Returns the journal, which records the same writes.
    #[must_use]
    pub const fn journal(&self) -> &Journal {
        &self.journal
    }

    fn remove(&self, batch: &ShardBatch) {
        let Marks { recent, older, .. } = &mut *self.marks.lock();
        if recent.is_empty() && older.is_empty() {
            return;
        }
        for (raw, pending) in batch.rows() {
            let row = self.hasher.hash_one(raw);
            if (recent.contains_key(&row) || older.contains_key(&row)) && !is_large_head(pending) {
                recent.remove(&row);
                older.remove(&row);
            }
        }
    }

    fn clear(&self) {
        let mut marks = self.marks.lock();
        *marks = Marks { last: marks.last, ..Marks::default() };
    }

    /// Returns a view of a shard whose [`Reader::marks`] are these.
    #[must_use]
    pub fn attach<'r>(&'r self, rows: &'r dyn Reader) -> impl Reader + 'r {
        MarkedReader { rows, marks: self }
    }
}

/// Whether a write stores the head of a large collection. Such a head keeps its mark, because
/// background work rewrites it, and because its revision shows every real change.
fn is_large_head(pending: &Pending) -> bool {
    let Pending::Put(stored) = pending else { return false };
    let encoded = row::decode_head(stored).ok().and_then(|head| stored.get(head.bytes..));
    encoded.filter(|_| row::is_collection(stored)).is_some_and(|encoded| {
        let head = Head::decode(Bytes::copy_from_slice(encoded));
        matches!(head, Ok(Head { body: Body::Large(_), .. }))
    })
}

struct MarkedReader<'r> {
    rows: &'r dyn Reader,
    marks: &'r RowMarks,
}

impl Reader for MarkedReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.rows.get(key)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.rows.multi_get(keys)
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.rows.cursor(bounds)
    }

    fn scan_cursor(&self, bounds: Bounds, now: Timestamp) -> Box<dyn Cursor + '_> {
        self.rows.scan_cursor(bounds, now)
    }

    fn segments(&self) -> Option<Segments<'_>> {
        self.rows.segments()
    }

    fn marks(&self) -> Option<&RowMarks> {
        Some(self.marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing(raw: &[u8]) -> ShardBatch {
        let mut batch = ShardBatch::default();
        batch.put(raw.to_vec(), row::encode(b"value", None));
        batch
    }

    #[test]
    fn a_write_removes_the_marks_of_its_own_rows_from_before_and_during_it() {
        let marks = RowMarks::default();
        let (before, other) = (marks.mark(b"a"), marks.mark(b"b"));
        let during = marks.around_write(&writing(b"a"), || marks.mark(b"a"));
        let after = marks.mark(b"a");
        assert!(before != during && during != after && before != after);
        assert_eq!((marks.mark(b"a"), marks.mark(b"b")), (after, other));
        marks.around_replacement(|| ());
        assert_ne!(marks.mark(b"b"), other);
        assert_ne!(RowMarks::default().mark(b"a"), RowMarks::default().mark(b"a"));
    }

    #[test]
    fn only_the_marks_that_were_not_used_for_long_are_evicted() {
        let marks = RowMarks::default();
        let [used, unused, written] = [b"u", b"n", b"w"].map(|raw| marks.mark(raw));
        let mark_others = |round: usize| {
            for other in round * MARKS_KEPT_MIN..(round + 1) * MARKS_KEPT_MIN - 1 {
                marks.mark(&other.to_be_bytes());
            }
        };
        mark_others(0);
        assert_eq!(marks.mark(b"u"), used);
        marks.around_write(&writing(b"w"), || ());
        assert_ne!(marks.mark(b"w"), written);
        mark_others(1);
        assert_eq!(marks.mark(b"u"), used);
        assert_ne!(marks.mark(b"n"), unused);
    }
}
