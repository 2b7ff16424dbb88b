//! Reads rows in the order of their keys, until enough of them have passed a filter.

use std::ops::ControlFlow;

use breccia_shard::reduce::{Misfit, ReduceError, Rows};
use breccia_store::RowRef;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;

use super::KeyLimit;
use crate::lookup::Sink;

/// The outcome of a walk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Walked {
    /// The sink has received every row that the query needs, and they all lie in this range.
    Within(KeyRange),
    /// There were too many rows, or the sink has given up.
    Abandoned,
}

/// Pushes at most `rows_max` of the current rows in some ascending ranges.
pub(crate) fn walk(
    rows: &mut Rows<'_>,
    ranges: &[KeyRange],
    limit: Option<KeyLimit>,
    rows_max: usize,
    sink: &mut dyn Sink,
) -> Result<Walked, ReduceError> {
    let limit = limit.unwrap_or(KeyLimit { rows: usize::MAX, is_descending: false });
    let mut walker = Walker { sink, limit, rows_max, pushed: 0, next_count: limit.rows, end: None };
    let permitted = rows.keys();
    let mut ranges = ranges.iter();
    while walker.end.is_none() {
        if limit.is_descending {
            let Some(range) = ranges.next_back() else { break };
            rows.visit_range_backward(range, |row| walker.push(row))?;
        } else {
            let Some(range) = ranges.next() else { break };
            rows.visit_range(range, |row| walker.push(row))?;
        }
    }
    rows.set_keys(&permitted);
    Ok(walker.end.unwrap_or(Walked::Within(permitted)))
}

struct Walker<'s> {
    sink: &'s mut dyn Sink,
    limit: KeyLimit,
    rows_max: usize,
    pushed: usize,
    /// The number of rows after which the matches are counted, which can take as long as a batch.
    next_count: usize,
    end: Option<Walked>,
}

impl Walker<'_> {
    fn push(&mut self, row: RowRef<'_>) -> Result<ControlFlow<()>, Misfit> {
        self.pushed += 1;
        if self.pushed > self.rows_max || self.sink.push(row)?.is_break() {
            self.end = Some(Walked::Abandoned);
        } else if self.pushed >= self.next_count {
            match self.sink.passed().map(|passed| self.limit.rows.saturating_sub(passed)) {
                Ok(0) => self.end = Some(Walked::Within(self.up_to(row.key))),
                Ok(missing) => self.next_count = self.pushed + missing.max(self.pushed / 2),
                // The scan that follows reports any error of the filter.
                Err(_) => self.end = Some(Walked::Abandoned),
            }
        }
        Ok(if self.end.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn up_to(&self, last: &[u8]) -> KeyRange {
        let last = KeyRange::only(Bytes::copy_from_slice(last));
        if self.limit.is_descending {
            KeyRange { to: None, ..last }
        } else {
            KeyRange { from: None, ..last }
        }
    }
}
