//! The signatures of the functions and operators on dates and times.
//!
//! Comparisons between different types need none, because the implicit casts give the same result.

use super::arithmetic::{age, at_time_zone, bin, minus, overlaps, plus, series};
use super::constructors::{from_epoch, make_date, make_interval, make_time, make_timestamp};
use super::fields::{extract, truncate};
use super::from_char::from_char;
use super::intervals::{divide, justify, justify_days, justify_hours, multiply};
use super::number_template::number_to_char;
use super::to_char::to_char;
use super::{Timestamp, cast};
use crate::{Call, Pattern, Result, Routine, Type, Value};

const BOOL: Pattern = Pattern::BOOL;
const DATE: Pattern = Pattern::DATE;
const FLOAT4: Pattern = Pattern::FLOAT4;
const FLOAT8: Pattern = Pattern::FLOAT8;
const INT4: Pattern = Pattern::INT4;
const INT8: Pattern = Pattern::INT8;
const INTERVAL: Pattern = Pattern::INTERVAL;
const NUMERIC: Pattern = Pattern::NUMERIC;
const TEXT: Pattern = Pattern::TEXT;
const TIME: Pattern = Pattern::TIME;
const TIMESTAMP: Pattern = Pattern::TIMESTAMP;
const TIMESTAMPTZ: Pattern = Pattern::TIMESTAMPTZ;

pub(crate) const ROUTINES: &[&[Routine]] =
    &[OPERATORS, CLOCKS, FIELDS, ARITHMETIC, OVERLAPS, CONSTRUCTORS, TEMPLATES];

const OPERATORS: &[Routine] = &[
    Routine::scalar("+", &[DATE, INT4], DATE, plus),
    Routine::scalar("+", &[INT4, DATE], DATE, plus),
    Routine::scalar("+", &[DATE, INTERVAL], TIMESTAMP, plus),
    Routine::scalar("+", &[INTERVAL, DATE], TIMESTAMP, plus),
    Routine::scalar("+", &[DATE, TIME], TIMESTAMP, plus),
    Routine::scalar("+", &[TIME, DATE], TIMESTAMP, plus),
    Routine::scalar("+", &[TIME, INTERVAL], TIME, plus),
    Routine::scalar("+", &[INTERVAL, TIME], TIME, plus),
    Routine::scalar("+", &[TIMESTAMP, INTERVAL], TIMESTAMP, plus),
    Routine::scalar("+", &[INTERVAL, TIMESTAMP], TIMESTAMP, plus),
    Routine::scalar("+", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, plus),
    Routine::scalar("+", &[INTERVAL, TIMESTAMPTZ], TIMESTAMPTZ, plus),
    Routine::scalar("+", &[INTERVAL, INTERVAL], INTERVAL, plus),
    Routine::scalar("-", &[DATE, INT4], DATE, minus),
    Routine::scalar("-", &[DATE, DATE], INT4, minus),
    Routine::scalar("-", &[DATE, INTERVAL], TIMESTAMP, minus),
    Routine::scalar("-", &[TIME, TIME], INTERVAL, minus),
    Routine::scalar("-", &[TIME, INTERVAL], TIME, minus),
    Routine::scalar("-", &[TIMESTAMP, TIMESTAMP], INTERVAL, minus),
    Routine::scalar("-", &[TIMESTAMP, INTERVAL], TIMESTAMP, minus),
    Routine::scalar("-", &[TIMESTAMPTZ, TIMESTAMPTZ], INTERVAL, minus),
    Routine::scalar("-", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, minus),
    Routine::scalar("-", &[INTERVAL, INTERVAL], INTERVAL, minus),
    Routine::scalar("-", &[INTERVAL], INTERVAL, |call| Ok(call.interval(0)?.negated()?.into())),
    Routine::scalar("*", &[INTERVAL, FLOAT8], INTERVAL, |call| {
        Ok(multiply(call.interval(0)?, call.float(1)?)?.into())
    }),
    Routine::scalar("*", &[FLOAT8, INTERVAL], INTERVAL, |call| {
        Ok(multiply(call.interval(1)?, call.float(0)?)?.into())
    }),
    Routine::scalar("/", &[INTERVAL, FLOAT8], INTERVAL, |call| {
        Ok(divide(call.interval(0)?, call.float(1)?)?.into())
    }),
];

