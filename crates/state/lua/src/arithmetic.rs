//! The operators `%` and `^`, with the same results on every platform.

use crate::{Dialect, number};

/// The largest whole exponent that is evaluated by multiplication.
const EXPONENT_MAX: u64 = 1024;
/// Within this factor of 1, the rounding error of a product is itself a normal number.
const MAGNITUDE_MAX: f64 = 1e280;

/// Rounds the product before subtracting it, as Lua does on x86-64.
pub(crate) fn modulo(dividend: f64, divisor: f64) -> f64 {
    dividend - libm::floor(dividend / divisor) * divisor
}

/// `libm` misses the nearest number for powers as common as `10^-5`, unlike the C library that
/// Redis uses. Whole exponents are therefore evaluated with twice the precision.
pub(crate) fn power(dialect: Dialect, base: f64, exponent: f64) -> f64 {
    let estimate = libm::pow(base, exponent);
    if dialect != Dialect::Legacy
        && let Some(exponent) = number::exact_integer(exponent)
        && (1..=EXPONENT_MAX).contains(&exponent.unsigned_abs())
        && (1.0 / MAGNITUDE_MAX..MAGNITUDE_MAX).contains(&estimate.abs())
    {
        return whole_power(base, exponent);
    }
    estimate
}

fn whole_power(base: f64, exponent: i64) -> f64 {
    let (count, mut result) = (exponent.unsigned_abs(), (base, 0.0));
    for bit in (0..count.ilog2()).rev() {
        result = multiply(result, result);
        if (count >> bit) & 1 == 1 {
            result = multiply(result, (base, 0.0));
        }
    }
    let (high, low) = result;
    if exponent > 0 {
        return high;
    }
    let inverse = 1.0 / high;
    inverse + inverse * (libm::fma(-inverse, high, 1.0) - inverse * low)
}

/// Multiplies two numbers, each given as its rounded value and the remainder.
fn multiply(left: (f64, f64), right: (f64, f64)) -> (f64, f64) {
    let product = left.0 * right.0;
    let error = libm::fma(left.0, right.0, -product) + (left.0 * right.1 + left.1 * right.0);
    let high = product + error;
    (high, error - (high - product))
}
