//! Builds dates, times and intervals from numbers.

use super::arithmetic::zone_argument;
use super::calendar::{Civil, Clock};
use super::input::read_offset;
use super::intervals::round_micros;
use super::scanner::Scanner;
use super::types::{DAY, HOUR, MINUTE, SECOND, UNIX_DAYS, out_of_range, to_micros};
use super::{Date, Interval, Time, Timestamp, Zone};
use crate::{Call, Error, Result, Type, Value};

pub(super) fn make_date(call: &Call<'_>) -> Result<Value> {
    Ok(Date::finite(date(call)?.days())?.into())
}

pub(super) fn make_time(call: &Call<'_>) -> Result<Value> {
    Ok(Time(time(call, 0)?).into())
}

/// `make_timestamp` and `make_timestamptz`.
pub(super) fn make_timestamp(call: &Call<'_>) -> Result<Value> {
    let local = Timestamp::finite(date(call)?.at(time(call, 3)?))?;
    let zone = match call.values.get(6) {
        // Here, unlike in `at time zone`, a positive offset is east of Greenwich.
        Some(Value::Text(name)) if !name.starts_with(char::is_alphabetic) => {
            let mut scanner = Scanner::new(name);
            let offset = read_offset(&mut scanner).ok().filter(|_| scanner.is_done());
            Zone::of_offset(offset.ok_or_else(|| {
                Error::invalid_parameter(format!("invalid time zone offset \"{name:.63}\""))
            })?)
        }
        _ => zone_argument(call, 6)?,
    };
    Ok(zone.to_utc(local)?.into())
}

fn date(call: &Call<'_>) -> Result<Civil> {
    let year = call.int(0)?;
    let date = Civil { year: year + i64::from(year < 0), month: call.int(1)?, day: call.int(2)? };
    if year != 0 && date.is_valid() { Ok(date) } else { Err(out_of_range("date field")) }
}

fn time(call: &Call<'_>, first: usize) -> Result<i64> {
    let seconds = call.float(first + 2)?;
    let micro = to_micros(seconds);
    let clock = Clock { hour: call.int(first)?, minute: call.int(first + 1)?, second: 0, micro };
    let is_valid = !seconds.is_nan() && (0..=MINUTE).contains(&micro);
    is_valid.then_some(clock).and_then(Clock::time_of_day).ok_or_else(|| out_of_range("time field"))
}

/// `make_interval(years, months, weeks, days, hours, mins, secs)`. Omitted arguments are zero.
pub(super) fn make_interval(call: &Call<'_>) -> Result<Value> {
    let count = |index: usize| call.values.get(index).map_or(Ok(0), Value::int);
    let seconds = call.values.get(6).map_or(Ok(0.0), Value::float)?;
    if seconds.is_finite() && (seconds * 1e6).is_infinite() {
        return Err(Error::out_of_range(Type::FLOAT8));
    }
    let micros = i128::from(count(4)? * HOUR + count(5)? * MINUTE) + round_micros(seconds * 1e6)?;
    Ok(Interval::finite(count(0)? * 12 + count(1)?, count(2)? * 7 + count(3)?, micros)?.into())
}

/// `to_timestamp(seconds)`, which counts from 1970.
pub(super) fn from_epoch(call: &Call<'_>) -> Result<Value> {
    Ok(Value::Timestamp(match call.float(0)? {
        f64::INFINITY => Timestamp::MAX,
        f64::NEG_INFINITY => Timestamp::MIN,
        seconds if seconds.is_nan() => return Err(out_of_range("timestamp")),
        seconds => Timestamp::finite(to_micros(seconds - (UNIX_DAYS * DAY / SECOND) as f64))?,
    }))
}
