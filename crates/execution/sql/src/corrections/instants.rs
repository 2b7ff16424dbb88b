//! Keeps timestamps in microseconds, which have a range of 290,000 years.
//!
//! DataFusion uses nanoseconds for `now()` and for timestamps parsed from text, and converts any
//! value that is compared with them. The range of nanoseconds ends in 2262, so `9999-12-31`, which
//! often means "no end", could not be represented.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::datetime::{to_timestamp_micros, to_timestamp_seconds};
use datafusion::logical_expr::expr::{
    Between, BinaryExpr, Case, Cast, InList, ScalarFunction, TryCast,
};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{Expr, ExprSchemable, Operator, ScalarUDF, cast, try_cast};

use crate::corrections::truncate::date_trunc;

/// Microseconds, without a zone: UTC.
pub(crate) const INSTANT: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// Replaces nanosecond timestamps with microsecond timestamps.
#[derive(Debug)]
pub(crate) struct KeepInstants {
    /// DataFusion's `to_timestamp_micros` and `to_timestamp_seconds`.
    of_text: Arc<ScalarUDF>,
    of_seconds: Arc<ScalarUDF>,
    /// `date_trunc` of microseconds.
    truncate: Arc<ScalarUDF>,
}

impl KeepInstants {
    pub(crate) fn new(options: &ConfigOptions) -> Self {
        Self {
            of_text: to_timestamp_micros(options),
            of_seconds: to_timestamp_seconds(options),
            truncate: date_trunc(),
        }
    }

    /// Rewrites a call or a cast that would return nanoseconds.
    pub(crate) fn in_microseconds(
        &self,
        expr: Expr,
        schema: &DFSchema,
    ) -> Result<Transformed<Expr>> {
        const NANOS: TimeUnit = TimeUnit::Nanosecond;
        let instant_or_text = |expr: Expr| match expr.get_type(schema) {
            Ok(DataType::Date32) => cast(expr, INSTANT),
            _ => expr,
        };
        Ok(match expr {
            Expr::ScalarFunction(call) if matches!(call.func.name(), "now" | "to_timestamp") => {
                Transformed::yes(self.of_call(call, schema)?)
            }
            Expr::ScalarFunction(call)
                if call.func.name() == "date_trunc"
                    && matches!(
                        call.args.get(1).map(|of| of.get_type(schema)),
                        Some(Ok(INSTANT | DataType::Date32))
                    ) =>
            {
                Transformed::yes(
                    self.truncate.call(call.args.into_iter().map(instant_or_text).collect()),
                )
            }
            Expr::Cast(Cast { expr, field })
                if matches!(field.data_type(), DataType::Timestamp(NANOS, None)) =>
            {
                Transformed::yes(cast(*expr, INSTANT))
            }
            Expr::TryCast(TryCast { expr, field })
                if matches!(field.data_type(), DataType::Timestamp(NANOS, None)) =>
            {
                Transformed::yes(try_cast(*expr, INSTANT))
            }
            other => Transformed::no(other),
        })
    }

    /// Rewrites a call that returns a timestamp in nanoseconds.
    fn of_call(&self, call: ScalarFunction, schema: &DFSchema) -> Result<Expr> {
        let takes = call.args.first().map(|first| first.get_type(schema)).transpose()?;
        Ok(match (call.func.name(), takes) {
            ("to_timestamp", Some(text)) if is_text(&text) => self.of_text.call(call.args),
            ("to_timestamp", Some(number)) if number.is_integer() => {
                cast(self.of_seconds.call(call.args), INSTANT)
            }
            _ => cast(Expr::ScalarFunction(call), INSTANT),
        })
    }
}

/// Whether the expression is a timestamp, to which text and dates are converted for comparison.
fn is_instant(expr: &Expr, schema: &DFSchema) -> bool {
    matches!(expr.get_type(schema), Ok(DataType::Timestamp(..)))
}

pub(crate) const fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

const fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Casts text or a date to a timestamp, and leaves other types unchanged.
fn as_instant(expr: Expr, schema: &DFSchema) -> Expr {
    match expr.get_type(schema) {
        Ok(DataType::Date32 | DataType::Date64) => cast(expr, INSTANT),
        Ok(data_type) if is_text(&data_type) => cast(expr, INSTANT),
        _ => expr,
    }
}

/// Functions that return one of their arguments, or compare them.
pub(crate) const CHOOSING: [&str; 6] = ["coalesce", "greatest", "ifnull", "least", "nullif", "nvl"];

/// Casts the operands that `CASE` compares with a timestamp, and the results that are alternatives
/// to one.
fn of_case(mut case: Case, schema: &DFSchema) -> Transformed<Expr> {
    let is_any = |parts: &[&Expr]| parts.iter().any(|part| is_instant(part, schema));
    let mut compared: Vec<&Expr> = case.expr.iter().map(AsRef::as_ref).collect();
    let mut given: Vec<&Expr> = case.else_expr.iter().map(AsRef::as_ref).collect();
    if !compared.is_empty() {
        compared.extend(case.when_then_expr.iter().map(|(when, _)| when.as_ref()));
    }
    given.extend(case.when_then_expr.iter().map(|(_, then)| then.as_ref()));
    let (compares, gives) = (is_any(&compared), is_any(&given));
    if !compares && !gives {
        return Transformed::no(Expr::Case(case));
    }
    let made = |expr: Box<Expr>, is_one: bool| match is_one {
        true => Box::new(as_instant(*expr, schema)),
        false => expr,
    };
    case.expr = case.expr.map(|expr| made(expr, compares));
    case.else_expr = case.else_expr.map(|expr| made(expr, gives));
    let pairs = case.when_then_expr.into_iter();
    case.when_then_expr =
        pairs.map(|(when, then)| (made(when, compares), made(then, gives))).collect();
    Transformed::yes(Expr::Case(case))
}

/// Used below feature level 14, where `typing` does not convert the values that meet a timestamp.
impl FunctionRewrite for KeepInstants {
    fn name(&self) -> &str {
        "keep_instants"
    }

    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let instant = |expr: Expr| as_instant(expr, schema);
        Ok(match expr {
            Expr::ScalarFunction(mut call)
                if CHOOSING.contains(&call.func.name())
                    && call.args.iter().any(|arg| is_instant(arg, schema)) =>
            {
                call.args = call.args.into_iter().map(instant).collect();
                Transformed::yes(Expr::ScalarFunction(call))
            }
            Expr::Case(case) => of_case(case, schema),
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if is_comparison(op)
                    && (is_instant(&left, schema) || is_instant(&right, schema)) =>
            {
                let (left, right) = (Box::new(instant(*left)), Box::new(instant(*right)));
                Transformed::yes(Expr::BinaryExpr(BinaryExpr { left, op, right }))
            }
            Expr::Between(Between { expr, negated, low, high })
                if [&expr, &low, &high].iter().any(|part| is_instant(part, schema)) =>
            {
                let [expr, low, high] = [expr, low, high].map(|part| Box::new(instant(*part)));
                Transformed::yes(Expr::Between(Between { expr, negated, low, high }))
            }
            Expr::InList(InList { expr, list, negated }) if is_instant(&expr, schema) => {
                let list = list.into_iter().map(instant).collect();
                Transformed::yes(Expr::InList(InList { expr, list, negated }))
            }
            other => self.in_microseconds(other, schema)?,
        })
    }
}
