//! Aggregates of floats whose results do not depend on the order of the rows.
//!
//! Floating-point addition rounds at every step, so its result depends on the order in which shards
//! respond. These aggregates keep exact sums of their inputs, and of their squares and products,
//! and round only the result. They also add wide decimals, which DataFusion lets wrap around.

mod distinct;
mod number;
mod statistic;
mod sums;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::functions_aggregate::average::avg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, ReversedUDAF, Signature,
};

use distinct::Distinct;
use statistic::Statistic;
use sums::Sums;

/// Ten billion decimals of this precision can be added without exceeding 38 digits.
const SAFE_PRECISION_MAX: u8 = 28;
/// The error of the aggregates of [`reject_overflow`].
pub(crate) const FLOAT_OVERFLOW: &str = "the sum overflows double precision";

/// Replaces the session's sums, averages and other moments with exact ones.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    for (name, statistic) in Statistic::BY_NAME {
        let exact = Exact::new(state.udaf(name)?, statistic);
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(exact)))?;
    }
    Ok(())
}

/// Makes the session's `sum` and `avg` fail if the sum of finite floats is too large for a float.
pub(crate) fn reject_overflow(state: &mut SessionState) -> Result<()> {
    for (name, statistic) in [("sum", Statistic::Sum), ("avg", Statistic::Mean)] {
        let exact = Exact { rejects_overflow: true, ..Exact::new(state.udaf(name)?, statistic) };
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(exact)))?;
    }
    Ok(())
}

/// An `avg` that returns a float for decimals too, instead of truncating the result.
pub(crate) fn average_of_decimals() -> Arc<AggregateUDF> {
    let exact = Exact { averages_decimals: true, ..Exact::new(avg_udaf(), Statistic::Mean) };
    Arc::new(AggregateUDF::new_from_impl(exact))
}

/// An aggregate that leaves the types which need no correction to `inner`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Exact {
    inner: Arc<AggregateUDF>,
    statistic: Statistic,
    averages_decimals: bool,
    rejects_overflow: bool,
}

impl Exact {
    const fn new(inner: Arc<AggregateUDF>, statistic: Statistic) -> Self {
        Self { inner, statistic, averages_decimals: false, rejects_overflow: false }
    }

    fn handles(&self, inputs: &[FieldRef], is_distinct: bool) -> bool {
        let handles = |input: &FieldRef| match (input.data_type(), self.statistic) {
            (DataType::Float64, _) => true,
            (DataType::Decimal128(precision, _), Statistic::Sum) => *precision > SAFE_PRECISION_MAX,
            (DataType::Decimal128(..), _) => self.averages_decimals,
            _ => false,
        };
        inputs.iter().all(handles) && (inputs.len() == 1 || !is_distinct)
    }

    fn sums(&self, args: &AccumulatorArgs<'_>) -> Option<Sums> {
        let input = args.expr_fields.first()?.data_type().clone();
        let mut sums = Sums::new(self.statistic, input, args.return_field.data_type().clone());
        sums.rejects_overflow = self.rejects_overflow;
        self.handles(args.expr_fields, args.is_distinct).then_some(sums)
    }
}

impl AggregateUDFImpl for Exact {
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
        match arguments {
            [DataType::Decimal128(..)] if self.averages_decimals => Ok(DataType::Float64),
            _ => self.inner.return_type(arguments),
        }
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arguments)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let types = match args.input_fields {
            inputs if !self.handles(inputs, args.is_distinct) => {
                return self.inner.state_fields(args);
            }
            [input] if args.is_distinct => {
                vec![DataType::new_list(input.data_type().clone(), true)]
            }
            _ => Sums::state_types(self.statistic),
        };
        let field = |(at, of)| Arc::new(Field::new(format!("{}[{at}]", args.name), of, true));
        Ok(types.into_iter().enumerate().map(field).collect())
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        match self.sums(&args) {
            Some(sums) if args.is_distinct => Ok(Box::new(Distinct::new(sums))),
            Some(sums) => Ok(Box::new(sums.with_one_group())),
            None => self.inner.accumulator(args),
        }
    }

    fn create_sliding_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        match self.sums(&args) {
            Some(sums) if args.is_distinct => Ok(Box::new(Distinct::new(sums))),
            Some(sums) => Ok(Box::new(sums.with_one_group())),
            None => self.inner.create_sliding_accumulator(args),
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        match self.handles(args.expr_fields, args.is_distinct) {
            true => !args.is_distinct,
            false => self.inner.groups_accumulator_supported(args),
        }
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        match self.sums(&args) {
            Some(sums) => Ok(Box::new(sums)),
            None => self.inner.create_groups_accumulator(args),
        }
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}
