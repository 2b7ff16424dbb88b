//! Functions of numbers, dates, text and arrays that analytical engines commonly have.

use std::collections::HashSet;

use breccia_postgres_values::{
    Body, Call, Error, Pattern as P, Result, Routine, SqlState, Type, Value, order, routines,
};

const ARRAY: P = P::AnyCompatibleArray;

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("round", &[P::FLOAT8, P::INT4], P::FLOAT8, round),
    Routine::scalar("nanvl", &[P::FLOAT8; 2], P::FLOAT8, |call| {
        call.value(usize::from(call.float(0).is_ok_and(f64::is_nan))).cloned()
    })
    .accepting_nulls(),
    // PostgreSQL adds only 32-bit integers to dates, but an `integer` column has 64 bits.
    Routine::scalar("+", &[P::DATE, P::INT8], P::DATE, |call| shift_date("+", call, 1)),
    Routine::scalar("+", &[P::INT8, P::DATE], P::DATE, |call| shift_date("+", call, 0)),
    Routine::scalar("-", &[P::DATE, P::INT8], P::DATE, |call| shift_date("-", call, 1)),
    Routine::scalar("contains", &[P::TEXT; 2], P::BOOL, |call| {
        Ok(call.text(0)?.contains(call.text(1)?).into())
    }),
    Routine::scalar("ends_with", &[P::TEXT; 2], P::BOOL, |call| {
        Ok(call.text(0)?.ends_with(call.text(1)?).into())
    }),
    Routine::scalar("empty", &[P::AnyArray], P::BOOL, |call| Ok(call.array(0)?.is_empty().into())),
    Routine::scalar("array_element", &[P::AnyArray, P::INT8], P::AnyElement, element),
    Routine::scalar("array_has", &[ARRAY, P::AnyCompatible], P::BOOL, |call| {
        Ok(member_of(call)?(call.value(1)?).into())
    }),
    Routine::scalar("array_has_any", &[ARRAY; 2], P::BOOL, |call| {
        Ok(call.array(1)?.iter().any(member_of(call)?).into())
    }),
    Routine::scalar("array_has_all", &[ARRAY; 2], P::BOOL, |call| {
        Ok(call.array(1)?.iter().all(member_of(call)?).into())
    }),
    Routine::scalar("array_min", &[P::AnyArray], P::AnyElement, |call| {
        Ok(values(call)?.min_by(|a, b| order::compare(a, b, call.result)).cloned().into())
    }),
    Routine::scalar("array_max", &[P::AnyArray], P::AnyElement, |call| {
        Ok(values(call)?.max_by(|a, b| order::compare(a, b, call.result)).cloned().into())
    }),
];

/// Rounds halves away from zero. A number that has no such decimal places stays as it is.
fn round(call: &Call<'_>) -> Result<Value> {
    let number = call.float(0)?;
    let places = i32::try_from(call.int(1)?).unwrap_or_default();
    let unit = 10_f64.powi(places.saturating_abs());
    let rounded = match places {
        0.. => (number * unit).round() / unit,
        _ if number.abs() < unit / 2.0 => 0.0,
        _ => (number / unit).round() * unit,
    };
    Ok(if rounded.is_finite() { rounded } else { number }.into())
}

/// Calls PostgreSQL's operator, if the number of days at `position` has at most 32 bits.
fn shift_date(operator: &str, call: &Call<'_>, position: usize) -> Result<Value> {
    if i32::try_from(call.int(position)?).is_err() {
        return Err(Error::new(SqlState::DATETIME_FIELD_OVERFLOW, "date out of range"));
    }
    let wanted = if position == 0 { [P::INT4, P::DATE] } else { [P::DATE, P::INT4] };
    let narrow = routines::named(operator).iter().find(|routine| routine.arguments == wanted);
    match narrow.map(|routine| routine.body) {
        Some(Body::Scalar(function)) => function(call),
        _ => Err(Error::internal("an operator of dates is missing")),
    }
}

/// The first element is 1, and the last is -1.
fn element(call: &Call<'_>) -> Result<Value> {
    let index = call.int(1)?;
    let skipped = usize::try_from(index.unsigned_abs()).ok().and_then(|it| it.checked_sub(1));
    let mut elements = call.array(0)?.iter();
    let found =
        skipped.and_then(|n| if index < 0 { elements.nth_back(n) } else { elements.nth(n) });
    Ok(found.cloned().into())
}

/// Tests for the elements of the first argument. Unlike with `@>`, a null equals a null.
fn member_of(call: &Call<'_>) -> Result<impl Fn(&Value) -> bool + use<>> {
    let ty = call.ty(0)?.element().unwrap_or(Type::UNKNOWN);
    let key = move |value: &Value| (!value.is_null()).then(|| order::key(value, ty));
    let members: HashSet<_> = call.array(0)?.iter().map(key).collect();
    Ok(move |value: &Value| members.contains(&key(value)))
}

fn values<'a>(call: &Call<'a>) -> Result<impl Iterator<Item = &'a Value> + use<'a>> {
    Ok(call.array(0)?.iter().filter(|value| !value.is_null()))
}
