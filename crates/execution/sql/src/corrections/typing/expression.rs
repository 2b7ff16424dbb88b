//! The types of the operands of each kind of expression.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::{DECIMAL128_MAX_SCALE, DataType, TimeUnit};
use datafusion::common::utils::{base_type, coerced_type_with_base_type_only};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::{
    AggregateFunction, Between, BinaryExpr, Case, Cast, InList, InSubquery, ScalarFunction,
    SetComparison, TryCast, WindowFunction, WindowFunctionDefinition,
};
use datafusion::logical_expr::expr_schema::cast_subquery_columns;
use datafusion::logical_expr::{
    Expr, Operator, ScalarFunctionImplementation, ScalarUDF, Subquery, Volatility, create_udf, lit,
};

use super::operands::{LITERAL_SCALE_MAX, Operands, meet, scale_of};
use super::{dates, frames};
use crate::corrections::exact::average_of_decimals;
use crate::corrections::instants::{CHOOSING, INSTANT, is_comparison};
use crate::corrections::unordered;

/// The functions, aggregates and window functions that lose no digit of a decimal.
const EXACT: [&str; 14] = [
    "abs",
    "avg",
    "ceil",
    "concat",
    "count",
    "first_value",
    "floor",
    "last_value",
    "max",
    "min",
    "nth_value",
    "round",
    "sum",
    "trunc",
];

/// Converts the operands of an expression. The operands themselves have been rewritten already.
pub(super) fn rewrite(expr: &mut Expr, operands: Operands<'_>) -> Result<()> {
    use Operator::{ArrowAt, AtArrow};
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.is_numerical_operators() => {
            match dates::arithmetic(left, *op, right, operands.schema) {
                Some(replacement) => *expr = replacement,
                None => arithmetic([left, right], *op, operands),
            }
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_comparison(*op) || matches!(op, AtArrow | ArrowAt) =>
        {
            operands.compare(&mut [left, right])?;
        }
        Expr::Between(Between { expr, low, high, .. }) => {
            operands.compare(&mut [expr, low, high])?;
        }
        Expr::InList(InList { expr, list, .. }) => {
            operands.compare(&mut Vec::from_iter(list.iter_mut().chain([expr.as_mut()])))?;
        }
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
            compare_with_rows(expr, subquery, operands)?;
        }
        Expr::Case(Case { expr, when_then_expr, else_expr }) => {
            let (mut compared, mut results): (Vec<_>, Vec<_>) =
                when_then_expr.iter_mut().map(|(when, then)| (&mut **when, &mut **then)).unzip();
            if let Some(expr) = expr {
                compared.push(expr);
                operands.compare(&mut compared)?;
                compared.into_iter().for_each(|value| operands.merge_zeros(value));
            }
            results.extend(else_expr.as_deref_mut());
            operands.unify(&mut results)?;
        }
        Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })
            if !field.data_type().is_numeric() && !field.data_type().is_string() =>
        {
            operands.approximate(expr);
        }
        Expr::TryCast(TryCast { expr: source, field })
            if operands.type_of(source).is_integer() || operands.type_of(source).is_decimal() =>
        {
            // In a comparison with a literal, DataFusion would remove the cast and its nulls.
            let function = identity(field.data_type());
            *expr = function.call(vec![std::mem::take(expr)]);
        }
        Expr::ScalarFunction(call) => scalar_function(call, operands)?,
        Expr::HigherOrderFunction(call) => {
            for arg in &mut call.args {
                match arg {
                    Expr::Lambda(lambda) => operands.approximate_literals(&mut lambda.body),
                    value => operands.approximate_literals(value),
                }
            }
        }
        Expr::AggregateFunction(call) => aggregate(call, operands)?,
        Expr::WindowFunction(call) => window(call, operands)?,
        _ => {}
    }
    Ok(())
}

