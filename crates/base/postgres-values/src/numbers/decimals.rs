//! Operators and functions on `numeric`.

use crate::cast::to_numeric;
use crate::limits::FACTORIAL_MAX;
use crate::routines::{Family, Signatures};
use crate::{Call, Error, Numeric, Pattern as P, Result, SqlState, Value};

const UNARY: Signatures = &[&[P::NUMERIC; 2]];
const BINARY: Signatures = &[&[P::NUMERIC; 3]];
const ROUNDING: Signatures = &[&[P::NUMERIC; 2], &[P::NUMERIC, P::INT4, P::NUMERIC]];
const SCALE: Signatures = &[&[P::NUMERIC, P::INT4]];

pub(crate) const FAMILIES: &[Family] = &[
    Family::scalar("+", BINARY, |call| binary(call, Numeric::plus)),
    Family::scalar("-", BINARY, |call| binary(call, Numeric::minus)),
    Family::scalar("*", BINARY, |call| binary(call, Numeric::times)),
    Family::scalar("/", BINARY, |call| binary(call, Numeric::divided_by)),
    Family::scalar("% mod", BINARY, |call| binary(call, Numeric::remainder)),
    Family::scalar("div", BINARY, |call| binary(call, Numeric::whole_quotient)),
    Family::scalar("gcd", BINARY, |call| binary(call, Numeric::gcd)),
    Family::scalar("lcm", BINARY, |call| binary(call, Numeric::lcm)),
    Family::scalar("^ pow power", BINARY, |call| binary(call, Numeric::power)),
    Family::scalar("log", BINARY, |call| binary(call, |base, x| x.log(base))),
    Family::scalar("+", UNARY, |call| call.value(0).cloned()),
    Family::scalar("-", UNARY, |call| Ok(call.numeric(0)?.negated().into())),
    Family::scalar("@ abs", UNARY, |call| Ok(call.numeric(0)?.abs().into())),
    Family::scalar("sign", UNARY, |call| Ok(sign(call.numeric(0)?).into())),
    Family::scalar("round", ROUNDING, |call| rescale(call, Numeric::round)),
    Family::scalar("trunc", ROUNDING, |call| rescale(call, Numeric::truncate)),
    Family::scalar("floor", UNARY, |call| unary(call, Numeric::floor)),
    Family::scalar("ceil ceiling", UNARY, |call| {
        unary(call, |x| Ok(x.negated().floor()?.negated()))
    }),
    Family::scalar("sqrt", UNARY, |call| unary(call, Numeric::sqrt)),
    Family::scalar("exp", UNARY, |call| unary(call, Numeric::exp)),
    Family::scalar("ln", UNARY, |call| unary(call, Numeric::ln)),
    Family::scalar("log log10", UNARY, |call| unary(call, |x| x.log(&Numeric::from(10)))),
    Family::scalar("scale", SCALE, |call| measure(call, Numeric::scale)),
    Family::scalar("min_scale", SCALE, |call| measure(call, Numeric::min_scale)),
    Family::scalar("trim_scale", UNARY, |call| unary(call, |x| x.truncate(x.min_scale()))),
    Family::scalar("factorial", &[&[P::INT8, P::NUMERIC]], factorial),
    Family::scalar("pg_size_pretty", &[&[P::INT8, P::TEXT], &[P::NUMERIC, P::TEXT]], pretty_size),
];

fn unary(call: &Call<'_>, function: fn(&Numeric) -> Result<Numeric>) -> Result<Value> {
    function(call.numeric(0)?).map(Value::Numeric)
}

fn binary(call: &Call<'_>, function: fn(&Numeric, &Numeric) -> Result<Numeric>) -> Result<Value> {
    function(call.numeric(0)?, call.numeric(1)?).map(Value::Numeric)
}

fn rescale(call: &Call<'_>, function: fn(&Numeric, i64) -> Result<Numeric>) -> Result<Value> {
    let scale = call.values.get(1).map_or(Ok(0), Value::int)?;
    function(call.numeric(0)?, scale).map(Value::Numeric)
}

fn measure(call: &Call<'_>, function: fn(&Numeric) -> i64) -> Result<Value> {
    let number = call.numeric(0)?;
    Ok(number.is_finite().then(|| function(number)).into())
}

fn sign(number: &Numeric) -> Numeric {
    if number.is_nan() { Numeric::NAN } else { Numeric::from(number.cmp(&Numeric::ZERO) as i64) }
}

fn factorial(call: &Call<'_>) -> Result<Value> {
    let count = call.int(0)?;
    if !(0..=FACTORIAL_MAX).contains(&count) {
        let message = format!("the argument of factorial must be between 0 and {FACTORIAL_MAX}");
        return Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message));
    }
    product(1, count.max(1)).map(Value::Numeric)
}

/// Multiplies a range by halves, so that only a few factors are long.
fn product(first: i64, last: i64) -> Result<Numeric> {
    if first == last {
        return Ok(first.into());
    }
    let middle = first.midpoint(last);
    product(first, middle)?.times(&product(middle + 1, last)?)
}

fn pretty_size(call: &Call<'_>) -> Result<Value> {
    let bytes = to_numeric(call.value(0)?)?;
    let mut size = bytes.clone();
    let mut unit = "bytes";
    for (power, larger) in (1..).zip(["kB", "MB", "GB", "TB", "PB"]) {
        if size.abs() < Numeric::from(10 * 1024) {
            break;
        }
        let halves = bytes.whole_quotient(&Numeric::from(1_i64 << (10 * power - 1)))?;
        size = halves.times(&Numeric::new(5, 1))?.round(0)?;
        unit = larger;
    }
    Ok(format!("{size} {unit}").into())
}
