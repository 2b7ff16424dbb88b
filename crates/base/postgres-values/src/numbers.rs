//! Operators and functions on numbers, and the range checks that they share.

pub(crate) mod decimals;
pub(crate) mod floats;
pub(crate) mod integers;
pub(crate) mod ranges;

use std::cmp::Ordering;

use crate::{Error, Result, Scalar, SqlState, Type, Value};

/// Checks that a number fits an integer type or an OID.
pub(crate) fn integer(number: i128, ty: Type) -> Result<Value> {
    let fitted = match ty.scalar {
        Scalar::Int2 => i16::try_from(number).map(i64::from),
        Scalar::Int4 => i32::try_from(number).map(i64::from),
        Scalar::Oid => u32::try_from(number).map(i64::from),
        _ => i64::try_from(number),
    };
    fitted.map(Value::Int).map_err(|_| Error::out_of_range(ty))
}

/// Keeps the low bits that an integer type has, and extends their sign.
pub(crate) fn wrap(number: i64, ty: Type) -> i64 {
    let unused = 64 - 8 * ty.length().clamp(1, 8);
    (number << unused) >> unused
}

/// Drops the fraction, and saturates at the ends of `i64`.
#[expect(clippy::cast_possible_truncation, reason = "callers check the range")]
pub(crate) fn whole(number: f64) -> i64 {
    number as i64
}

#[expect(clippy::cast_possible_truncation, reason = "callers check the range")]
pub(crate) fn narrow(number: f64) -> f32 {
    number as f32
}

/// Fails unless the argument of a logarithm compares greater than zero.
pub(crate) fn check_logarithm(sign: Ordering) -> Result<()> {
    let message = match sign {
        Ordering::Less => "cannot take logarithm of a negative number",
        Ordering::Equal => "cannot take logarithm of zero",
        Ordering::Greater => return Ok(()),
    };
    Err(Error::new(SqlState::INVALID_ARGUMENT_FOR_LOGARITHM, message))
}

pub(crate) fn negative_root() -> Error {
    invalid_power("cannot take square root of a negative number")
}

pub(crate) fn zero_to_negative_power() -> Error {
    invalid_power("cannot raise zero to a negative power")
}

pub(crate) fn complex_power() -> Error {
    invalid_power("cannot raise a negative number to a fractional power")
}

fn invalid_power(message: &str) -> Error {
    Error::new(SqlState::INVALID_ARGUMENT_FOR_POWER_FUNCTION, message)
}
