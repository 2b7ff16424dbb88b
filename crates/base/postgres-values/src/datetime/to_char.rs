//! `to_char` for timestamps and intervals.

use std::fmt::Write;

use super::ZoneState;
use super::calendar::{Civil, Clock};
use super::conversions::zone_of;
use super::output::write_field;
use super::template::{self, Field, Item, Kind, unsupported};
use super::types::{DAY, HOUR, JULIAN_DAYS, MINUTE, SECOND};
use crate::{Call, Error, Result, SqlState, Type, Value};

/// The value to format. An interval has its years, months and days in `date`.
struct Subject {
    date: Civil,
    micros: i64,
    zone: Option<ZoneState>,
    is_interval: bool,
}

pub(super) fn to_char(call: &Call<'_>) -> Result<Value> {
    let template = call.text(1)?;
    let subject = match *call.value(0)? {
        _ if template.is_empty() => return Ok(Value::Null),
        Value::Timestamp(time) if time.is_finite() => {
            let ty = call.ty(0)?;
            let local = zone_of(ty, call.context).local_micros(time);
            let zone = (ty == Type::TIMESTAMPTZ).then(|| call.context.zone.state_at(time));
            Subject {
                date: Civil::of_micros(local),
                micros: local.rem_euclid(DAY),
                zone,
                is_interval: false,
            }
        }
        Value::Interval(interval) if interval.is_finite() => {
            let months = i64::from(interval.months);
            let date = Civil { year: months / 12, month: months % 12, day: interval.days.into() };
            Subject { date, micros: interval.micros, zone: None, is_interval: true }
        }
        _ => return Ok(Value::Null),
    };
    let mut out = String::new();
    for item in template::parse(template)? {
        match item {
            Item::Literal(letter) | Item::Quoted(letter) => out.push(letter),
            Item::Field(field) => subject.write(field, &mut out)?,
        }
    }
    Ok(out.into())
}

impl Subject {
    fn write(&self, field: Field, out: &mut String) -> Result<()> {
        let offset = self.zone.as_ref().map_or(0, |zone| zone.offset_micros);
        let sign = if offset < 0 { "-" } else { "+" };
        let needs_date = field.kind >= Kind::OffsetMinute
            || matches!(field.kind, Kind::Weekday | Kind::IsoWeekday);
        match field.kind {
            Kind::Unsupported => return Err(unsupported(field.spelling)),
            Kind::Meridiem => write_word(field, (self.micros % DAY >= DAY / 2).into(), out),
            _ if self.is_interval && needs_date => {
                let message = format!("an interval has no \"{}\"", field.spelling);
                return Err(Error::new(SqlState::INVALID_DATETIME_FORMAT, message));
            }
            Kind::MonthName => write_word(field, self.date.month - 1, out),
            Kind::DayName => write_word(field, self.date.iso_weekday() % 7, out),
            Kind::Era => write_word(field, (self.date.year <= 0).into(), out),
            Kind::ZoneName => match &self.zone {
                Some(zone) if field.spelling == "TZ" => out.push_str(&zone.abbreviation),
                Some(zone) => out.push_str(&zone.abbreviation.to_ascii_lowercase()),
                None => {}
            },
            Kind::OffsetHour => write_field(sign, offset / HOUR, 2, out),
            Kind::OffsetMinute => write_field("", offset % HOUR / MINUTE, 2, out),
            Kind::Offset => {
                write_field(sign, offset / HOUR, if field.is_padded { 2 } else { 0 }, out);
                if offset % HOUR != 0 {
                    write_field(":", offset % HOUR / MINUTE, 2, out);
                }
            }
            _ => self.write_number(field, out)?,
        }
        Ok(())
    }

    fn write_number(&self, field: Field, out: &mut String) -> Result<()> {
        let full = self.number(field).ok_or_else(|| unsupported(field.spelling))?;
        let number = match field.kind {
            Kind::Year | Kind::IsoYear if field.width < 4 => full % power_of_ten(field.width),
            Kind::Hour12 if full % 12 == 0 => 12,
            Kind::Hour12 => full % 12,
            _ => full,
        };
        // A minus sign takes the place of a digit only in days and fractions.
        let width = match field.kind {
            Kind::Fraction => field.width,
            _ if !field.is_padded || field.width == 1 => 0,
            Kind::Day | Kind::DayOfYear => field.width,
            _ => field.width + usize::from(full < 0),
        };
        write!(out, "{number:0width$}")?;
        if let Some(spelling) = field.ordinal {
            let suffix = match (number.abs() / 10 % 10, number.abs() % 10) {
                (1, _) | (_, 0 | 4..) => "th",
                (_, 1) => "st",
                (_, 2) => "nd",
                _ => "rd",
            };
            out.push_str(&in_case_of(spelling, suffix));
        }
        Ok(())
    }

    fn number(&self, field: Field) -> Option<i64> {
        let date = self.date;
        let clock = Clock::of_micros(self.micros);
        Some(match field.kind {
            Kind::Hour12 | Kind::Hour24 => clock.hour,
            Kind::Minute => clock.minute,
            Kind::Second => clock.second,
            Kind::SecondOfDay => self.micros / SECOND,
            Kind::Fraction => clock.micro / power_of_ten(6 - field.width),
            Kind::Month => date.month,
            Kind::Day => date.day,
            Kind::Year if self.is_interval => date.year,
            Kind::DayOfYear if self.is_interval => {
                i32::try_from((date.year * 12 + date.month) * 30 + date.day).ok()?.into()
            }
            _ if self.is_interval => return None,
            Kind::Year => date.signed_year().abs(),
            Kind::IsoYear => date.iso_year().abs(),
            Kind::Century => date.period(100),
            Kind::Quarter => date.quarter(),
            Kind::Week => (date.day_of_year() + 6) / 7,
            Kind::IsoWeek => date.iso_week(),
            Kind::WeekOfMonth => (date.day + 6) / 7,
            Kind::DayOfYear => date.day_of_year(),
            Kind::IsoDayOfYear => (date.iso_week() - 1) * 7 + date.iso_weekday(),
            Kind::Weekday => date.iso_weekday() % 7 + 1,
            Kind::IsoWeekday => date.iso_weekday(),
            Kind::Julian => date.days() + JULIAN_DAYS,
            _ => return None,
        })
    }
}

fn write_word(field: Field, index: i64, out: &mut String) {
    let word =
        usize::try_from(index).ok().and_then(|index| field.words().nth(index)).unwrap_or_default();
    out.push_str(&in_case_of(field.spelling, word));
    if field.is_padded {
        out.extend((word.len()..field.width).map(|_| ' '));
    }
}

fn in_case_of(spelling: &str, word: &str) -> String {
    if spelling.starts_with(char::is_lowercase) {
        word.to_ascii_lowercase()
    } else if spelling.contains(char::is_lowercase) {
        word.to_owned()
    } else {
        word.to_ascii_uppercase()
    }
}

/// Ten to the power of a pattern's width, which is at most 9.
pub(super) fn power_of_ten(exponent: usize) -> i64 {
    std::iter::repeat_n(10, exponent).product()
}
