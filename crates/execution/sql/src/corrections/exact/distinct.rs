//! Exact sums of distinct values.

use std::collections::HashMap;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::common::float_semantics::normalize_floats;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;

use super::sums::Sums;

/// Adds each value to the sums when it is first seen. The state is the list of the values.
#[derive(Debug)]
pub(super) struct Distinct {
    /// How often each value has been added, and not yet left the frame of a window.
    seen: HashMap<ScalarValue, u64>,
    sums: Sums,
}

impl Distinct {
    pub(super) fn new(sums: Sums) -> Self {
        Self { seen: HashMap::new(), sums: sums.with_one_group() }
    }
}

impl Accumulator for Distinct {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for values in values.iter().map(normalize_floats) {
            for row in (0..values.len()).filter(|row| values.is_valid(*row)) {
                let copies =
                    self.seen.entry(ScalarValue::try_from_array(&values, row)?).or_default();
                *copies += 1;
                if *copies == 1 {
                    self.sums.update_batch(&[values.slice(row, 1)])?;
                }
            }
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for values in values.iter().map(normalize_floats) {
            for row in 0..values.len() {
                let value = ScalarValue::try_from_array(&values, row)?;
                let Some(copies) = self.seen.get_mut(&value) else { continue };
                *copies -= 1;
                if *copies == 0 {
                    self.seen.remove(&value);
                    self.sums.retract_batch(&[values.slice(row, 1)])?;
                }
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let lists = states.iter().flat_map(|lists| lists.as_list::<i32>().iter().flatten());
        self.update_batch(&lists.collect::<Vec<_>>())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let values = self.seen.keys().cloned();
        Ok(vec![ScalarValue::List(ScalarValue::new_list_from_iter(values, &self.sums.input, true))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.sums.evaluate()
    }

    fn size(&self) -> usize {
        self.seen.capacity() * size_of::<(ScalarValue, u64)>() + self.sums.size()
    }
}
