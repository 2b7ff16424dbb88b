//! Roots, logarithms and powers.
//!
//! The scale of a result is visible to clients, so each function estimates the result's size as
//! coarsely as PostgreSQL does. The digits themselves come from series in binary fixed point.

use std::f64::consts::LN_10;

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{Pow, ToPrimitive};

use super::arithmetic::{INEXACT_SCALE_MAX, Rounding, inexact_scale, nearest};
use super::{Numeric, big_power, overflow};
use crate::limits::{NUMERIC_INTEGER_DIGITS_MAX, SERIES_DIGITS_MAX};
use crate::numbers::{
    check_logarithm, complex_power, negative_root, whole, zero_to_negative_power,
};
use crate::{Error, Result, SqlState};

#[expect(clippy::approx_constant, reason = "the rounding decides the scales of some results")]
const LOG10_E: f64 = 0.434_294_481_903_252;
/// A power whose natural logarithm reaches this size overflows, or is zero.
const LOGARITHM_MAX: f64 = 6000.0;
/// The size up to which an integer power is computed exactly, and then rounded.
const EXACT_POWER_BITS_MAX: u64 = 1 << 19;
/// Extra digits that keep the errors of intermediate results from reaching the final one.
const GUARD_DIGITS: i64 = 20;

impl Numeric {
    pub(crate) fn sqrt(&self) -> Result<Self> {
        self.sqrt_at(inexact_scale(2 * self.weight() + 1, self.scale()))
    }

    pub(crate) fn sqrt_at(&self, scale: i64) -> Result<Self> {
        if self.is_negative() {
            return Err(negative_root());
        }
        if !self.is_finite() {
            return Ok(self.clone());
        }
        Self::from_big(self.big_at(2 * (scale + 1)).sqrt(), scale + 1)?.round(scale)
    }

    pub(crate) fn exp(&self) -> Result<Self> {
        if !self.is_finite() {
            return Ok(if self.is_negative() { Self::ZERO } else { self.clone() });
        }
        let estimate = self.approximate();
        if estimate.abs() >= LOGARITHM_MAX {
            return beyond_range(estimate);
        }
        self.exp_at(inexact_scale(whole(estimate * LOG10_E), self.scale()))
    }

    pub(crate) fn ln(&self) -> Result<Self> {
        check_logarithm(self.cmp(&Self::ZERO))?;
        if !self.is_finite() {
            return Ok(self.clone());
        }
        self.ln_at(inexact_scale(self.ln_exponent()?, self.scale()))
    }

    pub(crate) fn log(&self, base: &Self) -> Result<Self> {
        if self.is_nan() || base.is_nan() {
            return Ok(Self::NAN);
        }
        check_logarithm(self.min(base).cmp(&Self::ZERO))?;
        if !self.is_finite() || !base.is_finite() {
            return self.divided_by(base);
        }
        let base_exponent = base.ln_exponent()?;
        let exponent = self.ln_exponent()? - base_exponent;
        let scale = inexact_scale(exponent, self.scale().max(base.scale()));
        let working = scale + exponent.max(0) - base_exponent + GUARD_DIGITS;
        self.ln_at(working)?.quotient(&base.ln_at(working)?, scale, Rounding::Nearest)
    }

    pub(crate) fn power(&self, exponent: &Self) -> Result<Self> {
        if self.is_nan() || exponent.is_nan() {
            return Ok(if exponent.is_zero() || *self == Self::ONE {
                Self::ONE
            } else {
                Self::NAN
            });
        }
        if self.is_zero() && exponent.is_negative() {
            return Err(zero_to_negative_power());
        }
        if self.is_negative() {
            if exponent.min_scale() > 0 {
                return Err(complex_power());
            }
            let power = self.abs().power(exponent)?;
            return Ok(if exponent.big_at(0).bit(0) { power.negated() } else { power });
        }
        if !self.is_finite() || !exponent.is_finite() {
            if exponent.is_zero() || *self == Self::ONE {
                return Ok(Self::ONE);
            }
            let shrinks = (*self > Self::ONE) == exponent.is_negative();
            return Ok(if shrinks { Self::ZERO } else { Self::INFINITY });
        }
        let operand_scale = self.scale().max(exponent.scale());
        if let Some(count) = exponent.to_mantissa(0).and_then(|count| count.try_into().ok()) {
            return self.integer_power(count, operand_scale);
        }
        if self.is_zero() {
            return Self::ZERO.round(inexact_scale(0, 0));
        }
        let coarse = 8 - self.ln_exponent()?;
        let logarithm = self.ln_at(coarse)?.times(exponent)?.round(coarse)?.approximate();
        if logarithm.abs() >= LOGARITHM_MAX {
            return beyond_range(logarithm);
        }
        self.series_power(exponent, whole(logarithm * LOG10_E), operand_scale)
    }

