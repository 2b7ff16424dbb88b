//! `extract`, `date_part` and `date_trunc`.

use super::arithmetic::zone_argument;
use super::calendar::{Civil, Clock};
use super::types::{DAY, HOUR, JULIAN_DAYS, MINUTE, SECOND, UNIX_DAYS};
use super::units::Unit;
use super::{Interval, Timestamp, intervals};
use crate::{Call, Error, Numeric, Result, Type, Value, text};

#[derive(Clone, Copy, PartialEq)]
enum Field {
    Unit(Unit),
    Epoch,
    Julian,
    IsoYear,
    Weekday,
    IsoWeekday,
    DayOfYear,
    Offset,
    OffsetHour,
    OffsetMinute,
}

impl Field {
    fn named(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "epoch" => Self::Epoch,
            "julian" => Self::Julian,
            "isoyear" => Self::IsoYear,
            "dow" => Self::Weekday,
            "isodow" => Self::IsoWeekday,
            "doy" => Self::DayOfYear,
            "timezone" => Self::Offset,
            "timezone_hour" => Self::OffsetHour,
            "timezone_minute" => Self::OffsetMinute,
            other => Self::Unit(Unit::named(other)?),
        })
    }

    /// Whether the field of a date grows without bound, instead of repeating.
    fn grows(self) -> bool {
        match self {
            Self::Unit(unit) => unit >= Unit::Year,
            _ => matches!(self, Self::Epoch | Self::Julian | Self::IsoYear),
        }
    }
}

/// The value of a field.
enum Part {
    Whole(i64),
    /// `digits` with `scale` decimal places. `date_part` returns `float`, which is rounded twice.
    Decimal {
        digits: i128,
        scale: u16,
        float: f64,
    },
    /// A field of an infinite value: infinite if the field grows, and otherwise null.
    OfInfinity {
        is_positive: bool,
        grows: bool,
    },
}

/// `extract`, which returns `numeric`, and `date_part`, which returns `double precision`.
pub(super) fn extract(call: &Call<'_>) -> Result<Value> {
    let field = Field::named(call.text(0)?).ok_or_else(|| unknown_unit(call))?;
    let ty = call.ty(1)?;
    let is_exact = call.result == Type::NUMERIC;
    let part = match *call.value(1)? {
        Value::Date(date) if is_exact => {
            let infinite = Part::OfInfinity { is_positive: date.0 > 0, grows: field.grows() };
            of_date(field, date.days())
                .map(|count| if date.is_finite() { Part::Whole(count) } else { infinite })
        }
        Value::Date(date) => of_timestamp(field, date.midnight()?, None),
        Value::Time(time) => of_time(field, time.0),
        Value::Interval(interval) => of_interval(field, interval),
        _ => {
            let time = call.timestamp(1)?;
            of_timestamp(
                field,
                time,
                (ty == Type::TIMESTAMPTZ).then(|| call.context.zone.offset_at(time.0)),
            )
        }
    };
    match part.ok_or_else(|| unsupported_unit(call))? {
        Part::Whole(count) if is_exact => Ok(Numeric::from(count).into()),
        Part::Whole(count) => Ok(Value::Float(count as f64)),
        Part::Decimal { digits, scale, .. } if is_exact => Ok(Numeric::new(digits, scale).into()),
        Part::Decimal { float, .. } => Ok(float.into()),
        Part::OfInfinity { grows: false, .. } => Ok(Value::Null),
        Part::OfInfinity { is_positive, .. } => {
            text::parse(if is_positive { "inf" } else { "-inf" }, call.result, call.context)
        }
    }
}

fn of_timestamp(field: Field, time: Timestamp, offset: Option<i64>) -> Option<Part> {
    if !time.is_finite() {
        return Some(Part::OfInfinity { is_positive: time.0 > 0, grows: field.grows() });
    }
    let local = time.0.saturating_add(offset.unwrap_or(0));
    match field {
        Field::Epoch => of_time(field, time.to_unix()?),
        Field::Julian => None,
        Field::Offset => Some(Part::Whole(offset? / SECOND)),
        Field::OffsetHour => Some(Part::Whole(offset? / HOUR)),
        Field::OffsetMinute => Some(Part::Whole(offset? % HOUR / MINUTE)),
        _ => of_time(field, local.rem_euclid(DAY))
            .or_else(|| of_date(field, local.div_euclid(DAY)).map(Part::Whole)),
    }
}

