//! The comparison operators, and the functions that count nulls.

use std::cmp::Ordering;

use crate::routines::{Family, Signatures};
use crate::{
    Call, Error, Field, Pattern as P, Result, Routine, SqlState, Type, Value, numbers, order,
};

/// Other pairs, such as a date and a timestamp, reach one of these through implicit casts.
const ORDERED: Signatures = &[
    &[P::INT2, P::INT2, P::BOOL],
    &[P::INT2, P::INT4, P::BOOL],
    &[P::INT2, P::INT8, P::BOOL],
    &[P::INT4, P::INT2, P::BOOL],
    &[P::INT4, P::INT4, P::BOOL],
    &[P::INT4, P::INT8, P::BOOL],
    &[P::INT8, P::INT2, P::BOOL],
    &[P::INT8, P::INT4, P::BOOL],
    &[P::INT8, P::INT8, P::BOOL],
    &[P::FLOAT4, P::FLOAT4, P::BOOL],
    &[P::FLOAT4, P::FLOAT8, P::BOOL],
    &[P::FLOAT8, P::FLOAT4, P::BOOL],
    &[P::FLOAT8, P::FLOAT8, P::BOOL],
    &[P::TEXT, P::TEXT, P::BOOL],
    &[P::TEXT, P::NAME, P::BOOL],
    &[P::NAME, P::TEXT, P::BOOL],
    &[P::NAME, P::NAME, P::BOOL],
    &[P::NUMERIC, P::NUMERIC, P::BOOL],
    &[P::BOOL, P::BOOL, P::BOOL],
    &[P::BPCHAR, P::BPCHAR, P::BOOL],
    &[P::CHAR, P::CHAR, P::BOOL],
    &[P::BYTEA, P::BYTEA, P::BOOL],
    &[P::OID, P::OID, P::BOOL],
    &[P::OID_VECTOR, P::OID_VECTOR, P::BOOL],
    &[P::DATE, P::DATE, P::BOOL],
    &[P::TIME, P::TIME, P::BOOL],
    &[P::TIMESTAMP, P::TIMESTAMP, P::BOOL],
    &[P::TIMESTAMPTZ, P::TIMESTAMPTZ, P::BOOL],
    &[P::INTERVAL, P::INTERVAL, P::BOOL],
    &[P::UUID, P::UUID, P::BOOL],
    &[P::JSONB, P::JSONB, P::BOOL],
    &[P::RECORD, P::RECORD, P::BOOL],
    &[P::AnyArray, P::AnyArray, P::BOOL],
];

pub(crate) const FAMILIES: &[Family] = &[
    Family::scalar("=", ORDERED, |call| Ok(compare(call)?.is_eq().into())),
    Family::scalar("<>", ORDERED, |call| Ok(compare(call)?.is_ne().into())),
    Family::scalar("<", ORDERED, |call| Ok(compare(call)?.is_lt().into())),
    Family::scalar("<=", ORDERED, |call| Ok(compare(call)?.is_le().into())),
    Family::scalar(">", ORDERED, |call| Ok(compare(call)?.is_gt().into())),
    Family::scalar(">=", ORDERED, |call| Ok(compare(call)?.is_ge().into())),
];

pub(crate) const ROUTINES: &[Routine] = &[
    Routine::scalar("=", &[P::XID; 2], P::BOOL, |call| Ok(compare(call)?.is_eq().into())),
    Routine::scalar("<>", &[P::XID; 2], P::BOOL, |call| Ok(compare(call)?.is_ne().into())),
    Routine::scalar("num_nulls", &[P::Any], P::INT4, |call| count(call, true))
        .variadic()
        .accepting_nulls(),
    Routine::scalar("num_nonnulls", &[P::Any], P::INT4, |call| count(call, false))
        .variadic()
        .accepting_nulls(),
];

fn compare(call: &Call<'_>) -> Result<Ordering> {
    checked_compare(call.value(0)?, call.value(1)?, call.ty(0)?)
}

/// Compares two values, with the checks that the signatures for arrays and records cannot make.
pub(crate) fn checked_compare(left: &Value, right: &Value, ty: Type) -> Result<Ordering> {
    if !ty.is_ordered() {
        let message = format!("values of type {ty} cannot be compared");
        return Err(Error::new(SqlState::UNDEFINED_FUNCTION, message));
    }
    match (left, right) {
        (Value::Record(left), Value::Record(right)) => compare_records(left, right),
        _ => Ok(order::compare(left, right, ty)),
    }
}

fn compare_records(left: &[Field], right: &[Field]) -> Result<Ordering> {
    let mismatch =
        || Error::new(SqlState::DATATYPE_MISMATCH, "cannot compare records with different columns");
    for (left, right) in left.iter().zip(right) {
        if left.ty != right.ty {
            return Err(mismatch());
        }
        let ordering = checked_compare(&left.value, &right.value, left.ty)?;
        if ordering.is_ne() {
            return Ok(ordering);
        }
    }
    if left.len() == right.len() { Ok(Ordering::Equal) } else { Err(mismatch()) }
}

fn count(call: &Call<'_>, is_null: bool) -> Result<Value> {
    let count = call.values.iter().filter(|value| value.is_null() == is_null).count();
    numbers::integer(count as i128, call.result)
}
