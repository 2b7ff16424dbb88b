//! Writes dates, times, timestamps and intervals as text.

use std::fmt::Write;

use super::calendar::{Civil, Clock};
use super::types::{DAY, HOUR};
use super::{Date, Interval, Timestamp};
use crate::{Context, Result, Type, Value};

#[derive(Clone, Copy, PartialEq)]
enum Style {
    Sql,
    Json,
}

/// Appends the text form.
pub(crate) fn write_text(
    value: &Value,
    ty: Type,
    context: &Context,
    out: &mut String,
) -> Result<()> {
    write(value, ty, context, Style::Sql, out)
}

/// Appends the content of the value's JSON string, in which timestamps follow ISO 8601.
pub(crate) fn write_json(
    value: &Value,
    ty: Type,
    context: &Context,
    out: &mut String,
) -> Result<()> {
    write(value, ty, context, Style::Json, out)
}

fn write(value: &Value, ty: Type, context: &Context, style: Style, out: &mut String) -> Result<()> {
    match *value {
        Value::Date(Date::MAX)
        | Value::Timestamp(Timestamp::MAX)
        | Value::Interval(Interval::MAX) => out.push_str("infinity"),
        Value::Date(Date::MIN)
        | Value::Timestamp(Timestamp::MIN)
        | Value::Interval(Interval::MIN) => out.push_str("-infinity"),
        Value::Date(date) => {
            let date = Civil::of_days(date.days());
            write_date(date, out);
            out.push_str(era(date));
        }
        Value::Timestamp(Timestamp(micros)) => {
            let east = (ty == Type::TIMESTAMPTZ).then(|| context.zone.offset_at(micros));
            let local = micros.saturating_add(east.unwrap_or(0));
            let date = Civil::of_micros(local);
            write_date(date, out);
            out.push(if style == Style::Json { 'T' } else { ' ' });
            write_clock(local.rem_euclid(DAY), out);
            if let Some(east) = east {
                write_offset(east, out);
                if style == Style::Json && east % HOUR == 0 {
                    out.push_str(":00");
                }
            }
            out.push_str(era(date));
        }
        Value::Time(time) => write_clock(time.0, out),
        _ if context.interval_style == crate::IntervalStyle::Iso8601 => {
            write_duration(value.interval()?, out)?;
        }
        _ => write_interval(value.interval()?, out)?,
    }
    Ok(())
}

fn write_date(date: Civil, out: &mut String) {
    write_field("", date.signed_year(), 4, out);
    write_field("-", date.month, 2, out);
    write_field("-", date.day, 2, out);
}

fn era(date: Civil) -> &'static str {
    if date.year > 0 { "" } else { " BC" }
}

fn write_clock(micros: i64, out: &mut String) {
    let clock = Clock::of_micros(micros);
    write_field("", clock.hour, 2, out);
    write_field(":", clock.minute, 2, out);
    write_field(":", clock.second, 2, out);
    if clock.micro != 0 {
        write_field(".", clock.micro, 6, out);
        out.truncate(out.trim_end_matches('0').len());
    }
}

/// Appends an offset as `+02`, with minutes and seconds only where it has them.
pub(super) fn write_offset(east: i64, out: &mut String) {
    let clock = Clock::of_micros(east);
    write_field(if east < 0 { "-" } else { "+" }, clock.hour, 2, out);
    if east % HOUR != 0 {
        write_field(":", clock.minute, 2, out);
    }
    if clock.second != 0 {
        write_field(":", clock.second, 2, out);
    }
}

fn write_interval(interval: Interval, out: &mut String) -> Result<()> {
    let Interval { months, days, micros } = interval;
    // A field has an explicit plus sign after a negative one.
    let lead = |previous: i32, count: i64| match previous {
        0 => "",
        ..0 if count > 0 => " +",
        _ => " ",
    };
    let mut previous = 0;
    for (count, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count != 0 {
            let plural = if count == 1 { "" } else { "s" };
            write!(out, "{}{count} {unit}{plural}", lead(previous, count.into()))?;
            previous = count;
        }
    }
    if micros != 0 || previous == 0 {
        out.push_str(lead(previous, micros));
        out.push_str(if micros < 0 { "-" } else { "" });
        write_clock(micros, out);
    }
    Ok(())
}

/// Writes an interval as a duration of ISO 8601.
fn write_duration(interval: Interval, out: &mut String) -> Result<()> {
    const MINUTE: i64 = 60_000_000;
    let Interval { months, days, micros } = interval;
    out.push('P');
    for (count, unit) in [(months / 12, 'Y'), (months % 12, 'M'), (days, 'D')] {
        if count != 0 {
            write!(out, "{count}{unit}")?;
        }
    }
    let is_zero = months == 0 && days == 0 && micros == 0;
    out.extend((micros != 0 || is_zero).then_some('T'));
    for (count, unit) in [(micros / MINUTE / 60, 'H'), (micros / MINUTE % 60, 'M')] {
        if count != 0 {
            write!(out, "{count}{unit}")?;
        }
    }
    let rest = (micros % MINUTE).abs();
    if rest != 0 || is_zero {
        let sign = if micros < 0 { "-" } else { "" };
        let seconds = format!("{}.{:06}", rest / 1_000_000, rest % 1_000_000);
        write!(out, "{sign}{}S", seconds.trim_end_matches('0').trim_end_matches('.'))?;
    }
    Ok(())
}

/// Appends `prefix` and the magnitude of `number`, with at least `width` digits.
pub(super) fn write_field(prefix: &str, number: i64, width: usize, out: &mut String) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number.unsigned_abs());
    out.push_str(prefix);
    out.extend((digits.len()..width).map(|_| '0'));
    out.push_str(digits);
}
