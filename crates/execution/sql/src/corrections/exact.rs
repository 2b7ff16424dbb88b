//! Sums and averages of floats whose results do not depend on the order of the rows.
//!
//! Floating-point addition rounds at every step, so its result depends on the order in which shards
//! respond. These aggregates keep exact sums of their inputs, and round only the result. They also
//! add wide decimals, which DataFusion lets wrap around.

mod distinct;
mod number;
mod sums;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, ReversedUDAF, Signature,
};

use distinct::Distinct;
use sums::{Statistic, Sums};

/// Ten billion decimals of this precision can be added without exceeding 38 digits.
const SAFE_PRECISION_MAX: u8 = 28;
/// The error for a sum of finite floats that is too large for a float.
pub(crate) const FLOAT_OVERFLOW: &str = "the sum overflows double precision";

/// Replaces the session's `sum` and `avg` with exact ones.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    for (name, statistic) in [("sum", Statistic::Sum), ("avg", Statistic::Mean)] {
        let exact = Exact { inner: state.udaf(name)?, statistic };
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(exact)))?;
    }
    Ok(())
}

/// An aggregate that leaves the types which need no correction to `inner`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Exact {
    inner: Arc<AggregateUDF>,
    statistic: Statistic,
}

impl Exact {
    fn handles(&self, inputs: &[FieldRef]) -> bool {
        inputs.iter().all(|input| match (input.data_type(), self.statistic) {
            (DataType::Float64, _) => true,
            (DataType::Decimal128(precision, _), Statistic::Sum) => *precision > SAFE_PRECISION_MAX,
            _ => false,
        })
    }

    fn sums(&self, args: &AccumulatorArgs<'_>) -> Option<Sums> {
        let input = args.expr_fields.first()?.data_type().clone();
        let sums = Sums::new(self.statistic, input, args.return_field.data_type().clone());
        self.handles(args.expr_fields).then_some(sums)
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
        self.inner.return_type(arguments)
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arguments)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let types = match args.input_fields {
            inputs if !self.handles(inputs) => {
                return self.inner.state_fields(args);
            }
            [input] if args.is_distinct => {
                vec![DataType::new_list(input.data_type().clone(), true)]
            }
            _ => vec![DataType::Int64, DataType::Binary],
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
        match self.handles(args.expr_fields) {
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
