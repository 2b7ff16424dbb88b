//! Parses dates, times and timestamps.

use super::calendar::{Civil, Clock, MONTHS, WEEKDAYS, abbreviated, complete_year};
use super::scanner::Scanner;
use super::types::{DAY, UNIX_DAYS, to_micros};
use super::{Date, Time, Timestamp, Zone, cast, interval_input};
use crate::{Context, Error, Modifier, Result, SqlState, Type, Value};

/// The length of a date, a time or an interval, without the spaces around it.
pub(super) const TEXT_BYTES_MAX: usize = 256;

/// The reason why a text is not a value.
pub(super) enum Fault {
    Syntax,
    Range,
    Offset,
    Other(Error),
}

impl Fault {
    pub(super) fn into_error(self, ty: Type, text: &str) -> Error {
        let (state, problem) = match self {
            Self::Syntax => (SqlState::INVALID_DATETIME_FORMAT, "invalid input syntax"),
            Self::Range if ty == Type::INTERVAL => {
                (SqlState::INTERVAL_FIELD_OVERFLOW, "field out of range")
            }
            Self::Range => (SqlState::DATETIME_FIELD_OVERFLOW, "field out of range"),
            Self::Offset => {
                (SqlState::INVALID_TIME_ZONE_DISPLACEMENT_VALUE, "time zone offset out of range")
            }
            Self::Other(error) => return error,
        };
        Error::new(state, format!("{problem} for type {ty}: \"{text:.200}\""))
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Parses the text form of a date, a time, a timestamp or an interval.
pub(crate) fn parse_text(text: &str, ty: Type, context: &Context) -> Result<Value> {
    if ty == Type::INTERVAL {
        return interval_input::parse(text, Modifier::NONE).map(Value::from);
    }
    parse(text, ty, context).map_err(|fault| fault.into_error(ty, text))
}

fn parse(text: &str, ty: Type, context: &Context) -> Result<Value, Fault> {
    let text = text.trim_ascii().to_ascii_lowercase();
    let special = match text.as_str() {
        _ if text.len() > TEXT_BYTES_MAX => return Err(Fault::Syntax),
        "now" => {
            return Ok(cast(&context.transaction_time.into(), Type::TIMESTAMPTZ, ty, context)?);
        }
        "infinity" | "+infinity" => Timestamp::MAX,
        "-infinity" => Timestamp::MIN,
        "epoch" => Timestamp(-UNIX_DAYS * DAY),
        text => return Parts::read(text, ty, context)?.value(ty, context),
    };
    match ty {
        Type::TIME => Err(Fault::Syntax),
        Type::DATE => Ok(cast(&special.into(), Type::TIMESTAMP, ty, context)?),
        _ => Ok(special.into()),
    }
}

#[derive(Default)]
struct Parts<'a> {
    /// The digits of the year, whose count decides whether the century is implied.
    year: Option<&'a str>,
    month: Option<i64>,
    day: Option<i64>,
    is_month_named: bool,
    named_day: Option<Civil>,
    weekday: Option<i64>,
    clock: Option<Clock>,
    zone: Option<Zone>,
    is_pm: Option<bool>,
    is_bc: Option<bool>,
}

impl<'a> Parts<'a> {
    fn read(text: &'a str, ty: Type, context: &Context) -> Result<Self, Fault> {
        let mut parts = Self::default();
        let mut scanner = Scanner::new(text);
        while let Some(next) = scanner.peek() {
            if let Some(clock) = scanner.clock() {
                if clock.length().is_none_or(|micros| micros > DAY && ty != Type::TIME) {
                    return Err(Fault::Range);
                }
                set_once(&mut parts.clock, clock)?;
            } else if next.is_ascii_digit() {
                parts.read_number(&mut scanner, ty)?;
            } else if next.is_ascii_alphabetic() {
                parts.read_word(&mut scanner, ty, context)?;
            } else {
                set_once(&mut parts.zone, Zone::of_offset(read_offset(&mut scanner)?))?;
            }
            scanner.take_while(is_gap);
        }
        Ok(parts)
    }

    fn date_fields(&self) -> usize {
        let fields = [self.year.is_some(), self.month.is_some(), self.day.is_some()];
        fields.into_iter().map(usize::from).sum::<usize>() + self.named_day.map_or(0, |_| 3)
    }

