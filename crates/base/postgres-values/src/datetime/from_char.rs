//! `to_date` and `to_timestamp` with a template.

use super::calendar::{Civil, Clock, complete_year};
use super::input::{Fault, number, offset_length};
use super::scanner::Scanner;
use super::template::{self, Field, Item, Kind, unsupported};
use super::to_char::power_of_ten;
use super::types::SECOND;
use super::{Date, Zone, apply_precision};
use crate::{Call, Error, Result, Type, Value};

pub(super) fn from_char(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let items = template::parse(call.text(1)?)?;
    let mut reader = Reader {
        scanner: Scanner::new(text),
        fields: [None; _],
        surplus: 0,
        skipped_minus: false,
        offset_sign: 1,
        precision: 6,
    };
    let value = reader.read(&items).and_then(|()| reader.value(call));
    value.map_err(|fault| fault.into_error(call.result, text))
}

struct Reader<'a> {
    scanner: Scanner<'a>,
    /// The number for each [`Kind`] that has been read.
    fields: [Option<i64>; Kind::Unsupported as usize],
    /// The characters skipped since the last field, less those in the template.
    surplus: isize,
    /// Whether the last character was a minus that was taken for a separator.
    skipped_minus: bool,
    offset_sign: i64,
    precision: i32,
}

