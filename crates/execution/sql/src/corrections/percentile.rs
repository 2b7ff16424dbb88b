//! `percentile_cont` with an exact weight between two values.
//!
//! DataFusion truncates the weight to six decimal places, so the 95th percentile of 10, 20 and 30 is
//! 28.99999. Its accumulators still collect the values, and only the last step is replaced.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, PrimitiveArray};
use datafusion::arrow::datatypes::{
    ArrowNativeTypeOp, ArrowPrimitiveType, DataType, Decimal128Type, FieldRef, Float64Type,
};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::function::{
    AccumulatorArgs, AggregateFunctionSimplification, StateFieldsArgs,
};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature,
};

/// Replaces the session's `percentile_cont`.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    let exact = PercentileCont { inner: state.udaf("percentile_cont")? };
    state.register_udaf(Arc::new(AggregateUDF::new_from_impl(exact))).map(drop)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PercentileCont {
    inner: Arc<AggregateUDF>,
}

/// One of DataFusion's accumulators, whose result is computed from its state.
#[derive(Debug)]
struct Collected<A> {
    inner: A,
    is_descending: bool,
    is_distinct: bool,
}

impl AggregateUDFImpl for PercentileCont {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        self.inner.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let inner = self.inner.accumulator(args.clone())?;
        Ok(if is_corrected(&args) { Box::new(Collected::new(inner, &args)) } else { inner })
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        self.inner.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let inner = self.inner.create_groups_accumulator(args.clone())?;
        Ok(if is_corrected(&args) { Box::new(Collected::new(inner, &args)) } else { inner })
    }

    fn simplify(&self) -> Option<AggregateFunctionSimplification> {
        self.inner.simplify()
    }

    fn supports_within_group_clause(&self) -> bool {
        true
    }
}

fn is_corrected(args: &AccumulatorArgs<'_>) -> bool {
    matches!(args.return_field.data_type(), DataType::Float64 | DataType::Decimal128(..))
}

impl<A> Collected<A> {
    fn new(inner: A, args: &AccumulatorArgs<'_>) -> Self {
        let is_descending = args.order_bys.first().is_some_and(|order| order.options.descending);
        Self { inner, is_descending, is_distinct: args.is_distinct }
    }

    /// The percentile of each group, from the groups' values and fractions.
    fn finish(&self, state: &[ArrayRef]) -> Result<ArrayRef> {
        let [lists, fractions] = state else {
            return internal_err!("percentile_cont has an unexpected state");
        };
        let lists = lists.as_list::<i32>();
        let fractions = fractions.as_primitive::<Float64Type>().iter();
        let fractions =
            fractions.map(|it| it.map(|it| if self.is_descending { 1.0 - it } else { it }));
        let groups = lists.iter().zip(fractions).map(|(values, fraction)| values.zip(fraction));
        Ok(match lists.value_type() {
            decimal @ DataType::Decimal128(..) => Arc::new(
                percentiles::<Decimal128Type>(groups, between_decimals).with_data_type(decimal),
            ),
            _ => Arc::new(percentiles::<Float64Type>(groups, between_floats)),
        })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the position is between zero and the number of values"
)]
fn percentiles<T: ArrowPrimitiveType>(
    groups: impl Iterator<Item = Option<(ArrayRef, f64)>>,
    between: fn(T::Native, T::Native, f64) -> T::Native,
) -> PrimitiveArray<T> {
    let percentile = |(values, fraction): (ArrayRef, f64)| {
        let mut values = values.as_primitive::<T>().values().to_vec();
        let last = values.len().checked_sub(1)?;
        let position = fraction * last as f64;
        let order = |one: &T::Native, other: &T::Native| one.compare(*other);
        let (_, lower, above) = values.select_nth_unstable_by(last.min(position as usize), order);
        Some(match above.iter().copied().min_by(order) {
            Some(upper) if position.fract() > 0.0 && upper.is_ne(*lower) => {
                between(*lower, upper, position.fract())
            }
            _ => *lower,
        })
    };
    groups.map(|group| group.and_then(percentile)).collect()
}

fn between_floats(lower: f64, upper: f64, weight: f64) -> f64 {
    lower * (1.0 - weight) + upper * weight
}

#[expect(clippy::cast_possible_truncation, reason = "the result is clamped to the two values")]
fn between_decimals(lower: i128, upper: i128, weight: f64) -> i128 {
    let step = (upper.abs_diff(lower) as f64 * weight).round() as i128;
    lower.saturating_add(step).min(upper)
}

impl Accumulator for Collected<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let state = self.inner.state()?;
        let state: Vec<_> = state.iter().map(ScalarValue::to_array).collect::<Result<_>>()?;
        // Taking the state empties this kind of accumulator, but a window evaluates it again.
        if !self.is_distinct {
            self.inner.merge_batch(&state)?;
        }
        ScalarValue::try_from_array(&self.finish(&state)?, 0)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}

impl GroupsAccumulator for Collected<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.inner.update_batch(values, groups, filter, group_count)
    }

    fn merge_batch(
        &mut self,
        states: &[ArrayRef],
        groups: &[usize],
        group_count: usize,
    ) -> Result<()> {
        self.inner.merge_batch(states, groups, group_count)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(values, filter)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let state = self.inner.state(emit_to)?;
        self.finish(&state)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
