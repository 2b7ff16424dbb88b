//! Parses intervals in PostgreSQL's, the SQL standard's and ISO 8601's notation.

use super::calendar::Clock;
use super::input::{Fault, TEXT_BYTES_MAX};
use super::scanner::Scanner;
use super::types::DAY;
use super::units::Unit;
use super::{Interval, intervals};
use crate::numbers::whole;
use crate::{Error, Modifier, Result, Type};

/// The units that a time such as `1:30` sets. Fractional seconds set the first three.
const CLOCK_UNITS: [Unit; 5] =
    [Unit::Microsecond, Unit::Millisecond, Unit::Second, Unit::Minute, Unit::Hour];

/// Parses an interval. The fields in `modifier` give units to numbers that have none.
pub(crate) fn parse(text: &str, modifier: Modifier) -> Result<Interval> {
    read(text, modifier).map_err(|fault| fault.into_error(Type::INTERVAL, text))
}

fn read(text: &str, modifier: Modifier) -> Result<Interval, Fault> {
    let mut sum = Sum::default();
    match text.trim_ascii().to_ascii_lowercase().as_str() {
        lower if lower.len() > TEXT_BYTES_MAX => return Err(Fault::Syntax),
        "infinity" | "+infinity" => return Ok(Interval::MAX),
        "-infinity" => return Ok(Interval::MIN),
        lower => match text.strip_prefix('P') {
            Some(rest) => sum.read_iso(Scanner::new(rest))?,
            None => sum.read_words(lower, modifier)?,
        },
    }
    if sum.units.is_empty() {
        return Err(Fault::Syntax);
    }
    let narrow = |count: i128| i32::try_from(count).map(i64::from).or(Err(Fault::Range));
    let months = narrow(sum.years)? * 12 + narrow(sum.months)?;
    let micros = i64::try_from(sum.micros).or(Err(Fault::Range))?;
    Ok(Interval::finite(months, narrow(sum.days)?, micros.into())?)
}

/// A number whose two parts have the same sign.
#[derive(Clone, Copy)]
struct Amount {
    count: i128,
    fraction: f64,
}

impl Amount {
    fn read(scanner: &mut Scanner<'_>, sign: i64) -> Result<Self, Fault> {
        let digits = scanner.digits();
        let fraction = scanner.fraction();
        let count: u64 = match digits {
            "" => fraction.map(|_| 0).ok_or(Fault::Syntax)?,
            _ => digits.parse().or(Err(Fault::Range))?,
        };
        Ok(Self {
            count: i128::from(count) * i128::from(sign),
            fraction: fraction.unwrap_or(0.0) * sign as f64,
        })
    }
}

#[derive(Default)]
struct Sum {
    years: i128,
    months: i128,
    days: i128,
    micros: i128,
    /// The units so far, none of which may occur again.
    units: Vec<Unit>,
}

impl Sum {
    fn read_iso(&mut self, mut scanner: Scanner<'_>) -> Result<(), Fault> {
        let mut is_time = scanner.eat("T");
        while !scanner.is_done() {
            // In this notation, the whole number is rounded to a float before it is split.
            let number = scanner.take_while(|byte| byte.is_ascii_digit() || b"-.".contains(byte));
            let number: f64 = number.parse().or(Err(Fault::Syntax))?;
            let amount = Amount { count: whole(number).into(), fraction: number.fract() };
            let unit = match (scanner.character(), is_time) {
                (Some('Y'), false) => Unit::Year,
                (Some('M'), false) => Unit::Month,
                (Some('W'), false) => Unit::Week,
                (Some('D'), false) => Unit::Day,
                (Some('H'), true) => Unit::Hour,
                (Some('M'), true) => Unit::Minute,
                (Some('S'), true) => Unit::Second,
                _ => return Err(Fault::Syntax),
            };
            self.add(amount, unit)?;
            is_time |= scanner.eat("T");
        }
        Ok(())
    }

