//! Arithmetic on dates and intervals.

use std::mem::take;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, AsArray, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{
    DataType, DurationMicrosecondType, IntervalMonthDayNano, IntervalMonthDayNanoType,
    IntervalUnit, TimeUnit,
};
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err, internal_err, plan_err};
use datafusion::logical_expr::expr::{BinaryExpr, Case, Cast};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr, RawScalarExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionImplementation, ScalarUDF,
    Volatility, cast, create_udf,
};
use datafusion::physical_expr_common::datum;
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::operands::Operands;
use crate::corrections::instants::{CHOOSING, INSTANT};

pub(super) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
/// The type of the difference between two timestamps.
const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);
const DAY_MICROS: i128 = 86_400_000_000;
/// The length of a month when intervals are compared.
const MONTH_DAYS: i128 = 30;

static REPEAT: LazyLock<ScalarUDF> = LazyLock::new(|| product("repeat_interval", DataType::Int64));
static SCALE: LazyLock<ScalarUDF> = LazyLock::new(|| product("scale_interval", DataType::Float64));
static LENGTH: LazyLock<ScalarUDF> = LazyLock::new(|| {
    create_udf("interval_length", vec![INTERVAL], DURATION, Volatility::Immutable, Arc::new(length))
});

/// Returns the function of this name that multiplies or measures an interval.
pub(super) fn named(name: &str) -> Option<ScalarUDF> {
    [&*REPEAT, &*SCALE, &*LENGTH].into_iter().find(|function| function.name() == name).cloned()
}

/// Converts the operands of expressions that DataFusion would reject before it has a plan.
#[derive(Debug)]
pub(super) struct PlanOperands;

impl ExprPlanner for PlanOperands {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let op = match expr.op {
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply => Operator::Multiply,
            BinaryOperator::Divide => Operator::Divide,
            BinaryOperator::Eq | BinaryOperator::NotEq => {
                let operands = Operands { schema, declares_decimals: true };
                operands.read_booleans(&mut [&mut expr.left, &mut expr.right]);
                return Ok(PlannerResult::Original(expr));
            }
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(match arithmetic(&mut expr.left, op, &mut expr.right, schema) {
            Some(replacement) => PlannerResult::Planned(replacement),
            None => PlannerResult::Original(expr),
        })
    }

    fn plan_scalar(
        &self,
        mut call: RawScalarExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        let operands = Operands { schema, declares_decimals: true };
        let is_date = |arg: &Expr| {
            matches!(operands.type_of(arg), DataType::Date32 | DataType::Timestamp(..))
        };
        if CHOOSING.contains(&call.func.name()) && call.args.iter().any(is_date) {
            operands.unify(&mut Vec::from_iter(&mut call.args))?;
        }
        Ok(PlannerResult::Original(call))
    }
}

/// Converts the operands of an operation on a date or an interval. If DataFusion does not have the
/// operation, takes the operands and returns an expression to use instead.
pub(super) fn arithmetic(
    left: &mut Expr,
    op: Operator,
    right: &mut Expr,
    schema: &DFSchema,
) -> Option<Expr> {
    use DataType::{Date32, Duration, Float64, Int64, Interval, Time64, Timestamp};
    use Operator::{Divide, Minus, Multiply, Plus};
    let of_right = right.get_type(schema).ok()?;
    // Finding the type of each left operand in a long chain of numbers would take quadratic time.
    let follows_product = matches!(left, Expr::BinaryExpr(BinaryExpr { op: Multiply, .. }));
    if !of_right.is_temporal() && (matches!(op, Plus | Minus) || follows_product) {
        return None;
    }
    let of_left = left.get_type(schema).ok()?;
    match ((left, of_left), op, (right, of_right)) {
        ((interval, Interval(_) | Duration(_)), Multiply, (factor, number))
        | ((factor, number), Multiply, (interval, Interval(_) | Duration(_)))
            if number.is_numeric() || number.is_null() =>
        {
            let (function, of_factor) =
                if number.is_integer() { (&REPEAT, Int64) } else { (&SCALE, Float64) };
            let interval = take(interval).cast_to(&INTERVAL, schema).ok()?;
            return Some(function.call(vec![interval, cast(take(factor), of_factor)]));
        }
        ((interval, Interval(_) | Duration(_)), Divide, (divisor, number))
            if number.is_numeric() =>
        {
            *interval = cast(take(interval), INTERVAL);
            *divisor = cast(take(divisor), Float64);
        }
        ((zoned, Timestamp(_, Some(_))), Minus, (plain, Timestamp(_, None) | Date32))
        | ((plain, Timestamp(_, None) | Date32), Minus, (zoned, Timestamp(_, Some(_)))) => {
            *zoned = cast(take(zoned), INSTANT);
            *plain = cast(take(plain), INSTANT);
        }
        ((date, Date32), Plus | Minus, (time, Time64(unit)))
        | ((time, Time64(unit)), Plus, (date, Date32)) => {
            *date = cast(take(date), INSTANT);
            *time = cast(cast(cast(take(time), Int64), Duration(unit)), DURATION);
        }
        ((date, Date32), Plus | Minus, (other, Interval(_) | Duration(_) | Timestamp(..)))
        | ((other, Interval(_) | Duration(_) | Timestamp(..)), Plus | Minus, (date, Date32))
            if !is_whole_days(other) =>
        {
            *date = cast(take(date), INSTANT);
        }
        _ => {}
    }
    None
}