const CLOCKS: &[Routine] = &[
    Routine::scalar("now", &[], TIMESTAMPTZ, now),
    Routine::scalar("transaction_timestamp", &[], TIMESTAMPTZ, now),
    Routine::scalar("current_timestamp", &[], TIMESTAMPTZ, now),
    Routine::scalar("current_date", &[], DATE, now),
    Routine::scalar("localtimestamp", &[], TIMESTAMP, now),
    Routine::scalar("localtime", &[], TIME, now),
    Routine::scalar("statement_timestamp", &[], TIMESTAMPTZ, |call| {
        Ok(call.context.statement_time.into())
    }),
    Routine::scalar("clock_timestamp", &[], TIMESTAMPTZ, |_| Ok(Timestamp::now().into()))
        .volatile(),
];

const FIELDS: &[Routine] = &[
    Routine::scalar("extract", &[TEXT, DATE], NUMERIC, extract),
    Routine::scalar("extract", &[TEXT, TIME], NUMERIC, extract),
    Routine::scalar("extract", &[TEXT, TIMESTAMP], NUMERIC, extract),
    Routine::scalar("extract", &[TEXT, TIMESTAMPTZ], NUMERIC, extract),
    Routine::scalar("extract", &[TEXT, INTERVAL], NUMERIC, extract),
    Routine::scalar("date_part", &[TEXT, DATE], FLOAT8, extract),
    Routine::scalar("date_part", &[TEXT, TIME], FLOAT8, extract),
    Routine::scalar("date_part", &[TEXT, TIMESTAMP], FLOAT8, extract),
    Routine::scalar("date_part", &[TEXT, TIMESTAMPTZ], FLOAT8, extract),
    Routine::scalar("date_part", &[TEXT, INTERVAL], FLOAT8, extract),
    Routine::scalar("date_trunc", &[TEXT, TIMESTAMP], TIMESTAMP, truncate),
    Routine::scalar("date_trunc", &[TEXT, TIMESTAMPTZ], TIMESTAMPTZ, truncate),
    Routine::scalar("date_trunc", &[TEXT, TIMESTAMPTZ, TEXT], TIMESTAMPTZ, truncate),
    Routine::scalar("date_trunc", &[TEXT, INTERVAL], INTERVAL, truncate),
    Routine::scalar("isfinite", &[DATE], BOOL, is_finite),
    Routine::scalar("isfinite", &[TIMESTAMP], BOOL, is_finite),
    Routine::scalar("isfinite", &[TIMESTAMPTZ], BOOL, is_finite),
    Routine::scalar("isfinite", &[INTERVAL], BOOL, is_finite),
];

const ARITHMETIC: &[Routine] = &[
    Routine::scalar("date_add", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, plus),
    Routine::scalar("date_add", &[TIMESTAMPTZ, INTERVAL, TEXT], TIMESTAMPTZ, plus),
    Routine::scalar("date_subtract", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, minus),
    Routine::scalar("date_subtract", &[TIMESTAMPTZ, INTERVAL, TEXT], TIMESTAMPTZ, minus),
    Routine::scalar("age", &[TIMESTAMP], INTERVAL, age),
    Routine::scalar("age", &[TIMESTAMPTZ], INTERVAL, age),
    Routine::scalar("age", &[TIMESTAMP, TIMESTAMP], INTERVAL, age),
    Routine::scalar("age", &[TIMESTAMPTZ, TIMESTAMPTZ], INTERVAL, age),
    Routine::scalar("date_bin", &[INTERVAL, TIMESTAMP, TIMESTAMP], TIMESTAMP, bin),
    Routine::scalar("date_bin", &[INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ], TIMESTAMPTZ, bin),
    Routine::scalar("timezone", &[TIMESTAMP], TIMESTAMPTZ, at_time_zone),
    Routine::scalar("timezone", &[TIMESTAMPTZ], TIMESTAMP, at_time_zone),
    Routine::scalar("timezone", &[TEXT, TIMESTAMP], TIMESTAMPTZ, at_time_zone),
    Routine::scalar("timezone", &[TEXT, TIMESTAMPTZ], TIMESTAMP, at_time_zone),
    Routine::scalar("timezone", &[INTERVAL, TIMESTAMP], TIMESTAMPTZ, at_time_zone),
    Routine::scalar("timezone", &[INTERVAL, TIMESTAMPTZ], TIMESTAMP, at_time_zone),
    Routine::scalar("justify_hours", &[INTERVAL], INTERVAL, |call| {
        Ok(justify_hours(call.interval(0)?)?.into())
    }),
    Routine::scalar("justify_days", &[INTERVAL], INTERVAL, |call| {
        Ok(justify_days(call.interval(0)?)?.into())
    }),
    Routine::scalar("justify_interval", &[INTERVAL], INTERVAL, |call| {
        Ok(justify(call.interval(0)?)?.into())
    }),
    Routine::set("generate_series", &[TIMESTAMP, TIMESTAMP, INTERVAL], TIMESTAMP, series),
    Routine::set("generate_series", &[TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, series),
    Routine::set(
        "generate_series",
        &[TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL, TEXT],
        TIMESTAMPTZ,
        series,
    ),
];

const OVERLAPS: &[Routine] = &[
    overlap(&[TIME, TIME, TIME, TIME]),
    overlap(&[TIME, TIME, TIME, INTERVAL]),
    overlap(&[TIME, INTERVAL, TIME, TIME]),
    overlap(&[TIME, INTERVAL, TIME, INTERVAL]),
    overlap(&[TIMESTAMP, TIMESTAMP, TIMESTAMP, TIMESTAMP]),
    overlap(&[TIMESTAMP, TIMESTAMP, TIMESTAMP, INTERVAL]),
    overlap(&[TIMESTAMP, INTERVAL, TIMESTAMP, TIMESTAMP]),
    overlap(&[TIMESTAMP, INTERVAL, TIMESTAMP, INTERVAL]),
    overlap(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ]),
    overlap(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL]),
    overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ]),
    overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, INTERVAL]),
];