    fn integer_power(&self, count: i32, operand_scale: i64) -> Result<Self> {
        if self.is_zero() || count == 0 {
            return Self::from(i64::from(count == 0)).round(inexact_scale(0, operand_scale));
        }
        let estimate = f64::from(count) * self.approximate_log10();
        let digits = whole(estimate);
        if !(-INEXACT_SCALE_MAX - 1..=NUMERIC_INTEGER_DIGITS_MAX).contains(&digits) {
            return beyond_range(estimate);
        }
        let base_scale = self.min_scale();
        let base = self.big_at(base_scale);
        let factors = u64::from(count.unsigned_abs());
        if base.bits() * factors > EXACT_POWER_BITS_MAX {
            return self.series_power(&Self::from(i64::from(count)), digits, operand_scale);
        }
        let scale = inexact_scale(digits, operand_scale);
        let shift = scale - base_scale * i64::from(count);
        let power = Pow::pow(base, factors);
        let mantissa = if count > 0 {
            nearest(power * big_power(shift), &big_power(-shift))
        } else {
            nearest(big_power(shift), &power)
        };
        Self::from_big(mantissa, scale)
    }

    /// The power of a positive number, which has about `digits` before its decimal point.
    fn series_power(&self, exponent: &Self, digits: i64, operand_scale: i64) -> Result<Self> {
        let scale = inexact_scale(digits, operand_scale);
        let working = scale + digits.max(0) + exponent.exponent().max(0) + GUARD_DIGITS;
        self.ln_at(working)?.times(exponent)?.exp_at(scale)
    }

    /// An estimate of the decimal exponent of a positive number's natural logarithm.
    fn ln_exponent(&self) -> Result<i64> {
        let distance = self.minus(&Self::ONE)?;
        if distance.abs() <= Self::new(1, 1) {
            return Ok(distance.exponent());
        }
        let leading = self.truncate(4 - 4 * self.weight())?;
        Ok(whole((leading.approximate_log10() * LN_10).abs().log10()))
    }

    fn approximate_log10(&self) -> f64 {
        let first = -4 * self.weight();
        let mut scale = first + 12;
        while scale > first && self.truncate(scale - 4).is_ok_and(|leading| leading == *self) {
            scale -= 4;
        }
        self.big_at(scale).to_f64().unwrap_or(1.0).log10() - scale as f64
    }

    fn ln_at(&self, scale: i64) -> Result<Self> {
        let bits = fraction_bits(scale)?;
        let numerator = self.big();
        let denominator = big_power(self.scale());
        let doublings = numerator.bits().cast_signed() - denominator.bits().cast_signed();
        let reduced = (numerator << (bits + (-doublings).max(0).unsigned_abs()))
            / (denominator << doublings.max(0).unsigned_abs());
        let ln_2 = ln_near_one(&(BigInt::from(2) << bits), bits);
        from_fixed(ln_near_one(&reduced, bits) + ln_2 * BigInt::from(doublings), bits, scale)
    }

    /// Sums the Taylor series of a tiny fraction of the number, and squares the sum repeatedly.
    fn exp_at(&self, scale: i64) -> Result<Self> {
        const SQUARINGS: u64 = 20;
        let bits = fraction_bits(scale.saturating_add(whole(self.approximate() * LOG10_E).max(0)))?;
        let fraction = (self.big() << (bits - SQUARINGS)) / big_power(self.scale());
        let mut term = BigInt::from(1) << bits;
        let mut sum = BigInt::ZERO;
        let mut index = 0_u32;
        while term.bits() > 0 {
            sum += &term;
            index += 1;
            term = ((term * &fraction) >> bits) / index;
        }
        for _ in 0..SQUARINGS {
            sum = (&sum * &sum) >> bits;
        }
        from_fixed(sum, bits, scale)
    }
}

/// Computes `ln(x) = 2 atanh((x - 1) / (x + 1))` for a number between 1/2 and 2.
fn ln_near_one(number: &BigInt, bits: u64) -> BigInt {
    let one = BigInt::from(1) << bits;
    let mut power = ((number - &one) << bits) / (number + &one);
    let square = (&power * &power) >> bits;
    let mut sum = BigInt::ZERO;
    let mut index = 1_u32;
    // A shift rounds down, so negative powers end at -1 instead of 0.
    while power.bits() > 1 {
        sum += &power / index;
        index += 2;
        power = (power * &square) >> bits;
    }
    sum << 1_u64
}

fn fraction_bits(digits: i64) -> Result<u64> {
    if digits > SERIES_DIGITS_MAX {
        let message = format!("a logarithm or a power needs more than {SERIES_DIGITS_MAX} digits");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    Ok((digits + GUARD_DIGITS).unsigned_abs() * 10 / 3)
}

fn from_fixed(number: BigInt, bits: u64, scale: i64) -> Result<Numeric> {
    Numeric::from_big(nearest(number * big_power(scale), &(BigInt::from(1) << bits)), scale)
}

fn beyond_range(logarithm: f64) -> Result<Numeric> {
    if logarithm > 0.0 { Err(overflow()) } else { Numeric::ZERO.round(INEXACT_SCALE_MAX) }
}