fn aggregate(call: &mut AggregateFunction, operands: Operands<'_>) -> Result<()> {
    arguments(call.func.name(), &mut call.params.args, operands)?;
    if averages_decimals(call.func.name(), &call.params.args, operands) {
        call.func = average_of_decimals();
    }
    // With `DISTINCT`, the sort keys must remain equal to the arguments.
    if !call.params.distinct {
        operands.merge_zeros_of_keys(&mut call.params.order_by);
    } else if call.params.order_by.is_empty() {
        call.params.args.iter_mut().for_each(|arg| operands.merge_zeros(arg));
    }
    Ok(())
}

fn window(call: &mut WindowFunction, operands: Operands<'_>) -> Result<()> {
    arguments(call.fun.name(), &mut call.params.args, operands)?;
    if averages_decimals(call.fun.name(), &call.params.args, operands) {
        call.fun = WindowFunctionDefinition::AggregateUDF(average_of_decimals());
    }
    if call.params.distinct {
        call.params.args.iter_mut().for_each(|arg| operands.merge_zeros(arg));
    }
    unordered::hide_order(&mut call.fun);
    frames::widen_key(&mut call.params, operands);
    let keys = call.params.order_by.iter_mut().map(|key| &mut key.expr);
    keys.chain(&mut call.params.partition_by).for_each(|key| operands.merge_zeros(key));
    Ok(())
}

/// A function that returns its argument, and that the optimizer cannot see through.
pub(super) fn identity(of: &DataType) -> ScalarUDF {
    // Two calls are equal only if they share the implementation.
    static FIRST: LazyLock<ScalarFunctionImplementation> = LazyLock::new(|| {
        Arc::new(|args| match args {
            [value] => Ok(value.clone()),
            _ => internal_err!("identity takes one argument"),
        })
    });
    create_udf("identity", vec![of.clone()], of.clone(), Volatility::Immutable, Arc::clone(&FIRST))
}

/// Casts the operands to doubles where the result cannot be a decimal.
fn arithmetic(mut sides: [&mut Expr; 2], op: Operator, operands: Operands<'_>) {
    for side in &mut sides {
        // Integer arithmetic is signed, and DataFusion reads literals from 2^63 on as unsigned.
        if let Expr::Literal(ScalarValue::UInt64(Some(large)), _) = **side {
            **side = lit(ScalarValue::Decimal128(Some(large.into()), 20, 0));
        }
    }
    let [left, right] = sides.each_ref().map(|side| operands.type_of(side));
    // DataFusion divides a rank and a signed integer as decimals, and keeps only four places.
    if op == Operator::Divide
        && (left == DataType::UInt64 || right == DataType::UInt64)
        && (left.is_signed_integer() || right.is_signed_integer())
    {
        sides.iter_mut().for_each(|side| operands.convert(side, &DataType::Float64));
    }
    if !left.is_decimal() && !right.is_decimal() {
        return;
    }
    let scale = match op {
        Operator::Multiply => scale_of(&left).saturating_add(scale_of(&right)),
        _ => scale_of(&left).max(scale_of(&right)),
    };
    let is_too_fine = scale > DECIMAL128_MAX_SCALE
        || scale > LITERAL_SCALE_MAX && !sides.iter().any(|it| operands.has_declared_decimal(it));
    if op == Operator::Divide || left.is_floating() || right.is_floating() || is_too_fine {
        sides.into_iter().for_each(|side| operands.approximate(side));
    }
}

/// Converts a value or a tuple, and the columns of the subquery in which it is looked up.
fn compare_with_rows(expr: &mut Expr, rows: &mut Subquery, operands: Operands<'_>) -> Result<()> {
    let columns = rows.subquery.schema().fields();
    let values = match expr {
        Expr::ScalarFunction(tuple) if columns.len() > 1 => tuple.args.as_mut_slice(),
        value => std::slice::from_mut(value),
    };
    let mut types: Vec<_> = columns.iter().map(|column| column.data_type().clone()).collect();
    for (value, column) in values.iter_mut().zip(&mut types) {
        let own = operands.type_of(value);
        let (own, other) = compared_types(&own, column)?;
        operands.convert(value, &own);
        *column = other;
    }
    *rows = cast_subquery_columns(rows.clone(), &types)?;
    Ok(())
}

