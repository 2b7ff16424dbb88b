//! Integer addition, subtraction and multiplication that fail on overflow. DataFusion's own
//! operators wrap around, although its division already fails.

use std::iter::successors;

use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::BinaryExpr;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, cast,
};
use datafusion::physical_expr_common::datum;

/// A longer chain of operations, such as `a + b - c + …`, becomes a single call, because the time
/// that DataFusion needs to plan nested calls grows with the cube of their depth.
const NESTED_OPERATIONS_MAX: usize = 16;

/// Replaces one of DataFusion's integer operators with the checked one.
pub(crate) fn check_overflow(expr: Expr, schema: &DFSchema) -> Expr {
    match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: op @ (Operator::Plus | Operator::Minus | Operator::Multiply),
            right,
        }) if is_integer(&left, schema) && is_integer(&right, schema) => {
            checked(signed(*left, schema), op, signed(*right, schema))
        }
        Expr::Negative(inner) if is_integer(&inner, schema) => {
            let zero = Expr::Literal(ScalarValue::Int64(Some(0)), None);
            checked(zero, Operator::Minus, signed(*inner, schema))
        }
        other => other,
    }
}

/// Returns the function and the arguments of `expr` if it is a checked operation.
fn as_checked(expr: &Expr) -> Option<(&Checked, &[Expr])> {
    let Expr::ScalarFunction(call) = expr else { return None };
    Some((call.func.inner().downcast_ref()?, &call.args))
}

/// Builds the checked form of `left operator right`.
fn checked(left: Expr, operator: Operator, right: Expr) -> Expr {
    let chain: Vec<_> =
        successors(as_checked(&left), |(_, args)| as_checked(args.first()?)).collect();
    let length: usize = chain.iter().map(|(function, _)| function.operators.len()).sum();
    if length < NESTED_OPERATIONS_MAX {
        return Checked::function(vec![operator]).call(vec![left, right]);
    }
    let (mut operators, mut operands) = (Vec::new(), Vec::new());
    for (function, args) in chain.into_iter().rev() {
        // The first argument of each outer call is the inner call, which has been added already.
        let added = usize::from(!operators.is_empty());
        operators.extend(&function.operators);
        operands.extend(args.iter().skip(added).cloned());
    }
    operators.push(operator);
    operands.push(right);
    Checked::function(operators).call(operands)
}

/// Returns the checked operation that has this name, such as `plus_times`.
pub(super) fn named(name: &str) -> Option<ScalarUDF> {
    let operators = name.split('_').map(|operator| match operator {
        "plus" => Some(Operator::Plus),
        "minus" => Some(Operator::Minus),
        "times" => Some(Operator::Multiply),
        _ => None,
    });
    operators.collect::<Option<_>>().map(Checked::function)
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

/// `+`, `-` and `*` of 64-bit integers, applied from left to right.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked {
    /// The operator that precedes each argument but the first.
    operators: Vec<Operator>,
    name: String,
    signature: Signature,
}

impl Checked {
    fn function(operators: Vec<Operator>) -> ScalarUDF {
        let names = operators.iter().map(|operator| match operator {
            Operator::Minus => "minus",
            Operator::Multiply => "times",
            _ => "plus",
        });
        let name = names.collect::<Vec<_>>().join("_");
        let signature =
            Signature::exact(vec![DataType::Int64; operators.len() + 1], Volatility::Immutable);
        ScalarUDF::new_from_impl(Self { operators, name, signature })
    }
}

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &str {
        &self.name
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
        let Some((first, rest)) = args.args.split_first() else {
            return plan_err!("{} takes at least two integers", self.name());
        };
        let mut steps = self.operators.iter().zip(rest);
        steps.try_fold(first.clone(), |left, (operator, right)| apply(&left, *operator, right))
    }
}

fn apply(left: &ColumnarValue, operator: Operator, right: &ColumnarValue) -> Result<ColumnarValue> {
    let result = match operator {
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
                operator.to_string()
            ))
        }
        _ => error,
    })
}