impl Reader<'_> {
    /// Reads until the text or the template ends.
    fn read(&mut self, items: &[Item]) -> Result<(), Fault> {
        let is_separator =
            |letter: char| letter.is_ascii_punctuation() || letter.is_ascii_whitespace();
        for (index, item) in items.iter().enumerate() {
            if self.scanner.is_done() {
                break;
            }
            if index == 0 || matches!(item, Item::Field(_)) {
                self.skip_spaces();
            }
            match *item {
                Item::Field(field) => {
                    self.read_field(field, items.get(index + 1))?;
                    self.surplus = 0;
                    self.skipped_minus = false;
                    self.skip_spaces();
                }
                Item::Literal(letter) if is_separator(letter) => {
                    if self.scanner.peek().is_some_and(is_separator) {
                        self.skip_character();
                    } else {
                        self.surplus -= 1;
                    }
                }
                _ if self.surplus > 0 => self.surplus -= 1,
                _ => self.skip_character(),
            }
        }
        Ok(())
    }

    fn skip_spaces(&mut self) {
        while self.scanner.peek().is_some_and(|next| next.is_ascii_whitespace()) {
            self.skip_character();
            self.surplus += 1;
        }
    }

    fn skip_character(&mut self) {
        self.skipped_minus = self.scanner.character() == Some('-');
    }

    fn read_field(&mut self, field: Field, next: Option<&Item>) -> Result<(), Fault> {
        match field.kind {
            Kind::MonthName | Kind::DayName | Kind::Meridiem | Kind::Era => {
                let found =
                    (0..).zip(field.words()).find(|(_, word)| self.scanner.eat_ignoring_case(word));
                let (index, _) = found.ok_or(Fault::Syntax)?;
                if field.kind == Kind::MonthName {
                    self.set(Kind::Month, index + 1)
                } else {
                    self.set(field.kind, index)
                }
            }
            Kind::Offset | Kind::OffsetHour => {
                let implied = if self.surplus > 0 && self.skipped_minus { -1 } else { 1 };
                self.offset_sign = self.scanner.sign().unwrap_or(implied);
                self.read_number(Field { kind: Kind::OffsetHour, ..field }, next)?;
                if field.kind == Kind::Offset && self.scanner.eat(":") {
                    self.read_number(Field { kind: Kind::OffsetMinute, ..field }, next)?;
                }
                Ok(())
            }
            Kind::Century
            | Kind::Week
            | Kind::WeekOfMonth
            | Kind::IsoDayOfYear
            | Kind::Weekday
            | Kind::Julian
            | Kind::SecondOfDay
            | Kind::ZoneName
            | Kind::Unsupported => Err(unsupported(field.spelling).into()),
            _ => self.read_number(field, next),
        }
    }

    /// A number has a fixed width only if another one follows it directly.
    fn read_number(&mut self, field: Field, next: Option<&Item>) -> Result<(), Fault> {
        if self.scanner.sign().is_some() {
            return Err(Error::unsupported(format!("a sign before \"{}\"", field.spelling)).into());
        }
        let precedes_number = next.is_some_and(|next| match next {
            Item::Field(next) => next.kind < Kind::MonthName,
            Item::Literal(letter) | Item::Quoted(letter) => letter.is_ascii_digit(),
        });
        // `FF1` to `FF6` read microseconds, and round the result.
        let precision = field.spelling.get(2..).and_then(|digit| digit.parse().ok());
        let precision = precision.filter(|_| field.kind == Kind::Fraction);
        self.precision = precision.unwrap_or(self.precision);
        let digits = if precedes_number && field.is_padded && field.ordinal.is_none() {
            let digits = self.scanner.take(field.width).ok_or(Fault::Syntax)?;
            digits
                .bytes()
                .all(|byte| byte.is_ascii_digit())
                .then_some(digits)
                .ok_or(Fault::Syntax)?
        } else {
            self.scanner.digits()
        };
        if field.ordinal.is_some() {
            self.scanner.character();
            self.scanner.character();
        }
        let count = number(digits)?;
        match field.kind {
            Kind::Year | Kind::IsoYear if field.width < 4 && digits.len() < 4 => {
                // An earlier year must equal this one as it is written.
                self.set(field.kind, count)?;
                self.replace(field.kind, complete_year(count));
                Ok(())
            }
            Kind::Fraction if self.has_any(&[field.kind]) => {
                Err(unsupported(field.spelling).into())
            }
            Kind::Fraction => {
                let places = digits.len().min(if precision.is_some() { 6 } else { field.width });
                self.set(field.kind, count * power_of_ten(6 - places))
            }
            Kind::Hour12 => self.set(Kind::Hour24, count).and(self.set(field.kind, count)),
            kind => self.set(kind, count),
        }
    }

    /// A field may repeat only with the same number.
    fn set(&mut self, kind: Kind, number: i64) -> Result<(), Fault> {
        match self.replace(kind, number) {
            Some(earlier) if earlier != 0 && earlier != number => Err(Fault::Syntax),
            _ => Ok(()),
        }
    }

    fn replace(&mut self, kind: Kind, number: i64) -> Option<i64> {
        self.fields.get_mut(kind as usize)?.replace(number)
    }

    fn field(&self, kind: Kind) -> Option<i64> {
        *self.fields.get(kind as usize)?
    }

    fn has_any(&self, kinds: &[Kind]) -> bool {
        kinds.iter().any(|kind| self.field(*kind).is_some())
    }

    fn get(&self, kind: Kind) -> i64 {
        self.field(kind).unwrap_or(0)
    }

    fn value(&self, call: &Call<'_>) -> Result<Value, Fault> {
        let time = self.time()?;
        let date = self.date()?;
        let offset = Clock {
            hour: self.get(Kind::OffsetHour),
            minute: self.get(Kind::OffsetMinute),
            ..Clock::default()
        };
        let offset = self.offset_sign * offset_length(offset)?;
        if call.result == Type::DATE {
            return Ok(Date::finite(date.days())?.into());
        }
        let has_offset = self.has_any(&[Kind::OffsetHour, Kind::OffsetMinute]);
        let zone = if has_offset { &Zone::of_offset(offset) } else { &call.context.zone };
        Ok(apply_precision(zone.instant(date.at(time))?.into(), self.precision)?)
    }

    fn time(&self) -> Result<i64, Fault> {
        let hour = match self.get(Kind::Hour24) {
            hour if !self.has_any(&[Kind::Hour12, Kind::Meridiem]) => hour,
            hour @ 1..=12 => hour % 12 + 12 * self.get(Kind::Meridiem),
            _ => return Err(Fault::Syntax),
        };
        let clock = Clock {
            hour,
            minute: self.get(Kind::Minute),
            second: self.get(Kind::Second),
            micro: self.get(Kind::Fraction),
        };
        let is_valid = hour < 24 && clock.second < 60 && clock.micro < SECOND;
        clock.time_of_day().filter(|_| is_valid).ok_or(Fault::Range)
    }

    /// A field that is zero counts as absent.
    fn date(&self) -> Result<Civil, Fault> {
        let written_year = self.get(Kind::Year).max(self.get(Kind::IsoYear));
        let is_bc = written_year > 0 && self.get(Kind::Era) == 1;
        let year = if is_bc { 1 - written_year } else { written_year };
        if self.has_any(&[Kind::IsoYear, Kind::IsoWeek, Kind::IsoWeekday]) {
            return self.week_date(year);
        }
        if let day @ 1.. = self.get(Kind::DayOfYear) {
            if written_year == 0 || self.has_any(&[Kind::Month, Kind::Day]) {
                return Err(Fault::Syntax);
            }
            let date = Civil::of_days(Civil { year, month: 1, day }.days());
            return (date.year == year).then_some(date).ok_or(Fault::Range);
        }
        let date =
            Civil { year, month: self.get(Kind::Month).max(1), day: self.get(Kind::Day).max(1) };
        date.is_valid().then_some(date).ok_or(Fault::Range)
    }

    fn week_date(&self, year: i64) -> Result<Civil, Fault> {
        if self.has_any(&[Kind::Year, Kind::Month, Kind::Day, Kind::DayOfYear]) {
            return Err(Fault::Syntax);
        }
        let named = self.field(Kind::DayName).map(|index| (index + 6) % 7 + 1);
        match (self.get(Kind::IsoWeek), self.field(Kind::IsoWeekday).or(named).unwrap_or(1)) {
            (0, _) => Ok(Civil::new_year(year)),
            // January 4 is always in the first week.
            (week @ 1..=99, weekday @ 1..=7) => {
                Ok(Civil { year, month: 1, day: week * 7 - 3 }.with_iso_weekday(weekday))
            }
            _ => Err(Fault::Range),
        }
    }
}
