//! Records the rows that a replica writes while transactions hold snapshots of it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use breccia_store::{Pending, ShardBatch, key};
use breccia_types::redis::Database;
use breccia_types::table::{FIRST_USER_TABLE_ID, UNIQUE_ENTRIES_TABLE_ID};
use breccia_types::{TableId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The size of all histories from which their oldest rows are recorded only by their tables.
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// The size that a history may have whatever the others use.
const OWN_BYTES_MIN: usize = 256 << 10;

/// The size of the histories of this process.
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The writes to one replica since its oldest [`Mark`]. Without one, a batch costs two atomic loads
/// and a store.
#[derive(Default)]
pub(crate) struct History {
    is_used: AtomicBool,
    applied: AtomicI64,
    /// Wakes the validations that wait for [`History::applied`].
    pub(crate) advanced: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of the next batch.
    next: u64,
    /// The number of marks that begin with each batch.
    marks: BTreeMap<u64, usize>,
    batches: VecDeque<Arc<Batch>>,
    bytes: usize,
    /// The last batch with writes to each table that `batches` does not list.
    unlisted: BTreeMap<TableId, u64>,
    /// The marks before this batch have missed writes.
    complete_from: u64,
}

/// The raw keys that one batch has written.
pub(crate) struct Batch {
    number: u64,
    bytes: usize,
    pub(crate) rows: Vec<(Vec<u8>, Pending)>,
}

/// A position in a history, which keeps the later writes until it is dropped.
pub(crate) struct Mark {
    history: Arc<History>,
    first: u64,
}

/// The writes since a mark.
pub(crate) struct Writes {
    pub(crate) batches: Vec<Arc<Batch>>,
    /// The tables of which any row may have been written.
    pub(crate) tables: Vec<TableId>,
}

impl History {
    /// Marks the present position. Call this before taking the snapshot.
    pub(crate) fn mark(self: &Arc<Self>) -> Mark {
        let mut state = self.state.lock();
        let first = state.next;
        *state.marks.entry(first).or_default() += 1;
        self.is_used.store(true, Ordering::SeqCst);
        Mark { history: Arc::clone(self), first }
    }

    /// Records a batch, after it is written and before the locks reflect it.
    pub(super) fn record(&self, batch: &ShardBatch) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut unlisted =
            Vec::from_iter(batch.deleted_ranges().iter().filter_map(|it| key::table_of(&it.lower)));
        let mut rows = Vec::new();
        for (raw, pending) in batch.rows() {
            let table = key::table_of(raw).unwrap_or_default();
            if Database::of_table(table).is_some() {
                unlisted.extend((unlisted.last() != Some(&table)).then_some(table));
            } else if table >= FIRST_USER_TABLE_ID || table == UNIQUE_ENTRIES_TABLE_ID {
                rows.push((raw.to_vec(), without_operands(pending)));
            }
        }
        self.state.lock().push(rows, &unlisted);
    }

    /// Ends all marks, because the replica's data has been replaced.
    pub(super) fn interrupt(&self) {
        let mut state = self.state.lock();
        state.next += 1;
        state.complete_from = state.next;
    }

    /// Records that the history and the locks reflect all commands before a timestamp.
    pub(super) fn advance(&self, applied: Timestamp) {
        self.applied.store(applied.as_micros(), Ordering::SeqCst);
        if self.is_used.load(Ordering::SeqCst) {
            self.advanced.notify_waiters();
        }
    }

    /// The timestamp before which the history and the locks reflect all commands.
    pub(crate) fn applied(&self) -> Timestamp {
        Timestamp::from_micros(self.applied.load(Ordering::SeqCst))
    }
}

