//! The exact values of numeric literals, which a plan holds only as floats.

use std::collections::HashMap;
use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{
    CastKind, DataType, ExactNumberInfo, Expr, Query, SetExpr, Statement, Value, VisitorMut,
};

use crate::walk::{visit_expressions, walk};

/// The decimal literals of a statement, by the bits of the floats that stand for them in its plan.
#[derive(Default)]
pub(crate) struct Numerals(HashMap<u64, ScalarValue>);

impl Numerals {
    /// Collects the literals, and adds casts to the statement where its plan would be ambiguous.
    pub(super) fn of(statement: &mut Statement) -> Self {
        let mut numerals = Self::default();
        let _ = visit_expressions(&*statement, |expr| {
            if let Some((bits, text)) = float_literal(expr)
                && let Some(decimal) = parse_decimal(&text)
            {
                numerals.0.entry(bits).or_insert(decimal);
            }
            ControlFlow::<()>::Continue(())
        });
        let _ = walk(statement, &mut numerals);
        numerals
    }

    /// Returns the decimal that was written, unless the literal is a float such as `1e3`.
    pub(super) fn decimal(&self, float: f64) -> Option<ScalarValue> {
        let written = |float: f64| self.0.get(&float.to_bits());
        written(float).cloned().or_else(|| written(-float)?.arithmetic_negate().ok())
    }
}

impl VisitorMut for Numerals {
    type Break = ();

    /// Gives a literal an explicit type if a different one rounds to the same float.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some((bits, text)) = float_literal(expr)
            && let decimal = parse_decimal(&text)
            && decimal.as_ref() != self.0.get(&bits)
        {
            *expr = match decimal {
                Some(ScalarValue::Decimal128(_, precision, scale)) => {
                    let digits = ExactNumberInfo::PrecisionAndScale(precision.into(), scale.into());
                    cast(Expr::value(Value::SingleQuotedString(text)), DataType::Decimal(digits))
                }
                _ => cast(expr.clone(), DataType::DoublePrecision),
            };
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        repeat_casts(&mut query.body);
        ControlFlow::Continue(())
    }
}

/// Repeats the explicit casts in `VALUES`. DataFusion casts each cell to its own choice of a common
/// type; with this, the outermost cast of a cell can be removed regardless of its origin.
fn repeat_casts(body: &mut SetExpr) {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            repeat_casts(left);
            repeat_casts(right);
        }
        SetExpr::Values(values) => {
            for cell in values.rows.iter_mut().flat_map(|row| &mut row.content) {
                let mut inner = &*cell;
                while let Expr::Nested(nested) = inner {
                    inner = nested;
                }
                if let Expr::Cast { data_type, .. } = inner {
                    *cell = cast(inner.clone(), data_type.clone());
                }
            }
        }
        _ => {}
    }
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, format: None }
}

/// Returns the bits and the digits of a literal that DataFusion reads as a float.
fn float_literal(expr: &Expr) -> Option<(u64, String)> {
    let Expr::Value(literal) = expr else { return None };
    let Value::Number(text, _) = &literal.value else { return None };
    let text = text.replace('_', "");
    let float = text.parse::<f64>().ok().filter(|_| text.parse::<i64>().is_err())?;
    Some((float.to_bits(), text))
}

/// Reads text as if it were a numeric literal.
pub(super) fn parse_number(text: &str) -> Option<ScalarValue> {
    let integer = text.parse::<i64>().ok().map(ScalarValue::from);
    integer.or_else(|| parse_decimal(text)).or_else(|| text.parse::<f64>().ok().map(Into::into))
}

/// Returns `None` if the text has an exponent or more than 38 digits.
fn parse_decimal(text: &str) -> Option<ScalarValue> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let places = fraction.trim_end_matches('0').len().max(fraction.len().min(1));
    let units: i128 = format!("{whole}{}", fraction.get(..places)?).parse().ok()?;
    let length = u8::try_from(units.unsigned_abs().checked_ilog10().unwrap_or(0) + 1).ok()?;
    let scale = i8::try_from(places).ok()?;
    let precision = length.max(scale.unsigned_abs());
    let decimal = ScalarValue::Decimal128(Some(units), precision, scale);
    (precision <= DECIMAL128_MAX_PRECISION).then_some(decimal)
}
