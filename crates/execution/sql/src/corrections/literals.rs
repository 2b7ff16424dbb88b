//! Exact arithmetic on decimal literals, below feature level 14. From that level on, `typing`
//! takes its place.
//!
//! DataFusion reads `0.06` as a float, so `0.06 + 0.01` is not the float that `0.07` stands for,
//! and a comparison with it misses rows. Here such expressions are computed in decimal, and only
//! the result is rounded. The result is still a float, so the types of queries do not change.

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::BinaryExpr;
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{Expr, Operator, lit};

/// A literal whose last digit is further from the decimal point than this is not used as a decimal.
const DECIMAL_EXPONENT_MAX: i32 = 20;

/// Replaces the sum, difference or product of two numeric literals with its result, unless both are
/// integers.
#[derive(Debug)]
pub(crate) struct FoldDecimals;

impl FunctionRewrite for FoldDecimals {
    fn name(&self) -> &str {
        "fold_decimals"
    }

    fn rewrite(&self, expr: Expr, _: &DFSchema, _: &ConfigOptions) -> Result<Transformed<Expr>> {
        Ok(match folded(&expr) {
            Some(result) => Transformed::yes(lit(result)),
            None => Transformed::no(expr),
        })
    }
}

/// Returns `None` for other expressions, and if the exact result has more than 38 digits.
pub(crate) fn folded(expr: &Expr) -> Option<f64> {
    let is_float = |side: &Expr| matches!(side, Expr::Literal(ScalarValue::Float64(_), _));
    let (left, operator, right) = match expr {
        Expr::Negative(inner) => match **inner {
            Expr::Literal(ScalarValue::Float64(number), _) => return number.map(|number| -number),
            _ => return None,
        },
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_float(left) || is_float(right) => {
            (Decimal::of(left)?, op, Decimal::of(right)?)
        }
        _ => return None,
    };
    let lower = left.exponent.min(right.exponent);
    let (digits, exponent) = match operator {
        Operator::Plus => (left.digits_at(lower)?.checked_add(right.digits_at(lower)?)?, lower),
        Operator::Minus => (left.digits_at(lower)?.checked_sub(right.digits_at(lower)?)?, lower),
        Operator::Multiply => {
            (left.digits.checked_mul(right.digits)?, left.exponent + right.exponent)
        }
        _ => return None,
    };
    format!("{digits}e{exponent}").parse().ok()
}

/// Returns the decimal that a float literal stands for, unless it is very large or very small.
pub(crate) fn as_decimal(literal: &Expr) -> Option<ScalarValue> {
    let number = Decimal::of(literal).filter(|it| it.exponent.abs() <= DECIMAL_EXPONENT_MAX)?;
    let scale = (-number.exponent).max(0);
    let digits = number.digits_at(-scale)?;
    let length = digits.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
    let precision = u8::try_from(length.max(scale.cast_unsigned())).ok()?;
    Some(ScalarValue::Decimal128(Some(digits), precision, scale.try_into().ok()?))
}

/// The number `digits * 10^exponent`.
#[derive(Clone, Copy)]
struct Decimal {
    digits: i128,
    exponent: i32,
}

impl Decimal {
    /// The value of a literal. A float stands for the shortest decimal that rounds to it, which is
    /// the one that was written if that has at most 15 significant digits.
    fn of(expr: &Expr) -> Option<Self> {
        match expr {
            Expr::Literal(ScalarValue::Int64(Some(number)), _) => {
                Some(Self { digits: i128::from(*number), exponent: 0 })
            }
            Expr::Literal(ScalarValue::Float64(Some(number)), _) => {
                let text = format!("{number:e}");
                let (significand, exponent) = text.split_once('e')?;
                let (whole, fraction) = significand.split_once('.').unwrap_or((significand, ""));
                Some(Self {
                    digits: format!("{whole}{fraction}").parse().ok()?,
                    exponent: exponent.parse::<i32>().ok()? - i32::try_from(fraction.len()).ok()?,
                })
            }
            _ => None,
        }
    }

    /// The digits of the same number with a lower exponent.
    fn digits_at(self, exponent: i32) -> Option<i128> {
        let shift = u32::try_from(self.exponent - exponent).ok()?;
        self.digits.checked_mul(10_i128.checked_pow(shift)?)
    }
}
