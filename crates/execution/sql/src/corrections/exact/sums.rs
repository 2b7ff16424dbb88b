//! Accumulates the exact sums of groups of rows.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryBuilder, BooleanArray, Decimal128Array, Float64Array,
    Int64Array,
};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{DataType, Decimal128Type, DecimalType, Float64Type, Int64Type};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, internal_datafusion_err};
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};

use super::FLOAT_OVERFLOW;
use super::number::Number;

/// The result that an aggregate derives from a sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Statistic {
    Sum,
    Mean,
}

/// The count and the sum of each group, which are also its state.
#[derive(Debug, Clone)]
pub(super) struct Sums {
    statistic: Statistic,
    pub(super) input: DataType,
    output: DataType,
    counts: Vec<i64>,
    sums: Vec<Number>,
    heap_bytes: usize,
    updates: usize,
}

impl Sums {
    pub(super) const fn new(statistic: Statistic, input: DataType, output: DataType) -> Self {
        Self {
            statistic,
            input,
            output,
            counts: Vec::new(),
            sums: Vec::new(),
            heap_bytes: 0,
            updates: 0,
        }
    }

    pub(super) fn with_one_group(mut self) -> Self {
        self.resize(1);
        self
    }

    fn resize(&mut self, groups: usize) {
        self.counts.resize(groups, 0);
        self.sums.resize_with(groups, Default::default);
    }

    /// Adds the rows that pass the filter and have no null if `sign` is 1, or takes them back if it
    /// is -1.
    fn update(
        &mut self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
        sign: i64,
        group_of: impl Fn(usize) -> usize,
    ) -> Result<()> {
        let passing = filter.map(|filter| NullBuffer::new(filter.values().clone()));
        let masks = values.iter().map(|it| it.nulls()).chain([filter.and_then(|it| it.nulls())]);
        let valid = masks.fold(passing, |valid, mask| NullBuffer::union(valid.as_ref(), mask));
        let (valid, unexpected) = (valid.as_ref(), || internal_datafusion_err!("not a number"));
        let first = values.first().ok_or_else(unexpected)?;
        let Self { counts, sums, .. } = self;
        let totals = (counts.as_mut_slice(), sums.as_mut_slice());
        if let Some(decimals) = first.as_primitive_opt::<Decimal128Type>() {
            let signed = |digits: i128| if sign < 0 { digits.saturating_neg() } else { digits };
            total(decimals.values(), valid, totals, &group_of, |(count, sum), y| {
                *count += sign;
                sum.add(signed(y), 0);
            });
        } else {
            let ys = first.as_primitive_opt::<Float64Type>().ok_or_else(unexpected)?.values();
            total(ys, valid, totals, &group_of, |(count, sum), y| {
                *count += sign;
                sum.add_float(y, sign);
            });
        }
        self.measure_after(first.len());
        Ok(())
    }

    fn merge(&mut self, states: &[ArrayRef], group_of: impl Fn(usize) -> usize) -> Result<()> {
        let invalid = || internal_datafusion_err!("the state of an exact sum is invalid");
        let [counts, encoded] = states else { return Err(invalid()) };
        let counts = counts.as_primitive_opt::<Int64Type>().ok_or_else(invalid)?;
        let encoded = encoded.as_binary_opt::<i32>().ok_or_else(invalid)?;
        for (row, count) in counts.iter().enumerate() {
            let (group, Some(count)) = (group_of(row), count) else { continue };
            *self.counts.get_mut(group).ok_or_else(invalid)? += count;
            let sum = self.sums.get_mut(group).ok_or_else(invalid)?;
            sum.add_encoded(encoded.value(row)).ok_or_else(invalid)?;
        }
        self.measure_after(counts.len());
        Ok(())
    }

    /// Measures the heap memory again once there has been an update for each group, so that the
    /// cost stays proportional to the updates.
    fn measure_after(&mut self, updates: usize) {
        self.updates += updates;
        let groups = self.counts.len();
        if self.updates >= groups {
            self.heap_bytes = self.sums.iter().map(Number::heap_bytes).sum();
            self.updates = 0;
        }
    }