/// Whether an expression is an interval that has no time of day in any row.
fn is_whole_days(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => match value.cast_to(&INTERVAL) {
            Ok(ScalarValue::IntervalMonthDayNano(it)) => it.is_none_or(|it| it.nanoseconds == 0),
            _ => false,
        },
        Expr::Cast(Cast { expr, field }) => *field.data_type() == INTERVAL && is_whole_days(expr),
        Expr::Negative(inner) => is_whole_days(inner),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus | Operator::Minus, right }) => {
            is_whole_days(left) && is_whole_days(right)
        }
        Expr::Case(Case { when_then_expr, else_expr, .. }) => {
            when_then_expr.iter().map(|(_, then)| then).chain(else_expr).all(|it| is_whole_days(it))
        }
        Expr::ScalarFunction(call) => {
            call.func.name() == REPEAT.name() && call.args.first().is_some_and(is_whole_days)
        }
        _ => false,
    }
}

/// Rejects a pattern for `to_char` in PostgreSQL's notation, which would be returned as it is.
pub(super) fn check_pattern(pattern: &Expr) -> Result<()> {
    let text = pattern.as_literal().and_then(|it| it.try_as_str().flatten()).unwrap_or_default();
    // The two names are the formats of a duration.
    if text.contains('%') || matches!(text, "" | "pretty" | "ISO8601") {
        return Ok(());
    }
    plan_err!("the pattern '{text}' has no % field; to_char takes one such as '%Y-%m-%d %H:%M:%S'")
}

/// The function that multiplies an interval by a number of this type.
fn product(name: &str, factor: DataType) -> ScalarUDF {
    let multiply = |args: &[ColumnarValue]| match args {
        [interval, factor] => datum::apply(interval, factor, numeric::mul),
        _ => internal_err!("a product has two factors"),
    };
    create_udf(name, vec![INTERVAL, factor], INTERVAL, Volatility::Immutable, Arc::new(multiply))
}

pub(super) const fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

/// Replaces an interval, or its text, with its length. Arrow compares months, days and nanoseconds
/// in turn, so it finds 36 hours shorter than one day.
pub(super) fn measure(expr: &mut Expr, schema: &DFSchema) {
    if matches!(expr.get_type(schema), Ok(DataType::Interval(_) | DataType::Utf8)) {
        *expr = LENGTH.call(vec![cast(take(expr), INTERVAL)]);
    }
}

fn length(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [intervals] = args else { return internal_err!("interval_length takes one argument") };
    let intervals = intervals.to_array(1)?;
    let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
    let lengths = intervals.try_unary::<_, DurationMicrosecondType, _>(|interval| {
        i64::try_from(micros(interval)).or_else(|_| exec_err!("an interval is too long to compare"))
    })?;
    Ok(ColumnarValue::Array(Arc::new(lengths)))
}

/// `greatest` or `least` of `count` intervals, by their length.
pub(super) fn extreme(is_greatest: bool, count: usize) -> ScalarUDF {
    // Two calls are equal only if they share the implementation.
    static LONGEST: LazyLock<ScalarFunctionImplementation> = LazyLock::new(|| choose(1));
    static SHORTEST: LazyLock<ScalarFunctionImplementation> = LazyLock::new(|| choose(-1));
    let (name, choose) = if is_greatest { ("longest", &LONGEST) } else { ("shortest", &SHORTEST) };
    create_udf(name, vec![INTERVAL; count], INTERVAL, Volatility::Immutable, Arc::clone(choose))
}

fn choose(sign: i128) -> ScalarFunctionImplementation {
    Arc::new(move |args: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(args)?;
        let chosen = (0..arrays.first().map_or(0, Array::len)).map(|row| {
            let known = arrays.iter().filter(|array| array.is_valid(row));
            let known = known.map(|it| it.as_primitive::<IntervalMonthDayNanoType>().value(row));
            known.max_by_key(|interval| sign * micros(*interval))
        });
        Ok(ColumnarValue::Array(Arc::new(chosen.collect::<IntervalMonthDayNanoArray>())))
    })
}

fn micros(interval: IntervalMonthDayNano) -> i128 {
    let days = i128::from(interval.months) * MONTH_DAYS + i128::from(interval.days);
    days * DAY_MICROS + i128::from(interval.nanoseconds / 1_000)
}