    fn read_number(&mut self, scanner: &mut Scanner<'a>, ty: Type) -> Result<(), Fault> {
        let start = *scanner;
        let digits = scanner.digits();
        let stands_alone = self.date_fields() == 0 && !matches!(scanner.peek(), Some('-' | '/'));
        let is_time = ty == Type::TIME
            && (stands_alone || (self.date_fields() == 0 && is_final_offset(*scanner)));
        if self.date_fields() >= 3 || is_time {
            let packed = match digits.len() {
                4 => number(digits)? * 100,
                6 => number(digits)?,
                _ => return Err(Fault::Syntax),
            };
            let mut ahead = *scanner;
            if ahead.eat("-") && ahead.clock().is_some() {
                return Err(Fault::Syntax);
            }
            let micro = scanner.fraction().map_or(0, to_micros);
            let clock = Clock {
                hour: packed / 10_000,
                minute: packed / 100 % 100,
                second: packed % 100,
                micro,
            };
            return set_once(&mut self.clock, clock);
        }
        if let Some(separator @ ('-' | '/' | '.')) = scanner.peek() {
            scanner.character();
            let is_numeric = scanner.peek().is_some_and(|next| next.is_ascii_digit());
            scanner.take_while(|byte| {
                char::from(*byte) == separator
                    || byte.is_ascii_digit()
                    || (!is_numeric && byte.is_ascii_alphabetic())
            });
            // A time may have a date only at its start, directly before the hours and minutes.
            let mut ahead = *scanner;
            ahead.take_while(is_gap);
            if ty == Type::TIME && (self.zone.is_some() || ahead.clock().is_none()) {
                return Err(Fault::Syntax);
            }
            self.add_joined(scanner.since(start))?;
            // Web servers log `31/Jan/2026:12:00:00`.
            scanner.eat(":");
            return Ok(());
        }
        if digits.len() < 6 || (self.date_fields() > 0 && self.clock.is_some()) {
            return self.add_number(digits);
        }
        let (year, rest) = digits.split_at(digits.len() - 4);
        let (month, day) = rest.split_at(2);
        set_once(&mut self.year, year)?;
        set_once(&mut self.month, number(month)?)?;
        set_once(&mut self.day, number(day)?)
    }

    /// Adds fields that separators join, as in `2026-01-31` or `31/Jan/2026`. They must complete
    /// the date, and only a zone or other fields of the date may precede them.
    fn add_joined(&mut self, text: &'a str) -> Result<(), Fault> {
        let fields = || text.split(['-', '/', '.']);
        self.is_month_named = false;
        for name in fields().filter(|field| !is_digits(field)) {
            set_once(&mut self.month, position(MONTHS, name).ok_or(Fault::Syntax)?)?;
            self.is_month_named = true;
        }
        for digits in fields().filter(|field| is_digits(field)) {
            self.add_number(digits)?;
        }
        let is_decimal = text.split_once('.').is_some_and(|(a, b)| is_digits(a) && is_digits(b));
        let is_late = self.clock.is_some()
            || self.weekday.is_some()
            || self.is_pm.is_some()
            || self.is_bc.is_some();
        if is_decimal || is_late || self.date_fields() != 3 { Err(Fault::Syntax) } else { Ok(()) }
    }

    /// The order is month, day and year, unless a number with over two digits puts the year first.
    fn add_number(&mut self, digits: &'a str) -> Result<(), Fault> {
        let is_long = digits.len() > 2;
        match (self.year, self.month, self.day) {
            (None, None, _) if is_long => set_once(&mut self.year, digits),
            // This would be the day of the year.
            (_, None, _) if digits.len() == 3 => Err(Fault::Syntax),
            (_, None, _) => set_once(&mut self.month, number(digits)?),
            (None, _, day) if day.is_some() || (is_long && self.is_month_named) => {
                set_once(&mut self.year, digits)
            }
            _ => set_once(&mut self.day, number(digits)?),
        }
    }

    fn read_word(
        &mut self,
        scanner: &mut Scanner<'a>,
        ty: Type,
        context: &Context,
    ) -> Result<(), Fault> {
        let start = *scanner;
        let word = scanner.letters();
        let relative = |days: i64| -> Result<Civil> {
            Ok(Civil::of_micros(context.zone.to_local(context.transaction_time)?.0 + days * DAY))
        };
        let has_date = ty != Type::TIME;
        let precedes_digit = scanner.peek().is_some_and(|next| next.is_ascii_digit());
        match word {
            "t" if precedes_digit && self.date_fields() == if has_date { 3 } else { 0 } => Ok(()),
            "at" | "on" => Ok(()),
            // A word before a minus, as in `pm-8`, is a POSIX zone.
            "am" | "pm" if scanner.peek() != Some('-') => set_once(&mut self.is_pm, word == "pm"),
            "ad" | "bc" if scanner.peek() != Some('-') => set_once(&mut self.is_bc, word == "bc"),
            "yesterday" if has_date => set_once(&mut self.named_day, relative(-1)?),
            "today" if has_date => set_once(&mut self.named_day, relative(0)?),
            "tomorrow" if has_date => set_once(&mut self.named_day, relative(1)?),
            "allballs" if !has_date => set_once(&mut self.clock, Clock::default()),
            _ => {
                if let Some(weekday) = position(WEEKDAYS, word).filter(|_| has_date) {
                    return set_once(&mut self.weekday, weekday);
                }
                if let Some(month) = position(MONTHS, word).filter(|_| has_date) {
                    if matches!(scanner.peek(), Some('-' | '/' | '.')) {
                        scanner.take_while(|byte| {
                            byte.is_ascii_alphanumeric() || b"-/.+:".contains(byte)
                        });
                        return self.add_joined(scanner.since(start));
                    }
                    // A number that was taken for the month is the day, as in `3 March`.
                    if !self.is_month_named && self.day.is_none() {
                        self.day = self.month.take_if(|day| (1..=31).contains(day));
                    }
                    self.is_month_named = true;
                    return set_once(&mut self.month, month);
                }
                *scanner = start;
                let name = scanner
                    .take_while(|byte| byte.is_ascii_alphanumeric() || b"/_+-:".contains(byte));
                match context.zone.resolve(name) {
                    _ if word == "t" || (has_date && self.date_fields() < 2) => Err(Fault::Syntax),
                    Err(error)
                        if name == word && error.state() == SqlState::INVALID_PARAMETER_VALUE =>
                    {
                        Err(Fault::Syntax)
                    }
                    zone => set_once(&mut self.zone, zone?),
                }
            }
        }
    }

