//! Integer addition, subtraction and multiplication that fail on overflow. DataFusion's own
//! operators wrap around, although its division already fails.

use std::sync::Arc;

use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::BinaryExpr;
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, cast,
};
use datafusion::physical_expr_common::datum;

/// Replaces DataFusion's integer operators with the checked ones.
#[derive(Debug)]
pub(crate) struct CheckArithmetic {
    plus: Arc<ScalarUDF>,
    minus: Arc<ScalarUDF>,
    times: Arc<ScalarUDF>,
}

impl CheckArithmetic {
    pub(crate) fn new() -> Self {
        let checked = |operator| {
            let signature =
                Signature::exact(vec![DataType::Int64, DataType::Int64], Volatility::Immutable);
            Arc::new(ScalarUDF::new_from_impl(Checked { operator, signature }))
        };
        Self {
            plus: checked(Operator::Plus),
            minus: checked(Operator::Minus),
            times: checked(Operator::Multiply),
        }
    }

    fn of(&self, operator: Operator) -> Option<&Arc<ScalarUDF>> {
        match operator {
            Operator::Plus => Some(&self.plus),
            Operator::Minus => Some(&self.minus),
            Operator::Multiply => Some(&self.times),
            _ => None,
        }
    }
}

fn is_integer(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|data_type| data_type.is_integer())
}

/// Casts an unsigned expression to a signed one. Ranks and distinct counts are unsigned, but their
/// differences can be negative.
fn signed(expr: Expr, schema: &DFSchema) -> Expr {
    match expr.get_type(schema) {
        Ok(DataType::UInt64) => cast(expr, DataType::Int64),
        _ => expr,
    }
}

impl FunctionRewrite for CheckArithmetic {
    fn name(&self) -> &str {
        "check_arithmetic"
    }

    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if is_integer(&left, schema) && is_integer(&right, schema) =>
            {
                Ok(match self.of(op) {
                    Some(checked) => {
                        let both = [*left, *right].map(|side| signed(side, schema));
                        Transformed::yes(checked.call(both.into()))
                    }
                    None => Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right })),
                })
            }
            Expr::Negative(inner) if is_integer(&inner, schema) => {
                let zero = Expr::Literal(ScalarValue::Int64(Some(0)), None);
                Ok(Transformed::yes(self.minus.call(vec![zero, signed(*inner, schema)])))
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

/// `+`, `-` or `*` of 64-bit integers.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked {
    operator: Operator,
    signature: Signature,
}

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &str {
        match self.operator {
            Operator::Minus => "minus",
            Operator::Multiply => "times",
            _ => "plus",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Int64)
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = args.args.as_slice() else {
            return plan_err!("{} takes two integers", self.name());
        };
        let result = match self.operator {
            Operator::Minus => datum::apply(left, right, numeric::sub),
            Operator::Multiply => datum::apply(left, right, numeric::mul),
            _ => datum::apply(left, right, numeric::add),
        };
        result.map_err(|error| match error.find_root() {
            DataFusionError::ArrowError(cause, _)
                if matches!(**cause, ArrowError::ArithmeticOverflow(_)) =>
            {
                DataFusionError::Execution(format!(
                    "the result of {:?} overflows a 64-bit integer; cast the operands to double or \
                     decimal",
                    self.operator.to_string()
                ))
            }
            _ => error,
        })
    }
}
