//! Operators and functions on integers. They compute in 128 bits, and then check the range.

use super::{integer, wrap};
use crate::routines::{Family, Signatures};
use crate::{Call, Error, Pattern as P, Result, Value};

pub(crate) const UNARY: Signatures = &[&[P::INT2; 2], &[P::INT4; 2], &[P::INT8; 2]];
const BINARY: Signatures = &[&[P::INT2; 3], &[P::INT4; 3], &[P::INT8; 3]];
const WIDE: Signatures = &[&[P::INT4; 3], &[P::INT8; 3]];
const SHIFT: Signatures =
    &[&[P::INT2, P::INT4, P::INT2], &[P::INT4; 3], &[P::INT8, P::INT4, P::INT8]];
const MIXED: Signatures = &[
    &[P::INT2, P::INT2, P::INT2],
    &[P::INT2, P::INT4, P::INT4],
    &[P::INT2, P::INT8, P::INT8],
    &[P::INT4, P::INT2, P::INT4],
    &[P::INT4, P::INT4, P::INT4],
    &[P::INT4, P::INT8, P::INT8],
    &[P::INT8, P::INT2, P::INT8],
    &[P::INT8, P::INT4, P::INT8],
    &[P::INT8, P::INT8, P::INT8],
];

pub(crate) const FAMILIES: &[Family] = &[
    Family::scalar("+", MIXED, |call| binary(call, |a, b| a + b)),
    Family::scalar("-", MIXED, |call| binary(call, |a, b| a - b)),
    Family::scalar("*", MIXED, |call| binary(call, |a, b| a * b)),
    Family::scalar("/", MIXED, |call| divide(call, |a, b| a / b)),
    Family::scalar("% mod", BINARY, |call| divide(call, |a, b| a % b)),
    Family::scalar("&", BINARY, |call| binary(call, |a, b| a & b)),
    Family::scalar("|", BINARY, |call| binary(call, |a, b| a | b)),
    Family::scalar("#", BINARY, |call| binary(call, |a, b| a ^ b)),
    Family::scalar("<<", SHIFT, |call| shift(call, |a, b| a << b)),
    Family::scalar(">>", SHIFT, |call| shift(call, |a, b| a >> b)),
    Family::scalar("+", UNARY, |call| call.value(0).cloned()),
    Family::scalar("-", UNARY, |call| integer(-i128::from(call.int(0)?), call.result)),
    Family::scalar("~", UNARY, |call| Ok(Value::Int(!call.int(0)?))),
    Family::scalar("@ abs", UNARY, |call| integer(i128::from(call.int(0)?).abs(), call.result)),
    Family::scalar("gcd", WIDE, |call| binary(call, gcd)),
    Family::scalar("lcm", WIDE, |call| binary(call, |a, b| (a * b).abs() / gcd(a, b).max(1))),
];

fn binary(call: &Call<'_>, operation: fn(i128, i128) -> i128) -> Result<Value> {
    integer(operation(call.int(0)?.into(), call.int(1)?.into()), call.result)
}

fn divide(call: &Call<'_>, operation: fn(i128, i128) -> i128) -> Result<Value> {
    if call.int(1)? == 0 { Err(Error::division_by_zero()) } else { binary(call, operation) }
}

/// Shifts never fail. The distance wraps around, and a `smallint` is shifted as an `integer`.
fn shift(call: &Call<'_>, operation: fn(i64, i64) -> i64) -> Result<Value> {
    let distance = call.int(1)? & if call.result.length() == 8 { 63 } else { 31 };
    Ok(Value::Int(wrap(operation(call.int(0)?, distance), call.result)))
}

fn gcd(mut left: i128, mut right: i128) -> i128 {
    while right != 0 {
        (left, right) = (right, left % right);
    }
    left.abs()
}
