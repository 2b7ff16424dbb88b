//! The unwritten rows of an import, queued by ranges of slots. This module performs no I/O.
//!
//! Each queue has at most one batch in flight, including its retries, and a key always uses the
//! same queue. The rows of a key therefore keep their order across splits and changes of leaders.

use std::mem::{replace, take};

use breccia_types::Slot;
use breccia_types::id::SLOT_COUNT;

use crate::http::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS_MAX, IMPORT_PENDING_ROWS_MAX};

/// The number of queues, and so of batches in flight.
const QUEUES: usize = 8;
/// A shard is a range of slots too, so its rows stay together in few log entries.
const QUEUE_SLOTS: usize = SLOT_COUNT as usize / QUEUES;
/// The number of new rows at which batches are due.
const DUE_ROWS: usize = IMPORT_PENDING_ROWS_MAX / 4;
/// The size of the new rows at which batches are due, in bytes.
pub(super) const DUE_BYTES: usize = IMPORT_BATCH_BYTES / 4;

/// The queues of one import.
pub(super) struct Queues<R> {
    queues: [Queue<R>; QUEUES],
    /// The rows that are waiting or in flight.
    pending: Amount,
    /// The rows that were added since the queues were last made due.
    new: Amount,
    /// The number of rows that were ever added.
    added: u64,
}

/// Rows to write now.
pub(super) struct QueuedBatch<R> {
    pub(super) queue: usize,
    pub(super) rows: Vec<R>,
}

struct Queue<R> {
    rows: Vec<R>,
    waiting: Amount,
    in_flight: Amount,
    is_due: bool,
}

#[derive(Default)]
struct Amount {
    rows: usize,
    bytes: usize,
    /// The offset of the first row in the request's body.
    offset: Option<usize>,
    /// The number of rows that were added to any queue before the first row.
    preceding: Option<u64>,
}

impl<R> Queues<R> {
    pub(super) fn new() -> Self {
        let queues = std::array::from_fn(|_| Queue {
            rows: Vec::new(),
            waiting: Amount::default(),
            in_flight: Amount::default(),
            is_due: false,
        });
        Self { queues, pending: Amount::default(), new: Amount::default(), added: 0 }
    }

    /// Adds a row of `bytes`, which needs the request's body from `offset` on. All rows without a
    /// slot share one queue.
    pub(super) fn push(&mut self, slot: Option<Slot>, row: R, bytes: usize, offset: usize) {
        let index = slot.map_or(0, |slot| usize::from(slot.get()) / QUEUE_SLOTS);
        #[expect(clippy::indexing_slicing, reason = "the index is taken modulo the length")]
        let queue = &mut self.queues[index % QUEUES];
        queue.rows.push(row);
        queue.waiting.offset.get_or_insert(offset);
        queue.waiting.preceding.get_or_insert(self.added);
        self.added += 1;
        for amount in [&mut queue.waiting, &mut self.pending, &mut self.new] {
            amount.rows += 1;
            amount.bytes += bytes;
        }
    }

    /// Whether enough rows were added for another round of batches.
    pub(super) const fn has_round(&self) -> bool {
        self.new.rows >= DUE_ROWS || self.new.bytes >= DUE_BYTES
    }

    /// Whether a batch must start or end before another row is added.
    pub(super) fn is_full(&self) -> bool {
        self.pending.rows >= IMPORT_PENDING_ROWS_MAX
            || self.pending.bytes >= IMPORT_BATCH_BYTES
            || self.queues.iter().any(|queue| queue.rows.len() >= IMPORT_BATCH_ROWS_MAX)
    }

    /// Lets all waiting rows start as soon as their queue has no batch in flight.
    pub(super) fn make_due(&mut self) {
        self.new = Amount::default();
        for queue in &mut self.queues {
            queue.is_due = !queue.rows.is_empty();
        }
    }

    /// Takes a batch that can start. Its queue is blocked until [`Queues::end_batch`].
    pub(super) fn next_batch(&mut self) -> Option<QueuedBatch<R>> {
        let mut queues = self.queues.iter_mut().enumerate();
        let (index, queue) = queues.find(|(_, it)| it.is_due && it.in_flight.rows == 0)?;
        queue.is_due = false;
        queue.in_flight = take(&mut queue.waiting);
        let expected = queue.rows.len().min(DUE_ROWS / 2).next_power_of_two();
        Some(QueuedBatch {
            queue: index,
            rows: replace(&mut queue.rows, Vec::with_capacity(expected)),
        })
    }

    pub(super) fn end_batch(&mut self, queue: usize) {
        let Some(queue) = self.queues.get_mut(queue) else { return };
        let ended = take(&mut queue.in_flight);
        self.pending.rows -= ended.rows;
        self.pending.bytes -= ended.bytes;
    }

    pub(super) const fn added_rows(&self) -> u64 {
        self.added
    }

    /// The number of rows that were added before the first pending one.
    pub(super) fn settled_rows(&self) -> u64 {
        let preceding = |queue: &Queue<R>| queue.in_flight.preceding.or(queue.waiting.preceding);
        self.queues.iter().filter_map(preceding).min().unwrap_or(self.added)
    }

    /// The offset from which the request's body is still needed; `None` if no row is pending.
    pub(super) fn first_offset(&self) -> Option<usize> {
        self.queues.iter().filter_map(|queue| queue.in_flight.offset.or(queue.waiting.offset)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_all(queues: &mut Queues<char>) -> Vec<String> {
        std::iter::from_fn(|| queues.next_batch()).map(|it| String::from_iter(it.rows)).collect()
    }

    #[test]
    fn a_slow_batch_holds_back_only_its_own_slots_and_keeps_its_memory() {
        let [low, high] = [0, 16_383].map(|slot| Some(Slot::from_crc(slot)));
        let mut queues = Queues::new();
        queues.push(low, 'a', 1, 10);
        queues.push(high, 'x', 1, 20);
        assert!(start_all(&mut queues).is_empty());
        queues.make_due();
        assert_eq!(start_all(&mut queues), ["a", "x"]);

        queues.push(low, 'b', 1, 30);
        queues.push(high, 'y', 1, 40);
        queues.make_due();
        queues.end_batch(QUEUES - 1);
        assert_eq!(start_all(&mut queues), ["y"]);
        assert_eq!(queues.first_offset(), Some(10));
        assert_eq!(queues.settled_rows(), 0);

        queues.push(low, 'c', IMPORT_BATCH_BYTES, 50);
        queues.end_batch(0);
        assert_eq!(start_all(&mut queues), ["bc"]);
        assert!(queues.is_full());
        queues.end_batch(0);
        assert!(!queues.is_full());
        assert_eq!(queues.first_offset(), Some(40));
        assert_eq!(queues.settled_rows(), 3);
        queues.end_batch(QUEUES - 1);
        assert_eq!(queues.settled_rows(), 5);
    }
}
