//! The values that JSON numbers and RFC 3339 cannot spell: NaN, the infinities, and dates outside the
//! years 1 to 9999. Each is a string with one spelling, which only packed tables store.

use std::ops::Range;

use breccia_postgres_values::text;

use crate::json::quote;
use crate::{CONTEXT, Error, Result, Type, Value};

/// The years 1 to 9999, in days since 2000. Their dates have a fixed width.
const DAYS: Range<i64> = -730_119..2_921_940;
const DAY_MICROS: i64 = 86_400_000_000;
const SPELLING_BYTES_MAX: usize = "294276-12-31T23:59:59.999999Z BC".len();

/// Whether a value is one of these, or an array that has one.
pub(crate) fn is_extreme(value: &Value) -> bool {
    match value {
        Value::Float(number) => !number.is_finite(),
        Value::Date(date) => !DAYS.contains(&date.0.into()),
        Value::Timestamp(timestamp) => !DAYS.contains(&timestamp.0.div_euclid(DAY_MICROS)),
        Value::Array(items) => items.iter().any(is_extreme),
        _ => false,
    }
}

/// Appends such a value as JSON.
pub(crate) fn encode(value: &Value, ty: Type, out: &mut String) -> Result<()> {
    quote(&spelling(value, ty)?, out);
    Ok(())
}

/// Reads such a value from the content of its string.
pub fn parse_extreme(content: &str, ty: Type) -> Option<Value> {
    if content.len() > SPELLING_BYTES_MAX {
        return None;
    }
    let value =
        text::parse(&content.replacen('T', " ", 1), ty, &CONTEXT).ok().filter(is_extreme)?;
    (spelling(&value, ty).ok()? == content).then_some(value)
}

fn spelling(value: &Value, ty: Type) -> Result<String> {
    let Value::Timestamp(timestamp) = value else { return text::to_string(value, ty, &CONTEXT) };
    let plain = text::to_string(value, Type::TIMESTAMP, &CONTEXT)?;
    if !timestamp.is_finite() {
        return Ok(plain);
    }
    // Indexes and the analytical engine count microseconds since 1970 in 64 bits.
    if timestamp.to_unix().is_none_or(|micros| micros == i64::MAX) {
        return Err(Error::unsupported("storing a timestamp after the year 294246"));
    }
    let (time, era) = plain.strip_suffix(" BC").map_or((&*plain, ""), |time| (time, " BC"));
    let zone = if ty == Type::TIMESTAMPTZ { "Z" } else { "" };
    Ok(format!("{}{zone}{era}", time.replacen(' ', "T", 1)))
}