    fn value(&self, ty: Type, context: &Context) -> Result<Value, Fault> {
        let time = self.time().ok_or(Fault::Range)?;
        if ty == Type::TIME {
            let needs_date = self.zone.as_ref().is_some_and(|zone| zone.fixed_offset().is_none());
            if needs_date || self.date_fields() > 0 {
                self.date()?;
            }
            return self.clock.map(|_| Time(time).into()).ok_or(Fault::Syntax);
        }
        let date = self.date()?;
        Ok(match ty {
            Type::DATE => Date::finite(date.days())?.into(),
            Type::TIMESTAMP => Timestamp::finite(date.at(time))?.into(),
            _ => self.zone.as_ref().unwrap_or(&context.zone).instant(date.at(time))?.into(),
        })
    }

    fn time(&self) -> Option<i64> {
        let clock = self.clock.unwrap_or_default();
        let hour = match self.is_pm {
            Some(_) if clock.hour > 12 => return None,
            Some(is_pm) => clock.hour % 12 + 12 * i64::from(is_pm),
            None => clock.hour,
        };
        Clock { hour, ..clock }.time_of_day()
    }

    fn date(&self) -> Result<Civil, Fault> {
        let (year_digits, month, day) = match (self.named_day, self.year, self.month, self.day) {
            (Some(day), None, None, None) if self.is_bc.is_none() => return Ok(day),
            (None, Some(year), Some(month), Some(day)) => (year, month, day),
            _ => return Err(Fault::Syntax),
        };
        let is_bc = self.is_bc == Some(true);
        let year = match number(year_digits)? {
            year if year_digits.len() <= 2 && !is_bc => complete_year(year),
            0 => return Err(Fault::Range),
            year if is_bc => 1 - year,
            year => year,
        };
        let date = Civil { year, month, day };
        date.is_valid().then_some(date).ok_or(Fault::Range)
    }
}

fn is_gap(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || *byte == b','
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether only a negative offset remains, as after the hours and minutes of `1030-08`.
fn is_final_offset(mut rest: Scanner<'_>) -> bool {
    rest.eat("-") && rest.number().is_some() && rest.is_done()
}

/// Reads `+H`, `+HHMM`, `+H:M` or `+H:M:S` as microseconds east of Greenwich.
pub(super) fn read_offset(scanner: &mut Scanner<'_>) -> Result<i64, Fault> {
    let sign = scanner.sign().ok_or(Fault::Syntax)?;
    let clock = if let Some(clock) = scanner.clock() {
        clock
    } else {
        let digits = scanner.digits();
        let packed = number(digits)? * if digits.len() > 2 { 1 } else { 100 };
        Clock { hour: packed / 100, minute: packed % 100, ..Clock::default() }
    };
    Ok(sign * offset_length(clock)?)
}

pub(super) fn offset_length(clock: Clock) -> Result<i64, Fault> {
    let is_valid = clock.hour < 16 && clock.second < 60 && clock.micro == 0;
    clock.length().filter(|_| is_valid).ok_or(Fault::Offset)
}

/// Parses a field, which must fit in 32 bits.
pub(super) fn number(digits: &str) -> Result<i64, Fault> {
    let fault = if digits.is_empty() { Fault::Syntax } else { Fault::Range };
    digits.parse::<i32>().map(i64::from).or(Err(fault))
}

/// The position, from 1, of a full or abbreviated name.
fn position(names: &[&str], word: &str) -> Option<i64> {
    let is_long =
        ["sept", "tues", "weds", "thur", "thurs"].iter().any(|it| it.eq_ignore_ascii_case(word));
    let word = if is_long { abbreviated(word) } else { word };
    let is_word = |name: &str| name.eq_ignore_ascii_case(word);
    (1..)
        .zip(names)
        .find_map(|(index, name)| (is_word(name) || is_word(abbreviated(name))).then_some(index))
}

fn set_once<T>(slot: &mut Option<T>, value: T) -> Result<(), Fault> {
    if slot.replace(value).is_some() { Err(Fault::Syntax) } else { Ok(()) }
}
