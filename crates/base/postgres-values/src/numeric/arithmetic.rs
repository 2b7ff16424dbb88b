//! Sums, products, quotients and rounding. Each tries 128 bits before it allocates.

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{Signed, ToPrimitive};

use super::{Form, Numeric, big_power, small_power};
use crate::limits::{GCD_DIGITS_MAX, NUMERIC_INTEGER_DIGITS_MAX, NUMERIC_SCALE_MAX};
use crate::{Error, Result, SqlState};

/// An inexact result has about this many significant digits, unless an operand has more.
const INEXACT_DIGITS: i64 = 16;
pub(super) const INEXACT_SCALE_MAX: i64 = 1000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rounding {
    /// Halves go away from zero.
    Nearest,
    TowardZero,
}

impl Numeric {
    /// The number with the opposite sign.
    pub fn negated(&self) -> Self {
        match self.0 {
            Form::Small { mantissa, scale } if mantissa != i128::MIN => Self::new(-mantissa, scale),
            Form::Small { scale, .. } | Form::Large { scale, .. } => {
                Self::from_valid(-self.big(), scale)
            }
            Form::Infinite { is_negative } => Self::infinite(!is_negative),
            Form::NaN => Self::NAN,
        }
    }

    /// The absolute value.
    pub fn abs(&self) -> Self {
        if self.is_negative() { self.negated() } else { self.clone() }
    }

    /// The exact sum. Fails on overflow.
    pub fn plus(&self, other: &Self) -> Result<Self> {
        let scale = self.scale().max(other.scale());
        if let (Some(left), Some(right)) = (self.small_at(scale), other.small_at(scale))
            && let Some(sum) = left.checked_add(right)
        {
            return Self::from_small(sum, scale);
        }
        match (self.is_finite(), other.is_finite()) {
            (true, true) => Self::from_big(self.big_at(scale) + other.big_at(scale), scale),
            (true, false) => Ok(other.clone()),
            (false, false) if self != other => Ok(Self::NAN),
            (false, _) => Ok(self.clone()),
        }
    }

    /// The exact difference. Fails on overflow.
    pub fn minus(&self, other: &Self) -> Result<Self> {
        self.plus(&other.negated())
    }

    /// The product, which is exact up to the greatest scale. Fails on overflow.
    pub fn times(&self, other: &Self) -> Result<Self> {
        let scale = self.scale() + other.scale();
        if let (Some(left), Some(right)) = (self.small(), other.small())
            && let Some(product) = left.checked_mul(right)
            && scale <= NUMERIC_SCALE_MAX
        {
            return Self::from_small(product, scale);
        }
        if self.is_finite() && other.is_finite() {
            let kept = scale.min(NUMERIC_SCALE_MAX);
            Self::from_big(nearest(self.big() * other.big(), &big_power(scale - kept)), kept)
        } else if self.is_nan() || other.is_nan() || self.is_zero() || other.is_zero() {
            Ok(Self::NAN)
        } else {
            Ok(Self::infinite(self.is_negative() != other.is_negative()))
        }
    }

    /// The quotient, at the scale that PostgreSQL chooses. Fails on overflow and for zero.
    pub fn divided_by(&self, divisor: &Self) -> Result<Self> {
        let borrow = i64::from(self.leading_group() <= divisor.leading_group());
        let weight = self.weight() - divisor.weight() - borrow;
        let scale = inexact_scale(4 * weight, self.scale().max(divisor.scale()));
        self.quotient(divisor, scale, Rounding::Nearest)
    }

    /// The quotient without its fraction.
    pub(crate) fn whole_quotient(&self, divisor: &Self) -> Result<Self> {
        self.quotient(divisor, 0, Rounding::TowardZero)
    }

    /// The remainder, which has the sign of the dividend.
    pub(crate) fn remainder(&self, divisor: &Self) -> Result<Self> {
        if self.is_finite() && !divisor.is_finite() && !divisor.is_nan() {
            return Ok(self.clone());
        }
        self.minus(&self.whole_quotient(divisor)?.times(divisor)?)
    }

