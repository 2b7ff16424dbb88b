//! Functions that enumerate, divide or sample a range of numbers.

use std::cmp::Ordering;
use std::iter::successors;

use super::{integer, whole};
use crate::routines::Family;
use crate::{
    Body, Call, Error, Items, Numeric, Pattern as P, Result, Routine, SqlState, Value, order,
};

pub(crate) const FAMILIES: &[Family] = &[
    Family::new(
        "generate_series",
        &[&[P::INT4; 3], &[P::INT4; 4], &[P::INT8; 3], &[P::INT8; 4]],
        Body::Set(integer_series),
    ),
    Family::new(
        "generate_series",
        &[&[P::NUMERIC; 3], &[P::NUMERIC; 4]],
        Body::Set(numeric_series),
    ),
    Family::scalar(
        "width_bucket",
        &[
            &[P::FLOAT8, P::FLOAT8, P::FLOAT8, P::INT4, P::INT4],
            &[P::NUMERIC, P::NUMERIC, P::NUMERIC, P::INT4, P::INT4],
        ],
        width_bucket,
    ),
    Family::scalar(
        "width_bucket",
        &[&[P::AnyCompatible, P::AnyCompatibleArray, P::INT4]],
        threshold_bucket,
    ),
];

pub(crate) const ROUTINES: &[Routine] = &[
    Routine::scalar("random", &[], P::FLOAT8, |_| Ok(Value::Float(rand::random()))).volatile(),
    Routine::scalar("random", &[P::INT4; 2], P::INT4, random_integer).volatile(),
    Routine::scalar("random", &[P::INT8; 2], P::INT8, random_integer).volatile(),
];

fn integer_series(call: &Call<'_>) -> Result<Items> {
    let stop = call.int(1)?;
    let step = call.values.get(2).map_or(Ok(1), Value::int)?;
    let beyond = direction(step.cmp(&0))?;
    let numbers = successors(Some(call.int(0)?), move |number| number.checked_add(step));
    Ok(Box::new(
        numbers.map_while(move |number| {
            (number.cmp(&stop) != beyond).then_some(Ok(Value::Int(number)))
        }),
    ))
}

fn numeric_series(call: &Call<'_>) -> Result<Items> {
    if !call.values.iter().all(is_finite) {
        return Err(Error::invalid_parameter("the bounds and the step of a series must be finite"));
    }
    let stop = call.numeric(1)?.clone();
    let step = call.values.get(2).map_or(Ok(Numeric::ONE), |step| step.numeric().cloned())?;
    let beyond = direction(step.cmp(&Numeric::ZERO))?;
    let numbers = successors(Some(call.numeric(0)?.clone()), move |number| number.plus(&step).ok());
    Ok(Box::new(numbers.map_while(move |number| {
        (number.cmp(&stop) != beyond).then_some(Ok(Value::Numeric(number)))
    })))
}

fn direction(step_sign: Ordering) -> Result<Ordering> {
    if step_sign.is_eq() {
        return Err(Error::invalid_parameter("step size cannot equal zero"));
    }
    Ok(step_sign)
}

fn width_bucket(call: &Call<'_>) -> Result<Value> {
    let invalid =
        |message| Err(Error::new(SqlState::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION, message));
    let ty = call.ty(0)?;
    let operand = call.value(0)?;
    let start = call.value(1)?;
    let end = call.value(2)?;
    let count = call.int(3)?;
    let before = order::compare(start, end, ty);
    if count <= 0 {
        return invalid("the number of buckets must be positive");
    }
    if before.is_eq() || !is_finite(start) || !is_finite(end) {
        return invalid("the bounds of the buckets must be finite and different");
    }
    if [Value::Float(f64::NAN), Value::Numeric(Numeric::NAN)].contains(operand) {
        return invalid("NaN belongs to no bucket");
    }
    let index = if order::compare(operand, start, ty) == before {
        -1
    } else if order::compare(operand, end, ty) != before {
        count
    } else if ty.is_float() {
        // Halving keeps the width of a huge range finite.
        let factor = if (end.float()? - start.float()?).is_finite() { 1.0 } else { 0.5 };
        let start = start.float()? * factor;
        let fraction = (operand.float()? * factor - start) / (end.float()? * factor - start);
        whole(count as f64 * fraction).min(count - 1)
    } else {
        let width = end.numeric()?.minus(start.numeric()?)?;
        let offset = operand.numeric()?.minus(start.numeric()?)?;
        offset.times(&count.into())?.whole_quotient(&width)?.to_i64().unwrap_or(count)
    };
    integer(i128::from(index) + 1, call.result)
}

fn threshold_bucket(call: &Call<'_>) -> Result<Value> {
    let operand = call.value(0)?;
    let ty = call.ty(0)?;
    let thresholds = call.array(1)?;
    if thresholds.iter().any(Value::is_null) {
        return Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, "a threshold must not be null"));
    }
    let passed = thresholds.partition_point(|bound| order::compare(bound, operand, ty).is_le());
    integer(passed as i128, call.result)
}

fn is_finite(number: &Value) -> bool {
    match number {
        Value::Float(number) => number.is_finite(),
        Value::Numeric(number) => number.is_finite(),
        _ => true,
    }
}

fn random_integer(call: &Call<'_>) -> Result<Value> {
    let range = call.int(0)?..=call.int(1)?;
    if range.is_empty() {
        return Err(Error::invalid_parameter("the lower bound must not exceed the upper bound"));
    }
    Ok(Value::Int(rand::random_range(range)))
}
