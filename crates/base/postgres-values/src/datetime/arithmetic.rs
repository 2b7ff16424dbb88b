//! Sums, differences, bins and series of dates and times.

use std::cmp::Ordering;

use super::calendar::Civil;
use super::conversions::zone_of;
use super::types::{DAY, SECOND, out_of_range};
use super::{Date, Interval, Time, Timestamp, Zone, intervals};
use crate::{Call, Error, Items, Result, SqlState, Type, Value};

/// The zone that the optional argument at `index` names, or else the zone of the result's type.
pub(super) fn zone_argument(call: &Call<'_>, index: usize) -> Result<Zone> {
    match call.values.get(index) {
        Some(name) => call.context.zone.resolve(name.text()?),
        None => Ok(zone_of(call.result, call.context).clone()),
    }
}

/// Every `+`, and `date_add`.
pub(super) fn plus(call: &Call<'_>) -> Result<Value> {
    let zone = zone_argument(call, 2)?;
    let left = call.value(0)?;
    let right = call.value(1)?;
    let is_reversed = matches!(left, Value::Interval(_)) || matches!(right, Value::Date(_));
    if is_reversed { add(right, left, &zone) } else { add(left, right, &zone) }
}

/// Every binary `-`, and `date_subtract`.
pub(super) fn minus(call: &Call<'_>) -> Result<Value> {
    match (call.value(0)?, call.value(1)?) {
        (Value::Date(end), Value::Date(start)) if end.is_finite() && start.is_finite() => {
            Ok((end.days() - start.days()).into())
        }
        (_, Value::Date(_)) => Err(out_of_range("difference of dates")),
        (Value::Time(end), Value::Time(start)) => {
            Ok(Interval { months: 0, days: 0, micros: end.0 - start.0 }.into())
        }
        (Value::Timestamp(end), Value::Timestamp(start)) => Ok(difference(*end, *start)?.into()),
        (Value::Interval(left), Value::Interval(right)) => Ok(left.minus(*right)?.into()),
        (base, Value::Int(days)) => add(base, &Value::Int(-days), Zone::utc()),
        (base, amount) => {
            add(base, &amount.interval()?.negated()?.into(), &zone_argument(call, 2)?)
        }
    }
}

fn add(base: &Value, amount: &Value, zone: &Zone) -> Result<Value> {
    let interval = match (base, amount) {
        (Value::Date(date), Value::Int(days)) if date.is_finite() => {
            return Ok(Date::finite(date.days() + days)?.into());
        }
        (_, Value::Int(_)) => return Ok(base.clone()),
        (_, Value::Time(time)) => Interval { months: 0, days: 0, micros: time.0 },
        _ => amount.interval()?,
    };
    Ok(match base {
        Value::Date(date) => shift(date.midnight()?, interval, zone)?.into(),
        Value::Time(_) if !interval.is_finite() => return Err(out_of_range("time")),
        Value::Time(time) => Time(time.0.wrapping_add(interval.micros).rem_euclid(DAY)).into(),
        Value::Interval(other) => other.plus(interval)?.into(),
        _ => shift(base.timestamp()?, interval, zone)?.into(),
    })
}

/// Adds the months and then the days in local time, and last the elapsed time.
fn shift(mut time: Timestamp, interval: Interval, zone: &Zone) -> Result<Timestamp> {
    if !interval.is_finite() {
        let end = if interval == Interval::MAX { Timestamp::MAX } else { Timestamp::MIN };
        return (time.is_finite() || time == end)
            .then_some(end)
            .ok_or_else(|| out_of_range("timestamp"));
    }
    if !time.is_finite() {
        return Ok(time);
    }
    if interval.months != 0 {
        let local = zone.local_micros(time);
        let date = Civil::of_micros(local).plus_months(interval.months.into());
        time = zone.instant(date.at(local.rem_euclid(DAY)))?;
    }
    if interval.days != 0 {
        let local = zone.local_micros(time);
        let days = local.div_euclid(DAY) + i64::from(interval.days);
        time = zone.instant(days.saturating_mul(DAY).saturating_add(local.rem_euclid(DAY)))?;
    }
    Timestamp::finite(time.0.saturating_add(interval.micros))
}

fn difference(end: Timestamp, start: Timestamp) -> Result<Interval> {
    if end.is_finite() && start.is_finite() {
        let micros = i128::from(end.0) - i128::from(start.0);
        return intervals::justify_hours(Interval::finite(0, 0, micros)?);
    }
    if end == start { Err(out_of_range("interval")) } else { Ok(Interval::infinite(end > start)) }
}

