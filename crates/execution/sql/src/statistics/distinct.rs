//! Estimates the distinct values of columns from a few thousand rows.
//!
//! A sample consists of runs of adjacent keys, so a value may repeat in it merely because its rows
//! are stored together. Only a value that occurs in both halves of the sample shows that the column
//! has few values. The estimate is that of capture and recapture.

use datafusion::arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};

use crate::sieve::ordinals;

/// The rows that are taken from one batch.
const BATCH_ROWS_MAX: usize = 4_096;
/// The values that are taken from one column.
const VALUES_MAX: usize = 16_384;
/// The columns that are examined. Any further one is assumed to have no repeated values.
const COLUMNS_MAX: usize = 32;

/// The values of each column that a shard has examined, as ordinals.
#[derive(Default)]
pub(crate) struct Values(Vec<Vec<i64>>);

/// What a shard reports about a column.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Distinct {
    /// The values that were examined, without nulls.
    values: usize,
    /// The distinct values in each half, and those that are in both.
    halves: [usize; 2],
    shared: usize,
}

impl Values {
    pub(crate) fn add(&mut self, batch: &RecordBatch) {
        self.0.resize(batch.num_columns().min(COLUMNS_MAX), Vec::new());
        for (values, column) in self.0.iter_mut().zip(batch.columns()) {
            let rows = column.len().min(BATCH_ROWS_MAX).min(VALUES_MAX - values.len());
            values.extend(ordinals(&column.slice(0, rows)).iter().flatten().flatten());
        }
    }

    pub(crate) fn finish(self) -> Vec<Distinct> {
        self.0.into_iter().map(Distinct::of).collect()
    }
}

impl Distinct {
    fn of(mut first: Vec<i64>) -> Self {
        let values = first.len();
        let mut second = first.split_off(values / 2);
        for half in [&mut first, &mut second] {
            half.sort_unstable();
            half.dedup();
        }
        let shared = first.iter().filter(|value| second.binary_search(value).is_ok()).count();
        Self { values, halves: [first.len(), second.len()], shared }
    }

    /// The distinct values among `rows` rows. The rows of one value are in up to `shards` shards.
    pub(super) fn estimate(samples: &[Self], rows: f64, shards: usize) -> f64 {
        let sum = |of: fn(&Self) -> usize| samples.iter().map(|it| of(it) as f64).sum::<f64>();
        if sum(|it| it.values) == 0.0 {
            return rows;
        }
        let copies = 1.0 + shards as f64 * (sum(|it| it.values) / sum(Self::seen) - 1.0);
        // Without a shared value, this is infinite or not a number, and `min` ignores it.
        let recaptured = sum(|it| it.halves.iter().product()) / sum(|it| it.shared);
        samples.iter().map(|it| it.seen() as f64).fold((rows / copies).min(recaptured), f64::max)
    }

    fn seen(&self) -> usize {
        self.halves.iter().sum::<usize>().saturating_sub(self.shared)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn estimates_are_within_a_factor_of_two_for_scattered_and_adjacent_values() {
        const ROWS: i64 = 6_000_000;
        let mut dice = StdRng::seed_from_u64(1);
        for shards in [1, 8, 64] {
            let own = (0..ROWS).filter(|_| dice.random_range(0..shards) == 0).take(VALUES_MAX);
            let own = Vec::from_iter(own);
            let adjacent = [1, 4].map(|it| (ROWS / it, own.iter().map(|row| row / it).collect()));
            let scattered = [1, 25, 10_000, 200_000].map(|count| {
                (count, Vec::from_iter(own.iter().map(|_| dice.random_range(0..count))))
            });
            for (count, values) in adjacent.into_iter().chain(scattered) {
                let estimate = Distinct::estimate(&[Distinct::of(values)], ROWS as f64, shards);
                assert!((0.5..2.0).contains(&(estimate / count as f64)), "{count}: {estimate}");
            }
        }
    }
}
