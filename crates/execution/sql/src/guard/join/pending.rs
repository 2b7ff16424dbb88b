//! Bounds the memory that the next output batch of a join can take.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::arrow::array::RecordBatch;

use super::build::{Build, widest_row};
use crate::limits::JOIN_BATCH_BYTES;
use crate::widths;

/// Counts of rows by width: those at index `n` have at most `2^n` bytes.
type Histogram = [usize; usize::BITS as usize];

/// The probe rows that can be part of the next output batch.
pub(super) struct Pending {
    build: Arc<Build>,
    batch_rows: usize,
    has_emitted: Arc<AtomicBool>,
    all: Histogram,
    last_batch: Histogram,
}

impl Pending {
    pub(super) fn new(build: &Arc<Build>, batch_rows: usize, has_emitted: Arc<AtomicBool>) -> Self {
        let (build, empty) = (Arc::clone(build), [0; _]);
        Self { build, batch_rows, has_emitted, all: empty, last_batch: empty }
    }

    /// Adds a probe batch, and returns the bytes that the join may now need for its output.
    pub(super) fn add(&mut self, batch: &RecordBatch) -> usize {
        if self.has_emitted.swap(false, Ordering::Relaxed) {
            self.all = self.last_batch;
        }
        self.last_batch = [0; _];
        let widest = widest_row(batch);
        if widest * self.batch_rows <= JOIN_BATCH_BYTES {
            self.count(widest, batch.num_rows());
        } else {
            let ruler = widths::batch_ruler(batch);
            (0..batch.num_rows()).for_each(|row| self.count(ruler(row..row + 1), 1));
        }
        // In the worst case the widest rows match as often as any row can.
        let (mut rows_left, mut bytes) = (self.batch_rows, 0);
        for (class, rows) in self.all.iter().enumerate().rev().filter(|(_, rows)| **rows > 0) {
            let rows = rows.saturating_mul(self.build.matches).min(rows_left);
            bytes += rows * ((1 << class) + self.build.widest);
            rows_left -= rows;
        }
        // The pieces of an output batch are copied once more when they are put together.
        2 * bytes
    }

    fn count(&mut self, width: usize, rows: usize) {
        let class = width.next_power_of_two().ilog2() as usize;
        for histogram in [&mut self.all, &mut self.last_batch] {
            histogram.get_mut(class).into_iter().for_each(|count| *count += rows);
        }
    }
}
