//! Scales, normalizes and truncates intervals.

use super::Interval;
use super::types::{DAY, out_of_range};
use super::units::Unit;
use crate::numbers::whole;
use crate::{Error, Modifier, Result};

const DAY_SECONDS: f64 = 86_400.0;

pub(super) fn multiply(interval: Interval, factor: f64) -> Result<Interval> {
    if interval.is_finite() && factor.is_finite() {
        return scale(interval, &|count| count * factor);
    }
    infinity(interval.length().signum() as f64 * factor)
}

pub(super) fn divide(interval: Interval, divisor: f64) -> Result<Interval> {
    if divisor == 0.0 {
        return Err(Error::division_by_zero());
    }
    if interval.is_finite() {
        return scale(interval, &|count| count / divisor);
    }
    infinity(interval.length().signum() as f64 / divisor)
}

fn infinity(sign: f64) -> Result<Interval> {
    if sign == 0.0 || sign.is_nan() {
        return Err(out_of_range("interval"));
    }
    Ok(Interval::infinite(sign > 0.0))
}

/// Applies `scaled` to each field. The order of the floating-point operations decides the last
/// microsecond, so it must not change.
fn scale(interval: Interval, scaled: &dyn Fn(f64) -> f64) -> Result<Interval> {
    let six_places = |number: f64| (number * 1e6).round_ties_even() / 1e6;
    let months = scaled(interval.months.into());
    let days = scaled(interval.days.into());
    let more_days = six_places(months.fract() * 30.0);
    let seconds = six_places((days.fract() + more_days - more_days.trunc()) * DAY_SECONDS);
    let micros = scaled(interval.micros as f64) + seconds % DAY_SECONDS * 1e6;
    let days = days.trunc() + more_days.trunc() + (seconds / DAY_SECONDS).trunc();
    Interval::finite(whole(months), whole(days), round_micros(micros)?)
}

/// Rounds microseconds. Fails unless they fit in an interval.
pub(super) fn round_micros(micros: f64) -> Result<i128> {
    if !(i64::MIN as f64..i64::MAX as f64).contains(&micros) {
        return Err(out_of_range("interval"));
    }
    Ok(whole(micros.round_ties_even()).into())
}

/// Turns every 24 hours into a day, and gives both fields the same sign.
pub(super) fn justify_hours(interval: Interval) -> Result<Interval> {
    if !interval.is_finite() {
        return Ok(interval);
    }
    let (days, micros) = split_days(Interval { months: 0, ..interval }.length());
    Interval::finite(interval.months.into(), days, micros)
}

/// Turns every 30 days into a month, and gives both fields the same sign.
pub(super) fn justify_days(interval: Interval) -> Result<Interval> {
    if !interval.is_finite() {
        return Ok(interval);
    }
    let days = i64::from(interval.months) * 30 + i64::from(interval.days);
    Interval::finite(days / 30, days % 30, interval.micros.into())
}

/// Carries both hours and days, and gives all fields the same sign.
pub(super) fn justify(interval: Interval) -> Result<Interval> {
    if !interval.is_finite() {
        return Ok(interval);
    }
    let (days, micros) = split_days(interval.length());
    Interval::finite(days / 30, days % 30, micros)
}

fn split_days(micros: i128) -> (i64, i128) {
    let day = i128::from(DAY);
    (i64::try_from(micros / day).unwrap_or(i64::MAX), micros % day)
}

/// The smallest field that a modifier keeps, such as the hour of `day to hour`.
pub(super) fn last_unit(modifier: Modifier) -> Unit {
    let last = modifier.interval_fields().and_then(|fields| fields.rsplit(' ').next());
    last.and_then(Unit::named).unwrap_or(Unit::Second)
}

/// Clears the fields below the smallest one that a modifier keeps.
pub(crate) fn keep_fields(interval: Interval, modifier: Modifier) -> Result<Interval> {
    match last_unit(modifier) {
        Unit::Second => Ok(interval),
        unit => truncate(interval, unit),
    }
}

/// Clears the fields below `unit`.
pub(super) fn truncate(interval: Interval, unit: Unit) -> Result<Interval> {
    let cut = |count: i64| count - count % unit.size();
    match unit {
        Unit::Week => Err(Error::unsupported("truncating an interval to weeks")),
        _ if !interval.is_finite() => Ok(interval),
        Unit::Day => Ok(Interval { micros: 0, ..interval }),
        _ if unit < Unit::Day => Ok(Interval { micros: cut(interval.micros), ..interval }),
        _ => Interval::finite(cut(interval.months.into()), 0, 0),
    }
}