const CONSTRUCTORS: &[Routine] = &[
    Routine::scalar("make_date", &[INT4, INT4, INT4], DATE, make_date),
    Routine::scalar("make_time", &[INT4, INT4, FLOAT8], TIME, make_time),
    Routine::scalar(
        "make_timestamp",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8],
        TIMESTAMP,
        make_timestamp,
    ),
    Routine::scalar(
        "make_timestamptz",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8],
        TIMESTAMPTZ,
        make_timestamp,
    ),
    Routine::scalar(
        "make_timestamptz",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8, TEXT],
        TIMESTAMPTZ,
        make_timestamp,
    ),
    Routine::scalar("make_interval", &[], INTERVAL, make_interval),
    Routine::scalar("make_interval", &[INT4], INTERVAL, make_interval),
    Routine::scalar("make_interval", &[INT4, INT4], INTERVAL, make_interval),
    Routine::scalar("make_interval", &[INT4, INT4, INT4], INTERVAL, make_interval),
    Routine::scalar("make_interval", &[INT4, INT4, INT4, INT4], INTERVAL, make_interval),
    Routine::scalar("make_interval", &[INT4, INT4, INT4, INT4, INT4], INTERVAL, make_interval),
    Routine::scalar(
        "make_interval",
        &[INT4, INT4, INT4, INT4, INT4, INT4],
        INTERVAL,
        make_interval,
    ),
    Routine::scalar(
        "make_interval",
        &[INT4, INT4, INT4, INT4, INT4, INT4, FLOAT8],
        INTERVAL,
        make_interval,
    ),
    Routine::scalar("to_timestamp", &[FLOAT8], TIMESTAMPTZ, from_epoch),
];

const TEMPLATES: &[Routine] = &[
    Routine::scalar("to_char", &[TIMESTAMP, TEXT], TEXT, to_char),
    Routine::scalar("to_char", &[TIMESTAMPTZ, TEXT], TEXT, to_char),
    Routine::scalar("to_char", &[INTERVAL, TEXT], TEXT, to_char),
    Routine::scalar("to_char", &[INT4, TEXT], TEXT, number_to_char),
    Routine::scalar("to_char", &[INT8, TEXT], TEXT, number_to_char),
    Routine::scalar("to_char", &[FLOAT4, TEXT], TEXT, number_to_char),
    Routine::scalar("to_char", &[FLOAT8, TEXT], TEXT, number_to_char),
    Routine::scalar("to_char", &[NUMERIC, TEXT], TEXT, number_to_char),
    Routine::scalar("to_date", &[TEXT, TEXT], DATE, from_char),
    Routine::scalar("to_timestamp", &[TEXT, TEXT], TIMESTAMPTZ, from_char),
];

const fn overlap(arguments: &'static [Pattern]) -> Routine {
    Routine::scalar("overlaps", arguments, BOOL, overlaps).accepting_nulls()
}

fn now(call: &Call<'_>) -> Result<Value> {
    cast(&call.context.transaction_time.into(), Type::TIMESTAMPTZ, call.result, call.context)
}

fn is_finite(call: &Call<'_>) -> Result<Value> {
    Ok(Value::Bool(match call.value(0)? {
        Value::Date(date) => date.is_finite(),
        Value::Timestamp(time) => time.is_finite(),
        other => other.interval()?.is_finite(),
    }))
}