    /// The greatest common divisor, at the greater of the two scales.
    pub(crate) fn gcd(&self, other: &Self) -> Result<Self> {
        if !self.is_finite() || !other.is_finite() {
            return Ok(Self::NAN);
        }
        let scale = self.scale().max(other.scale());
        if self.exponent().max(other.exponent()) + scale >= GCD_DIGITS_MAX {
            let message = format!("gcd and lcm take numbers of at most {GCD_DIGITS_MAX} digits");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let mut divisor = self.big_at(scale);
        let mut rest = other.big_at(scale);
        while rest.bits() > 0 {
            divisor %= &rest;
            std::mem::swap(&mut divisor, &mut rest);
        }
        Self::from_big(divisor.abs(), scale)
    }

    /// The least common multiple, at the greater of the two scales.
    pub(crate) fn lcm(&self, other: &Self) -> Result<Self> {
        let divisor = self.gcd(other)?;
        if divisor.is_zero() || divisor.is_nan() {
            return Ok(divisor);
        }
        self.whole_quotient(&divisor)?.times(other)?.abs().truncate(divisor.scale())
    }

    /// Rounds to `scale`, which may be negative. Halves go away from zero. Fails on overflow.
    pub fn round(&self, scale: i64) -> Result<Self> {
        self.rescale(scale, Rounding::Nearest)
    }

    /// Drops the digits beyond `scale`, which may be negative, or appends zeros.
    pub fn truncate(&self, scale: i64) -> Result<Self> {
        self.rescale(scale, Rounding::TowardZero)
    }

    pub(crate) fn floor(&self) -> Result<Self> {
        let whole = self.truncate(0)?;
        if whole > *self { whole.minus(&Self::ONE) } else { Ok(whole) }
    }

    /// Converts to `numeric(precision, scale)`.
    pub(crate) fn fit(&self, precision: i64, scale: i64) -> Result<Self> {
        let rounded = self.round(scale)?;
        let digits = precision - scale;
        if rounded.is_nan()
            || rounded.is_zero()
            || (rounded.is_finite() && rounded.exponent() < digits)
        {
            return Ok(rounded);
        }
        let error = Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow");
        Err(error.with_detail(format!(
            "The type numeric({precision},{scale}) holds absolute values below 10^{digits}."
        )))
    }

    fn rescale(&self, scale: i64, rounding: Rounding) -> Result<Self> {
        if scale == self.scale() {
            return Ok(self.clone());
        }
        let scale = scale.clamp(-NUMERIC_INTEGER_DIGITS_MAX - 1, NUMERIC_SCALE_MAX);
        self.quotient(&Self::ONE, scale, rounding)
    }

    pub(super) fn quotient(&self, divisor: &Self, scale: i64, rounding: Rounding) -> Result<Self> {
        if divisor.is_zero() && !self.is_nan() {
            return Err(Error::division_by_zero());
        }
        if !divisor.is_finite() {
            return Ok(if self.is_finite() && !divisor.is_nan() { Self::ZERO } else { Self::NAN });
        }
        if !self.is_finite() {
            return self.times(divisor);
        }
        let dividend_scale = self.scale().max(divisor.scale() + scale);
        let divisor_scale = dividend_scale - scale;
        if let (Some(left), Some(right)) =
            (self.small_at(dividend_scale), divisor.small_at(divisor_scale))
            && let Some(mut quotient) = left.checked_div(right)
        {
            let rest = (left - quotient * right).unsigned_abs();
            if rounding == Rounding::Nearest && 2 * rest >= right.unsigned_abs() {
                quotient += left.signum() * right.signum();
            }
            return Self::from_small(quotient, scale);
        }
        let left = self.big_at(dividend_scale);
        let right = divisor.big_at(divisor_scale);
        match rounding {
            Rounding::Nearest => Self::from_big(nearest(left, &right), scale),
            Rounding::TowardZero => Self::from_big(left / right, scale),
        }
    }

    pub(super) fn from_small(mantissa: i128, scale: i64) -> Result<Self> {
        match u16::try_from(scale) {
            Ok(narrow) if scale <= NUMERIC_SCALE_MAX => Ok(Self::new(mantissa, narrow)),
            _ => Self::from_big(mantissa.into(), scale),
        }
    }

    /// The first digit in base 10,000.
    fn leading_group(&self) -> i128 {
        let scale = -4 * self.weight();
        self.small_at(scale)
            .or_else(|| Some(self.small()? / small_power(self.scale() - scale)?))
            .or_else(|| self.big_at(scale).to_i128())
            .map_or(0, i128::abs)
    }
}

/// The scale of an inexact result, given an estimate of its decimal exponent.
pub(super) fn inexact_scale(exponent: i64, operand_scale: i64) -> i64 {
    (INEXACT_DIGITS - exponent).max(operand_scale).min(INEXACT_SCALE_MAX)
}

/// The integer that is nearest to a quotient. The divisor must not be zero.
pub(super) fn nearest(dividend: BigInt, divisor: &BigInt) -> BigInt {
    let half = divisor.abs() >> 1_u64;
    if dividend.is_negative() { (dividend - half) / divisor } else { (dividend + half) / divisor }
}
