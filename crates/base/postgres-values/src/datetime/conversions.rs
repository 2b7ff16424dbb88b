//! Casts, precisions and binary forms.

use super::types::{DAY, out_of_range};
use super::{Date, Interval, Time, Timestamp, Zone};
use crate::{Coercion, Context, Error, Result, SqlState, Type, Value};

/// The kind of cast between two different date and time types, if there is one.
pub(crate) fn coercion(from: Type, to: Type) -> Option<Coercion> {
    match (from, to) {
        (Type::DATE, Type::TIMESTAMP)
        | (Type::DATE | Type::TIMESTAMP, Type::TIMESTAMPTZ)
        | (Type::TIME, Type::INTERVAL) => Some(Coercion::Implicit),
        (Type::TIMESTAMP | Type::TIMESTAMPTZ, Type::DATE | Type::TIME)
        | (Type::TIMESTAMPTZ, Type::TIMESTAMP)
        | (Type::INTERVAL, Type::TIME) => Some(Coercion::Assignment),
        _ => None,
    }
}

/// Casts between two date and time types.
pub(crate) fn cast(value: &Value, from: Type, to: Type, context: &Context) -> Result<Value> {
    let local = match *value {
        _ if from == to => return Ok(value.clone()),
        Value::Time(Time(micros)) => return Ok(Interval { months: 0, days: 0, micros }.into()),
        Value::Interval(interval) if !interval.is_finite() => return Err(out_of_range("time")),
        Value::Interval(interval) => return Ok(Time(interval.micros.rem_euclid(DAY)).into()),
        Value::Date(date) => date.midnight()?,
        _ => zone_of(from, context).to_local(value.timestamp()?)?,
    };
    Ok(match (to, local) {
        (Type::DATE, Timestamp::MIN) => Date::MIN.into(),
        (Type::DATE, Timestamp::MAX) => Date::MAX.into(),
        (Type::DATE, _) => Date::finite(local.0.div_euclid(DAY))?.into(),
        (Type::TIME, _) => local.is_finite().then(|| Time(local.0.rem_euclid(DAY))).into(),
        _ => zone_of(to, context).to_utc(local)?.into(),
    })
}

/// The zone in which values of a type are read. A `timestamp` behaves like an instant in UTC.
pub(super) fn zone_of(ty: Type, context: &Context) -> &Zone {
    if ty == Type::TIMESTAMPTZ { &context.zone } else { Zone::utc() }
}

/// Rounds the seconds to `digits` fractional digits.
pub(crate) fn apply_precision(value: Value, digits: i32) -> Result<Value> {
    let step = 10_i64.pow(digits.clamp(0, 6).abs_diff(6));
    let round = |micros: i64| {
        let shifted = micros.checked_add(micros.signum() * (step / 2));
        shifted.map(|micros| micros - micros % step).ok_or_else(|| out_of_range("interval"))
    };
    Ok(match value {
        Value::Time(time) => Time(round(time.0)?).into(),
        Value::Timestamp(time) if time.is_finite() => Timestamp::finite(round(time.0)?)?.into(),
        Value::Interval(interval) if interval.is_finite() => {
            Interval { micros: round(interval.micros)?, ..interval }.into()
        }
        other => other,
    })
}

/// Parses the binary form, and checks its length and range.
pub(crate) fn parse_binary(bytes: &[u8], ty: Type) -> Result<Value> {
    if ty == Type::DATE {
        let date = Date(i32::from_be_bytes(exactly(bytes)?));
        return Ok(Value::Date(if date.is_finite() { Date::finite(date.days())? } else { date }));
    }
    if ty == Type::INTERVAL {
        let bytes: [u8; 16] = exactly(bytes)?;
        let micros = i64::from_be_bytes(exactly(&bytes[..8])?);
        let days = i32::from_be_bytes(exactly(&bytes[8..12])?);
        let months = i32::from_be_bytes(exactly(&bytes[12..])?);
        return Ok(Interval { months, days, micros }.into());
    }
    match (ty, i64::from_be_bytes(exactly(bytes)?)) {
        (Type::TIME, micros @ 0..=DAY) => Ok(Time(micros).into()),
        (Type::TIME, _) => Err(out_of_range("time")),
        (_, micros @ (i64::MIN | i64::MAX)) => Ok(Timestamp(micros).into()),
        (_, micros) => Timestamp::finite(micros).map(Value::from),
    }
}

fn exactly<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    let length = bytes.len();
    let state = if length < N {
        SqlState::PROTOCOL_VIOLATION
    } else {
        SqlState::INVALID_BINARY_REPRESENTATION
    };
    bytes
        .try_into()
        .map_err(|_| Error::new(state, format!("a binary value has {length} bytes instead of {N}")))
}

/// Appends the binary form.
pub(crate) fn write_binary(value: &Value, out: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Date(date) => out.extend_from_slice(&date.0.to_be_bytes()),
        Value::Time(Time(micros)) | Value::Timestamp(Timestamp(micros)) => {
            out.extend_from_slice(&micros.to_be_bytes())
        }
        _ => {
            let interval = value.interval()?;
            out.extend_from_slice(&interval.micros.to_be_bytes());
            out.extend_from_slice(&interval.days.to_be_bytes());
            out.extend_from_slice(&interval.months.to_be_bytes());
        }
    }
    Ok(())
}