/// Returns the types in which two columns of different inputs are compared.
pub(super) fn compared_types(left: &DataType, right: &DataType) -> Result<(DataType, DataType)> {
    let converted = |own: &DataType, other: &DataType| match other.is_string() {
        true if scale_of(own) > 0 => Ok(DataType::Float64),
        _ => meet(own, other),
    };
    Ok((converted(left, right)?, converted(right, left)?))
}

fn averages_decimals(name: &str, args: &[Expr], operands: Operands<'_>) -> bool {
    name == "avg" && args.iter().any(|it| matches!(operands.type_of(it), DataType::Decimal128(..)))
}

fn scalar_function(call: &mut ScalarFunction, operands: Operands<'_>) -> Result<()> {
    arguments(call.func.name(), &mut call.args, operands)?;
    if matches!(call.func.name(), "greatest" | "least")
        && call.args.iter().any(|arg| matches!(operands.type_of(arg), DataType::Interval(_)))
    {
        call.args.iter_mut().for_each(|arg| operands.convert(arg, &dates::INTERVAL));
        call.func = Arc::new(dates::extreme(call.func.name() == "greatest", call.args.len()));
    }
    let has_decimals = call.args.iter().any(|arg| operands.type_of(arg).is_decimal());
    if has_decimals && operands.type_of(&Expr::ScalarFunction(call.clone())).is_null() {
        // The function does not accept decimals.
        call.args.iter_mut().for_each(|arg| operands.approximate(arg));
    }
    Ok(())
}

/// Converts the arguments of a function, an aggregate or a window function.
fn arguments(name: &str, args: &mut [Expr], operands: Operands<'_>) -> Result<()> {
    match (name, args) {
        (_, args) if CHOOSING.contains(&name) => {
            let mut args = Vec::from_iter(args);
            operands.read_numbers(&mut args);
            operands.unify(&mut args)?;
            if name == "nullif" {
                args.into_iter().for_each(|arg| operands.merge_zeros(arg));
            }
        }
        ("to_char", [_, pattern]) => dates::check_pattern(pattern)?,
        // DataFusion would round quoted numbers to the scale of the decimal.
        ("array_has" | "array_position", [items, value, ..])
            if base_type(&operands.type_of(items)).is_string()
                && scale_of(&operands.type_of(value)) > 0 =>
        {
            operands.approximate(value);
        }
        ("nvl2", [_, first, second]) => operands.unify(&mut [first, second])?,
        // The default is cast to the type of the value.
        ("lag" | "lead", [value, _, default])
            if scale_of(&operands.type_of(default)) > scale_of(&operands.type_of(value)) =>
        {
            operands.approximate_literals(value);
        }
        ("lag" | "lead", _) => {}
        ("log" | "power" | "nanvl", args) => {
            args.iter_mut().for_each(|it| operands.approximate(it))
        }
        ("date_bin", [_, value, origin @ ..]) => {
            if matches!(operands.type_of(value), DataType::Date32 | INSTANT) {
                operands.convert(value, &INSTANT);
                // With any other type of origin, DataFusion converts the value to nanoseconds.
                let nanoseconds = DataType::Timestamp(TimeUnit::Nanosecond, None);
                origin.iter_mut().for_each(|origin| operands.convert(origin, &nanoseconds));
            }
        }
        // The type is the one that the query would return.
        ("arrow_typeof", _) if operands.declares_decimals => {}
        _ if EXACT.contains(&name) => {}
        (_, args) => {
            args.iter_mut().for_each(|arg| operands.approximate_literals(arg));
            if name == "make_array" || name.starts_with("array") {
                unify_items(args, operands);
            }
        }
    }
    Ok(())
}

/// Converts decimals and arrays of decimals to doubles, if another argument has floats.
fn unify_items(args: &mut [Expr], operands: Operands<'_>) {
    if !args.iter().any(|arg| base_type(&operands.type_of(arg)).is_floating()) {
        return;
    }
    for arg in args {
        let own = operands.type_of(arg);
        if base_type(&own).is_decimal() {
            operands
                .convert(arg, &coerced_type_with_base_type_only(&own, &DataType::Float64, None));
        }
    }
}