    /// Removes the groups that are to be emitted, and returns them.
    fn take(&mut self, emit_to: EmitTo) -> Self {
        if matches!(emit_to, EmitTo::All) {
            self.heap_bytes = 0;
        }
        Self {
            counts: emit_to.take_needed(&mut self.counts),
            sums: emit_to.take_needed(&mut self.sums),
            ..Self::new(self.statistic, self.input.clone(), self.output.clone())
        }
    }

    fn states(&self) -> Vec<ArrayRef> {
        let groups = self.counts.len();
        let mut sums = BinaryBuilder::with_capacity(groups, groups * 20);
        let mut encoded = Vec::new();
        for sum in &self.sums {
            encoded.clear();
            sum.encode(&mut encoded);
            sums.append_value(&encoded);
        }
        vec![Arc::new(Int64Array::from(self.counts.clone())), Arc::new(sums.finish())]
    }

    fn results(&self) -> Result<ArrayRef> {
        let groups = self.counts.iter().zip(&self.sums);
        if let DataType::Decimal128(precision, _) = self.output {
            let checked = |sum: &Number| {
                let fits = |sum: &i128| Decimal128Type::is_valid_decimal_precision(*sum, precision);
                sum.integer().filter(fits).ok_or_else(|| {
                    exec_datafusion_err!(
                        "the sum overflows a decimal with {precision} digits; cast the summed \
                         values to double"
                    )
                })
            };
            let sums = groups.map(|(count, sum)| (*count > 0).then(|| checked(sum)).transpose());
            let sums: Decimal128Array = sums.collect::<Result<_>>()?;
            return Ok(Arc::new(sums.with_data_type(self.output.clone())));
        }
        if self.sums.iter().any(Number::overflows) {
            return Err(exec_datafusion_err!("{FLOAT_OVERFLOW}"));
        }
        let results = groups.map(|(count, sum)| {
            let divisor = if self.statistic == Statistic::Mean { *count as f64 } else { 1.0 };
            (*count > 0).then(|| sum.divided_by(divisor))
        });
        Ok(Arc::new(results.collect::<Float64Array>()))
    }

    const fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.counts.capacity() * size_of::<i64>()
            + self.sums.capacity() * size_of::<Number>()
            + self.heap_bytes
    }
}

/// Calls `visit` with the index and the value of each valid row.
#[inline(always)]
fn each<T: Copy>(values: &[T], valid: Option<&NullBuffer>, mut visit: impl FnMut(usize, T)) {
    for (row, value) in values.iter().enumerate() {
        if valid.is_none_or(|valid| valid.is_valid(row)) {
            visit(row, *value);
        }
    }
}

/// Calls `add` with the value of each valid row, and with the count and the sum of its group.
#[inline(always)]
fn total<T: Copy>(
    values: &[T],
    valid: Option<&NullBuffer>,
    (counts, sums): (&mut [i64], &mut [Number]),
    group_of: impl Fn(usize) -> usize,
    add: impl Fn((&mut i64, &mut Number), T),
) {
    each(values, valid, |row, value| {
        let group = group_of(row);
        if let Some(totals) = counts.get_mut(group).zip(sums.get_mut(group)) {
            add(totals, value);
        }
    });
}

impl Accumulator for Sums {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.update(values, None, 1, |_| 0)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.update(values, None, -1, |_| 0)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge(states, |_| 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.states().iter().map(|state| ScalarValue::try_from_array(state, 0)).collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&self.results()?, 0)
    }

    fn size(&self) -> usize {
        self.bytes()
    }
}

impl GroupsAccumulator for Sums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.resize(group_count);
        self.update(values, filter, 1, |row| groups.get(row).copied().unwrap_or(usize::MAX))
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        group_count: usize,
    ) -> Result<()> {
        self.resize(group_count);
        self.merge(states, |row| groups.get(row).copied().unwrap_or(usize::MAX))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(self.take(emit_to).states())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        self.take(emit_to).results()
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let mut rows = Self::new(self.statistic, self.input.clone(), self.output.clone());
        rows.resize(values.first().map_or(0, |first| first.len()));
        rows.update(values, filter, 1, |row| row)?;
        Ok(rows.states())
    }

    fn size(&self) -> usize {
        self.bytes()
    }
}