/// `age`: the difference in calendar units. With one argument, it ends at the start of today.
pub(super) fn age(call: &Call<'_>) -> Result<Value> {
    let zone = zone_of(call.ty(0)?, call.context);
    let start = call.timestamp(call.values.len() - 1)?;
    let end = if call.values.len() == 2 {
        call.timestamp(0)?
    } else {
        let now = call.context.zone.local_micros(call.context.transaction_time);
        zone.instant(Civil::of_micros(now).at(0))?
    };
    if !end.is_finite() || !start.is_finite() {
        return Ok(difference(end, start)?.into());
    }
    let earlier = zone.local_micros(start.min(end));
    let later = zone.local_micros(start.max(end));
    let from = Civil::of_micros(earlier);
    let to = Civil::of_micros(later);
    let micros = later.rem_euclid(DAY) - earlier.rem_euclid(DAY);
    let mut days = to.day - from.day + micros.div_euclid(DAY);
    let mut months = (to.year - from.year) * 12 + to.month - from.month;
    if days < 0 {
        days += from.month_days();
        months -= 1;
    }
    let age = Interval::finite(months, days, micros.rem_euclid(DAY).into())?;
    Ok(Value::Interval(if end < start { age.negated()? } else { age }))
}

/// `date_bin(stride, time, origin)`.
pub(super) fn bin(call: &Call<'_>) -> Result<Value> {
    let stride = call.interval(0)?;
    let time = call.timestamp(1)?;
    let origin = call.timestamp(2)?;
    if !time.is_finite() {
        return Ok(time.into());
    }
    if !origin.is_finite() {
        return Err(out_of_range("origin"));
    }
    if stride.is_finite() && stride.months != 0 {
        return Err(Error::unsupported("a stride with months or years"));
    }
    let Ok(stride @ 1..) = i64::try_from(stride.length()) else {
        return Err(Error::new(
            SqlState::DATETIME_FIELD_OVERFLOW,
            "the stride must be positive and finite",
        ));
    };
    let elapsed = time.0.checked_sub(origin.0).ok_or_else(|| out_of_range("interval"))?;
    Ok(Timestamp::finite(time.0.saturating_sub(elapsed.rem_euclid(stride)))?.into())
}

/// `generate_series(start, stop, step [, zone])`.
pub(super) fn series(call: &Call<'_>) -> Result<Items> {
    let stop = call.timestamp(1)?;
    let step = call.interval(2)?;
    let zone = zone_argument(call, 3)?;
    let direction = step.length().cmp(&0);
    if direction == Ordering::Equal || !step.is_finite() {
        return Err(Error::invalid_parameter("the step of a series cannot be zero or infinite"));
    }
    let mut next = Some(call.timestamp(0)?);
    Ok(Box::new(std::iter::from_fn(move || {
        let time = next.take().filter(|time| time.cmp(&stop) != direction)?;
        Some(shift(time, step, &zone).map(|following| {
            next = Some(following);
            time.into()
        }))
    })))
}

/// `(start, end) overlaps (start, end)`. An end may be a length, and any bound may be null.
pub(super) fn overlaps(call: &Call<'_>) -> Result<Value> {
    let (Some(left), Some(right)) = (Period::at(call, 0)?, Period::at(call, 2)?) else {
        return Ok(Value::Null);
    };
    let reaches = |first: Period, second: Period| first.end.is_some_and(|end| second.start < end);
    let is_known = left.end.is_some() && right.end.is_some();
    let overlaps = match left.start.cmp(&right.start) {
        Ordering::Less => reaches(left, right),
        Ordering::Equal => is_known,
        Ordering::Greater => reaches(right, left),
    };
    Ok((overlaps || is_known).then_some(overlaps).into())
}

#[derive(Clone, Copy)]
struct Period {
    start: i64,
    end: Option<i64>,
}

impl Period {
    /// The period in the two arguments from `index` on, unless both are null.
    fn at(call: &Call<'_>, index: usize) -> Result<Option<Self>> {
        let micros = |value: &Value| match value {
            Value::Time(Time(micros)) | Value::Timestamp(Timestamp(micros)) => Some(*micros),
            _ => None,
        };
        let first = call.value(index)?;
        let second = match call.value(index + 1)? {
            length @ Value::Interval(_) if !first.is_null() => {
                micros(&add(first, length, zone_of(call.ty(0)?, call.context))?)
            }
            other => micros(other),
        };
        Ok(match (micros(first), second) {
            (Some(first), Some(second)) => {
                Some(Self { start: first.min(second), end: Some(first.max(second)) })
            }
            (first, second) => first.or(second).map(|start| Self { start, end: None }),
        })
    }
}

/// `timezone([zone,] time)`, which is `time at time zone zone`.
pub(super) fn at_time_zone(call: &Call<'_>) -> Result<Value> {
    let time = call.timestamp(call.values.len() - 1)?;
    let zone = match call.value(0)? {
        _ if !time.is_finite() => return Ok(time.into()),
        Value::Text(name) => call.context.zone.resolve(name)?,
        Value::Interval(Interval { months: 0, days: 0, micros })
            if i32::try_from(micros / SECOND).is_ok() =>
        {
            Zone::of_offset(micros - micros % SECOND)
        }
        Value::Interval(_) => {
            return Err(Error::invalid_parameter(
                "a time zone offset must be less than 68 years, without months or days",
            ));
        }
        _ => call.context.zone.clone(),
    };
    let converted =
        if call.result == Type::TIMESTAMP { zone.to_local(time) } else { zone.to_utc(time) };
    converted.map(Value::from)
}
