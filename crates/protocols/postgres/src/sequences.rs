//! The values that a connection and its statements have drawn from sequences.

use std::collections::{BTreeMap, VecDeque};

use breccia_postgres_dialect::catalog::Counter;

/// The sequences whose last values a connection remembers. One more makes it forget the others.
const REMEMBERED_MAX: usize = 4_096;
/// A statement draws this many values of a sequence one by one, before it takes some in advance.
const EXACT_DRAWS: usize = 1_000;
/// The values that a statement takes in advance, and thus the largest gap that it leaves.
const ADVANCE_MAX: usize = 1_000;

/// The results of `currval` and `lastval`, which no rollback changes.
#[derive(Default)]
pub(crate) struct Drawn {
    by_counter: ByCounter<i64>,
    last: Option<i64>,
}

/// The values that one statement has taken and not used yet.
#[derive(Default)]
pub(crate) struct Reserves(ByCounter<Reserve>);

#[derive(Default)]
struct Reserve {
    values: VecDeque<i64>,
    /// The number of values that were needed while none was reserved.
    demand: usize,
}

/// Values by table and column. A lookup allocates nothing.
#[derive(Default)]
struct ByCounter<T>(BTreeMap<String, BTreeMap<String, T>>);

impl Drawn {
    /// Records the result of `nextval`.
    pub(crate) fn note(&mut self, counter: Counter<'_>, value: i64) {
        self.set(counter, value);
        self.last = Some(value);
    }

    /// Records the argument of `setval`.
    pub(crate) fn set(&mut self, counter: Counter<'_>, value: i64) {
        if self.by_counter.0.len() >= REMEMBERED_MAX && self.get(Some(counter)).is_none() {
            self.by_counter.0.clear();
        }
        self.by_counter.change(counter, |known| *known = value);
    }

    pub(crate) fn get(&self, counter: Option<Counter<'_>>) -> Option<i64> {
        let Some(Counter { table, column }) = counter else { return self.last };
        self.by_counter.0.get(table)?.get(column).copied()
    }
}

impl Reserves {
    pub(crate) fn take(&mut self, counter: Counter<'_>) -> Option<i64> {
        self.0.change(counter, |reserve| reserve.values.pop_front())
    }

    /// Returns the number of values to request for a call that has found none.
    pub(crate) fn shortage(&mut self, counter: Counter<'_>, may_skip: bool) -> usize {
        self.0.change(counter, |reserve| {
            let is_large = may_skip && reserve.demand >= EXACT_DRAWS;
            let count = if is_large { (reserve.demand / 8).min(ADVANCE_MAX) } else { 1 };
            reserve.demand += count;
            count
        })
    }

    pub(crate) fn add(&mut self, counter: Counter<'_>, values: Vec<i64>) {
        self.0.change(counter, |reserve| reserve.values.extend(values));
    }

    pub(crate) fn clear(&mut self, counter: Counter<'_>) {
        self.0.change(counter, |reserve| *reserve = Reserve::default());
    }
}

impl<T: Default> ByCounter<T> {
    fn change<R>(&mut self, counter: Counter<'_>, change: impl FnOnce(&mut T) -> R) -> R {
        let Counter { table, column } = counter;
        match self.0.get_mut(table).and_then(|columns| columns.get_mut(column)) {
            Some(known) => change(known),
            None => {
                change(self.0.entry(table.into()).or_default().entry(column.into()).or_default())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_statement_takes_values_in_advance() {
        let counter = Counter { table: "t", column: "id" };
        let mut reserves = Reserves::default();
        assert!((0..EXACT_DRAWS).all(|_| reserves.shortage(counter, true) == 1));
        assert_eq!(reserves.shortage(counter, true), EXACT_DRAWS / 8);
        assert_eq!(reserves.shortage(counter, false), 1);
        assert_eq!((0..100).map(|_| reserves.shortage(counter, true)).max(), Some(ADVANCE_MAX));
    }
}