    fn read_words(&mut self, text: &str, modifier: Modifier) -> Result<(), Fault> {
        let last_unit = intervals::last_unit(modifier);
        let past = text.strip_suffix(" ago");
        let direction = if past.is_some() { -1 } else { 1 };
        let mut scanner = Scanner::new(past.unwrap_or(text));
        loop {
            scanner.take_while(|byte| byte.is_ascii_whitespace() || b"@,".contains(byte));
            if scanner.is_done() {
                return Ok(());
            }
            let sign = scanner.sign().unwrap_or(1) * direction;
            scanner.spaces();
            let start = scanner;
            if let Some(mut clock) = scanner.clock() {
                if modifier.interval_fields() == Some("minute to second")
                    && scanner.since(start).matches([':', '.']).count() == 1
                {
                    clock = Clock { hour: 0, minute: clock.hour, second: clock.minute, micro: 0 };
                }
                self.claim(&CLOCK_UNITS)?;
                self.micros += i128::from(sign * clock.length().ok_or(Fault::Range)?);
                continue;
            }
            let amount = Amount::read(&mut scanner, sign)?;
            if amount.fraction == 0.0 && scanner.eat("-") {
                let months = scanner.number().filter(|months| *months < 12).ok_or(Fault::Range)?;
                if scanner.peek().is_some_and(|next| !next.is_ascii_whitespace()) {
                    return Err(Fault::Syntax);
                }
                let count = amount.count * 12 + i128::from(sign * months);
                self.add(Amount { count, ..amount }, Unit::Month)?;
                continue;
            }
            let unit = read_unit(&mut scanner, last_unit).ok_or(Fault::Syntax)?;
            if amount.fraction != 0.0 && unit >= Unit::Day && self.units.contains(&Unit::Hour) {
                // PostgreSQL loses such a fraction after a time like `1:30`.
                return Err(Error::unsupported("a fraction of a larger unit after hours").into());
            }
            self.add(amount, unit)?;
        }
    }

    fn claim(&mut self, units: &[Unit]) -> Result<(), Fault> {
        if units.iter().any(|unit| self.units.contains(unit)) {
            return Err(Fault::Syntax);
        }
        self.units.extend(units);
        Ok(())
    }

    fn add(&mut self, amount: Amount, unit: Unit) -> Result<(), Fault> {
        let Amount { count, fraction } = amount;
        if unit == Unit::Second && fraction != 0.0 {
            self.claim(&CLOCK_UNITS[..3])?;
        } else {
            self.claim(&[unit])?;
        }
        match unit {
            Unit::Quarter => return Err(Fault::Syntax),
            Unit::Day | Unit::Week => {
                let days = unit.size() / DAY;
                self.days += count * i128::from(days);
                self.add_days(fraction * days as f64);
            }
            Unit::Month => {
                self.months += count;
                self.add_days(fraction * 30.0);
            }
            Unit::Year | Unit::Decade | Unit::Century | Unit::Millennium => {
                let years = unit.size() / 12;
                self.years += count * i128::from(years);
                self.months +=
                    i128::from(whole((fraction * years as f64 * 12.0).round_ties_even()));
            }
            _ => {
                self.micros += count * i128::from(unit.size());
                self.add_micros(fraction * unit.size() as f64);
            }
        }
        Ok(())
    }

    fn add_days(&mut self, days: f64) {
        self.days += i128::from(whole(days));
        self.add_micros(days.fract() * DAY as f64);
    }

    /// Halves round toward zero.
    fn add_micros(&mut self, micros: f64) {
        self.micros += i128::from(whole(micros) + whole(micros.fract().round_ties_even()));
    }
}

/// Reads the unit of a number. Without one, a number that precedes hours counts days.
fn read_unit(scanner: &mut Scanner<'_>, last_unit: Unit) -> Option<Unit> {
    let written = |scanner: &mut Scanner<'_>| {
        scanner.spaces();
        if scanner.is_done() { Some(last_unit) } else { Unit::named(scanner.letters()) }
    };
    let mut ahead = *scanner;
    written(scanner).or_else(|| {
        ahead.spaces();
        ahead.sign();
        ahead.number()?;
        (ahead.eat(":") || written(&mut ahead)? == Unit::Hour).then_some(Unit::Day)
    })
}