impl State {
    fn push(&mut self, rows: Vec<(Vec<u8>, Pending)>, unlisted: &[TableId]) {
        if self.marks.is_empty() {
            return;
        }
        let number = self.next;
        self.next += 1;
        self.unlisted.extend(unlisted.iter().map(|table| (*table, number)));
        if rows.is_empty() {
            return;
        }
        let bytes = size_of::<Batch>() + rows.iter().map(row_bytes).sum::<usize>();
        self.batches.push_back(Arc::new(Batch { number, bytes, rows }));
        self.bytes += bytes;
        TOTAL_BYTES.fetch_add(bytes, Ordering::Relaxed);
        while self.bytes > OWN_BYTES_MIN
            && TOTAL_BYTES.load(Ordering::Relaxed) > TOTAL_BYTES_MAX
            && let Some(oldest) = self.pop()
        {
            for table in oldest.rows.iter().filter_map(|(raw, _)| key::table_of(raw)) {
                let last = self.unlisted.entry(table).or_default();
                *last = oldest.number.max(*last);
            }
        }
    }

    fn pop(&mut self) -> Option<Arc<Batch>> {
        let oldest = self.batches.pop_front()?;
        self.bytes -= oldest.bytes;
        TOTAL_BYTES.fetch_sub(oldest.bytes, Ordering::Relaxed);
        Some(oldest)
    }
}

impl Mark {
    /// Returns the writes since this mark, or `None` if some are missing.
    pub(crate) fn writes(&self) -> Option<Writes> {
        let state = self.history.state.lock();
        let earlier = state.batches.partition_point(|batch| batch.number < self.first);
        let unlisted = state.unlisted.iter().filter(|(_, last)| **last >= self.first);
        (self.first >= state.complete_from).then(|| Writes {
            batches: state.batches.range(earlier..).cloned().collect(),
            tables: unlisted.map(|(table, _)| *table).collect(),
        })
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let mut state = self.history.state.lock();
        match state.marks.get_mut(&self.first) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.marks.remove(&self.first)),
        }
        let oldest = state.marks.first_key_value().map_or(state.next, |(first, _)| *first);
        while state.batches.front().is_some_and(|batch| batch.number < oldest) {
            state.pop();
        }
        if state.marks.is_empty() {
            state.unlisted.clear();
            state.batches.shrink_to_fit();
            self.history.is_used.store(false, Ordering::SeqCst);
        }
    }
}

/// No filter can be tested on an operand.
fn without_operands(pending: &Pending) -> Pending {
    match pending {
        Pending::Merge(_) => Pending::Merge(Vec::new()),
        pending => pending.clone(),
    }
}

fn row_bytes(row: &(Vec<u8>, Pending)) -> usize {
    let value_bytes = if let Pending::Put(value) = &row.1 { value.len() } else { 0 };
    size_of_val(row) + row.0.len() + value_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(history: &History, table: TableId, value_bytes: usize) {
        let mut batch = ShardBatch::default();
        batch.put(key::row(table, b"k"), vec![0; value_bytes]);
        history.record(&batch);
    }

    fn counts(mark: &Mark) -> Option<(usize, Vec<TableId>)> {
        mark.writes().map(|writes| (writes.batches.len(), writes.tables))
    }

    #[test]
    fn a_mark_has_only_later_writes_and_nothing_is_kept_without_one() {
        let history = Arc::new(History::default());
        write(&history, FIRST_USER_TABLE_ID, 1);
        let older = history.mark();
        write(&history, FIRST_USER_TABLE_ID, 1);
        let newer = history.mark();
        write(&history, FIRST_USER_TABLE_ID, 1);
        assert_eq!(counts(&older), Some((2, Vec::new())));
        drop(older);
        assert_eq!(counts(&newer), Some((1, Vec::new())));
        history.interrupt();
        assert_eq!(counts(&newer), None);
        assert_eq!(counts(&history.mark()), Some((0, Vec::new())));
        drop(newer);
        assert_eq!(history.state.lock().bytes, 0);
    }

    #[test]
    fn a_full_history_records_its_oldest_writes_by_table() {
        let history = Arc::new(History::default());
        let older = history.mark();
        write(&history, FIRST_USER_TABLE_ID, TOTAL_BYTES_MAX / 2);
        let newer = history.mark();
        write(&history, TableId::new(99), TOTAL_BYTES_MAX / 2);
        assert_eq!(counts(&older), Some((1, vec![FIRST_USER_TABLE_ID])));
        assert_eq!(counts(&newer), Some((1, Vec::new())));
    }
}
