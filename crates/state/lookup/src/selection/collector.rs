//! Decodes and filters the rows of one selection, within the budget of its request.

use std::cell::Cell;
use std::ops::ControlFlow;

use breccia_shard::reduce::{Misfit, ReduceError};
use breccia_store::{RowRef, StoreError};
use bytes::Bytes;

use super::execute::IsLocked;
use super::{Answer, Refusal, Row, Search, Selection};
use crate::limits::{
    BYTES_PER_STEP, COMPARISONS_PER_STEP, SELECTED_BYTES_MAX, SELECTED_ROWS_MAX,
    SMALL_TABLE_ROWS_MAX, TESTS_PER_STEP,
};
use crate::{Decoder, Sink};

/// The steps that a request may still take.
pub(super) struct Budget(pub(super) Cell<usize>);

/// The rows of a selection so far.
pub(super) struct Collector<'s> {
    selection: &'s Selection,
    budget: &'s Budget,
    decoder: Decoder,
    is_locked: &'s IsLocked<'s>,
    steps_per_row: usize,
    retries_per_byte: usize,
    rows_read_max: usize,
    rows: Vec<Row>,
    bytes: usize,
    pub(super) rows_read: usize,
    passed: usize,
    /// The reason for which the collector has interrupted a lookup.
    pub(super) refusal: Option<Refusal>,
}

impl Budget {
    pub(super) fn spend(&self, steps: usize) -> Result<(), Refusal> {
        self.0.set(self.0.get().checked_sub(steps).ok_or(Refusal::TooLarge)?);
        Ok(())
    }
}

impl<'s> Collector<'s> {
    pub(super) fn new(
        selection: &'s Selection,
        budget: &'s Budget,
        decoder: Decoder,
        is_locked: &'s IsLocked<'s>,
    ) -> Self {
        let expects_small = matches!(selection.search, Search::Ranges { expects_small: true, .. });
        Self {
            selection,
            budget,
            decoder,
            is_locked,
            steps_per_row: 1 + selection.filter.tests() / TESTS_PER_STEP,
            retries_per_byte: selection.filter.retries(),
            rows_read_max: if expects_small { SMALL_TABLE_ROWS_MAX } else { usize::MAX },
            rows: Vec::new(),
            bytes: 0,
            rows_read: 0,
            passed: 0,
            refusal: None,
        }
    }

    /// Keeps a row if it passes the filter. `key` may supply its key without a copy.
    pub(super) fn accept(&mut self, row: RowRef<'_>, key: Option<&Bytes>) -> Result<(), Refusal> {
        let Selection { shape, filter, limit, skipper, .. } = self.selection;
        self.rows_read += 1;
        if self.rows_read > self.rows_read_max {
            return Err(Refusal::NotSmall(shape.owner));
        }
        let comparisons = self.retries_per_byte.saturating_mul(row.key.len() + row.value.len());
        let matching = comparisons / COMPARISONS_PER_STEP;
        self.budget.spend(self.steps_per_row + matching + row.value.len() / BYTES_PER_STEP)?;
        if skipper.is_some_and(|skipper| (self.is_locked)(skipper, row.key)) {
            return Ok(());
        }
        let values = self.decoder.decode(row).or(Err(Refusal::Unsupported))?;
        if !filter.holds(&shape.fields, &values).or(Err(Refusal::Unsupported))? {
            return Ok(());
        }
        let key = key.cloned().unwrap_or_else(|| Bytes::copy_from_slice(row.key));
        let row = Row { key, values };
        self.passed += 1;
        self.bytes += row.bytes();
        self.rows.push(row);
        // With a margin, so that rows near the limits are not sorted again for each new one.
        let rows_max = if limit.is_some() { 2 * SELECTED_ROWS_MAX } else { SELECTED_ROWS_MAX };
        if self.rows.len() > rows_max || self.bytes > 2 * SELECTED_BYTES_MAX {
            self.trim()?;
        }
        Ok(())
    }

    /// Whether as many rows have passed as the limit asks for.
    pub(super) fn has_enough(&self) -> bool {
        self.selection.limit.is_some_and(|limit| self.passed >= limit)
    }

    pub(super) fn finish(mut self) -> Result<Answer, Refusal> {
        self.trim()?;
        Ok(Answer { id: self.selection.id, rows: self.rows, rows_read: self.rows_read })
    }

    fn trim(&mut self) -> Result<(), Refusal> {
        if let Some(limit) = self.selection.limit.filter(|limit| *limit < self.rows.len()) {
            self.selection.shape.sort(&mut self.rows);
            self.rows.truncate(limit);
            self.bytes = self.rows.iter().map(Row::bytes).sum();
        }
        let fits = self.rows.len() <= SELECTED_ROWS_MAX && self.bytes <= SELECTED_BYTES_MAX;
        fits.then_some(()).ok_or(Refusal::TooLarge)
    }
}

impl Sink for Collector<'_> {
    fn push(&mut self, row: RowRef<'_>) -> Result<ControlFlow<()>, Misfit> {
        self.refusal = self.accept(row, None).err();
        Ok(if self.refusal.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn passed(&mut self) -> Result<usize, ReduceError> {
        Ok(self.passed)
    }

    fn restart(&mut self) -> bool {
        self.rows.clear();
        self.bytes = 0;
        true
    }
}

/// The analytical engine meets the same error, and reports it for the right shard.
impl From<StoreError> for Refusal {
    fn from(_: StoreError) -> Self {
        Self::Unsupported
    }
}
