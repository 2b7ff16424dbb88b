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
use datafusion::logical_expr::expr::{Cast, ScalarFunction, TryCast};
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

pub(crate) const fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

const fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Functions that return one of their arguments, or compare them.
pub(crate) const CHOOSING: [&str; 6] = ["coalesce", "greatest", "ifnull", "least", "nullif", "nvl"];
