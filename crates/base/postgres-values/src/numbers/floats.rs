//! Operators and functions on floats, for which overflow and underflow are errors.

use std::f64::consts::PI;

use super::{check_logarithm, complex_power, narrow, negative_root, zero_to_negative_power};
use crate::order::compare_floats;
use crate::routines::{Family, Signatures};
use crate::{Call, Error, Pattern as P, Result, SqlState, Type, Value};

const DEGREE: f64 = PI / 180.0;

const UNARY: Signatures = &[&[P::FLOAT8; 2]];
const BINARY: Signatures = &[&[P::FLOAT8; 3]];
const PREFIX: Signatures = &[&[P::FLOAT4; 2], &[P::FLOAT8; 2]];
const MIXED: Signatures = &[
    &[P::FLOAT4, P::FLOAT4, P::FLOAT4],
    &[P::FLOAT4, P::FLOAT8, P::FLOAT8],
    &[P::FLOAT8, P::FLOAT4, P::FLOAT8],
    &[P::FLOAT8, P::FLOAT8, P::FLOAT8],
];

pub(crate) const FAMILIES: &[Family] = &[
    Family::scalar("+", MIXED, |call| add(call.float(0)?, call.float(1)?, call.result)),
    Family::scalar("-", MIXED, |call| add(call.float(0)?, -call.float(1)?, call.result)),
    Family::scalar("*", MIXED, |call| multiply(call.float(0)?, call.float(1)?, call.result)),
    Family::scalar("/", MIXED, |call| divide(call.float(0)?, call.float(1)?, call.result)),
    Family::scalar("+", PREFIX, |call| call.value(0).cloned()),
    Family::scalar("-", PREFIX, |call| unary(call, |x| -x)),
    Family::scalar("@ abs", PREFIX, |call| unary(call, f64::abs)),
    Family::scalar("round", UNARY, |call| unary(call, f64::round_ties_even)),
    Family::scalar("trunc", UNARY, |call| unary(call, f64::trunc)),
    Family::scalar("floor", UNARY, |call| unary(call, f64::floor)),
    Family::scalar("ceil ceiling", UNARY, |call| unary(call, f64::ceil)),
    Family::scalar("sign", UNARY, |call| unary(call, |x| f64::from(x > 0.0) - f64::from(x < 0.0))),
    Family::scalar("^ pow power", BINARY, power),
    Family::scalar("|/ sqrt", UNARY, |call| unary(call, f64::sqrt).map_err(|_| negative_root())),
    Family::scalar("||/ cbrt", UNARY, |call| unary(call, f64::cbrt)),
    Family::scalar("exp", UNARY, |call| fit(call.float(0)?.exp(), &[call.float(0)?], call.result)),
    Family::scalar("ln", UNARY, |call| logarithm(call, f64::ln)),
    Family::scalar("log log10", UNARY, |call| logarithm(call, f64::log10)),
    Family::scalar("pi", &[&[P::FLOAT8]], |_| Ok(PI.into())),
    Family::scalar("degrees", UNARY, |call| divide(call.float(0)?, DEGREE, call.result)),
    Family::scalar("radians", UNARY, |call| multiply(call.float(0)?, DEGREE, call.result)),
    Family::scalar("sin", UNARY, |call| unary(call, f64::sin)),
    Family::scalar("cos", UNARY, |call| unary(call, f64::cos)),
    Family::scalar("tan", UNARY, |call| unary(call, f64::tan)),
    Family::scalar("cot", UNARY, |call| unary(call, |x| 1.0 / x.tan())),
    Family::scalar("asin", UNARY, |call| unary(call, f64::asin)),
    Family::scalar("acos", UNARY, |call| unary(call, f64::acos)),
    Family::scalar("atan", UNARY, |call| unary(call, f64::atan)),
    Family::scalar("atan2", BINARY, |call| Ok(call.float(0)?.atan2(call.float(1)?).into())),
    Family::scalar("sinh", UNARY, |call| unary(call, f64::sinh)),
    Family::scalar("cosh", UNARY, |call| unary(call, f64::cosh)),
    Family::scalar("tanh", UNARY, |call| unary(call, f64::tanh)),
    Family::scalar("asinh", UNARY, |call| unary(call, libm::asinh)),
    Family::scalar("acosh", UNARY, |call| {
        unary(call, |x| if x < 1.0 { f64::NAN } else { libm::acosh(x) })
    }),
    Family::scalar("atanh", UNARY, |call| unary(call, libm::atanh)),
];

pub(crate) fn add(left: f64, right: f64, ty: Type) -> Result<Value> {
    let sum = left + right;
    // A sum cannot underflow.
    if sum == 0.0 { Ok(sum.into()) } else { fit(sum, &[left, right], ty) }
}

fn multiply(left: f64, right: f64, ty: Type) -> Result<Value> {
    fit(left * right, &[left, right], ty)
}

fn divide(dividend: f64, divisor: f64, ty: Type) -> Result<Value> {
    if divisor == 0.0 && !dividend.is_nan() {
        return Err(Error::division_by_zero());
    }
    fit(dividend / divisor, &[dividend, divisor], ty)
}

fn power(call: &Call<'_>) -> Result<Value> {
    let base = call.float(0)?;
    let exponent = call.float(1)?;
    if base == 0.0 && exponent < 0.0 {
        return Err(zero_to_negative_power());
    }
    if base < 0.0 && exponent.floor() < exponent {
        return Err(complex_power());
    }
    fit(base.powf(exponent), &[base, exponent], call.result)
}

fn logarithm(call: &Call<'_>, function: fn(f64) -> f64) -> Result<Value> {
    check_logarithm(compare_floats(call.float(0)?, 0.0))?;
    unary(call, function)
}

/// Applies a function that returns NaN outside its domain.
fn unary(call: &Call<'_>, function: fn(f64) -> f64) -> Result<Value> {
    let argument = call.float(0)?;
    let result = function(argument);
    if result.is_nan() && !argument.is_nan() {
        return Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "input is out of range"));
    }
    Ok(result.into())
}

/// Rounds a result to its type. Fails if it is zero or infinite although no operand is either.
pub(crate) fn fit(result: f64, operands: &[f64], ty: Type) -> Result<Value> {
    let result = if ty == Type::FLOAT4 { narrow(result).into() } else { result };
    let is_extreme = |number: &f64| *number == 0.0 || number.is_infinite();
    if is_extreme(&result) && !operands.iter().any(is_extreme) {
        return Err(out_of_range(if result == 0.0 { "underflow" } else { "overflow" }));
    }
    Ok(result.into())
}

pub(crate) fn out_of_range(cause: &str) -> Error {
    Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, format!("value out of range: {cause}"))
}