fn of_date(field: Field, days: i64) -> Option<i64> {
    let date = Civil::of_days(days);
    Some(match field {
        Field::Unit(Unit::Day) => date.day,
        Field::Unit(Unit::Week) => date.iso_week(),
        Field::Unit(Unit::Month) => date.month,
        Field::Unit(Unit::Quarter) => date.quarter(),
        Field::Unit(Unit::Decade) => date.year.div_euclid(10),
        Field::Unit(unit) if unit >= Unit::Year => date.period(unit.size() / 12),
        Field::Epoch => (days + UNIX_DAYS) * (DAY / SECOND),
        Field::Julian => days + JULIAN_DAYS,
        Field::IsoYear => date.iso_year(),
        Field::Weekday => date.iso_weekday() % 7,
        Field::IsoWeekday => date.iso_weekday(),
        Field::DayOfYear => date.day_of_year(),
        _ => return None,
    })
}

fn of_time(field: Field, micros: i64) -> Option<Part> {
    let clock = Clock::of_micros(micros);
    let seconds = |scale: u16, size: f64| {
        let float = clock.second as f64 * (1e6 / size) + clock.micro as f64 / size;
        Part::Decimal { digits: (micros % MINUTE).into(), scale, float }
    };
    Some(match field {
        Field::Unit(Unit::Microsecond) => Part::Whole(micros % MINUTE),
        Field::Unit(Unit::Millisecond) => seconds(3, 1e3),
        Field::Unit(Unit::Second) => seconds(6, 1e6),
        Field::Unit(Unit::Minute) => Part::Whole(clock.minute),
        Field::Unit(Unit::Hour) => Part::Whole(clock.hour),
        Field::Epoch => {
            Part::Decimal { digits: micros.into(), scale: 6, float: micros as f64 / 1e6 }
        }
        _ => return None,
    })
}

fn of_interval(field: Field, interval: Interval) -> Option<Part> {
    let months = i64::from(interval.months);
    let days = i64::from(interval.days);
    let part = match field {
        Field::Unit(Unit::Day) => Part::Whole(days),
        Field::Unit(Unit::Week) => Part::Whole(days / 7),
        Field::Unit(Unit::Month) => Part::Whole(months % 12),
        Field::Unit(Unit::Quarter) => {
            Part::Whole(months % 12 / 3 + if months < 0 { -1 } else { 1 })
        }
        Field::Unit(unit) if unit >= Unit::Year => Part::Whole(months / unit.size()),
        Field::Epoch => {
            // A year counts as 365.25 days, and a remaining month as 30.
            let seconds = [months / 12 * 31_557_600, months % 12 * 2_592_000, days * 86_400];
            let float =
                seconds.iter().fold(interval.micros as f64 / 1e6, |sum, term| sum + *term as f64);
            let total = i128::from(seconds.iter().sum::<i64>()) * i128::from(SECOND);
            Part::Decimal { digits: total + i128::from(interval.micros), scale: 6, float }
        }
        _ => of_time(field, interval.micros)?,
    };
    let grows = field.grows() || matches!(field, Field::Unit(Unit::Hour | Unit::Day));
    Some(if interval.is_finite() {
        part
    } else {
        Part::OfInfinity { is_positive: months > 0, grows }
    })
}

/// `date_trunc(unit, value [, zone])`.
pub(super) fn truncate(call: &Call<'_>) -> Result<Value> {
    let zone = zone_argument(call, 2)?;
    let unit = match Field::named(call.text(0)?) {
        Some(Field::Unit(unit)) => unit,
        Some(Field::Offset | Field::OffsetHour | Field::OffsetMinute) => {
            return Err(unsupported_unit(call));
        }
        _ => return Err(unknown_unit(call)),
    };
    if let Value::Interval(interval) = call.value(1)? {
        return Ok(intervals::truncate(*interval, unit)?.into());
    }
    let time = call.timestamp(1)?;
    if !time.is_finite() {
        return Ok(time.into());
    }
    let local = zone.local_micros(time);
    let date = Civil::of_micros(local);
    let start = match unit {
        Unit::Day => date,
        Unit::Week => date.with_iso_weekday(1),
        Unit::Month => Civil { day: 1, ..date },
        Unit::Quarter => Civil { month: date.quarter() * 3 - 2, day: 1, ..date },
        Unit::Decade => Civil::new_year(date.year - date.year.rem_euclid(10)),
        Unit::Year | Unit::Century | Unit::Millennium => {
            Civil::new_year(date.year - (date.year - 1).rem_euclid(unit.size() / 12))
        }
        // The offset stays, so that the two passes through a repeated hour remain apart.
        _ => return Ok(Timestamp::finite(time.0 - local.rem_euclid(unit.size()))?.into()),
    };
    Ok(zone.instant(start.at(0))?.into())
}

fn unknown_unit(call: &Call<'_>) -> Error {
    Error::invalid_parameter(format!(
        "unit \"{:.63}\" not recognized",
        call.text(0).unwrap_or_default()
    ))
}

fn unsupported_unit(call: &Call<'_>) -> Error {
    let ty = call.ty(1).unwrap_or(Type::UNKNOWN);
    Error::unsupported(format!("unit \"{:.63}\" of type {ty}", call.text(0).unwrap_or_default()))
}
