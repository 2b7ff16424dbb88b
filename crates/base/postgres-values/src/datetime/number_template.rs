//! `to_char` for numbers, in the C locale.

use super::template::{eat_any, read_literal, scan, unsupported};
use crate::{Call, Error, Result, SqlState, Type, Value};

const PATTERNS: &[&str] = &[
    "9", "0", ".", "D", "d", ",", "G", "g", "FM", "fm", "MI", "mi", "PR", "pr", "S", "s", "L", "l",
];
const UNSUPPORTED: &[&str] = &[
    "EEEE", "eeee", "PL", "pl", "RN", "rn", "SG", "sg", "SP", "sp", "TH", "th", "V", "v", "B", "b",
    "C", "c",
];

#[derive(Clone, Copy, PartialEq)]
enum Item {
    Digit,
    Point,
    Comma,
    Minus,
    Literal(char),
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Sign {
    /// A minus or a space before the first digit.
    #[default]
    Plain,
    /// `S` before the digits.
    Leading,
    /// `S` after the digits.
    Trailing,
    /// `MI`, at a fixed position.
    Fixed,
    /// `PR`.
    Brackets,
}

#[derive(Default)]
struct Template {
    items: Vec<Item>,
    integer_digits: usize,
    fraction_digits: usize,
    has_point: bool,
    /// The position before the point from which leading zeros are written.
    zeros_from: Option<usize>,
    /// The fractional digits that `FM` keeps even if they are zeros.
    fraction_digits_min: usize,
    sign: Sign,
    /// Whether the template has `FM`.
    is_compact: bool,
}

pub(super) fn number_to_char(call: &Call<'_>) -> Result<Value> {
    let template = Template::parse(call.text(1)?)?;
    let decimal = rounded(call, template.fraction_digits)?;
    if decimal.contains(char::is_alphabetic) {
        return Err(Error::unsupported("to_char of NaN or an infinite number"));
    }
    template.format(&decimal).map(Value::from)
}

/// The number with `places` fractional digits, or with as many as a float holds reliably.
fn rounded(call: &Call<'_>, places: usize) -> Result<String> {
    match call.value(0)? {
        Value::Int(number) => Ok(format!("{number}.{}", "0".repeat(places))),
        Value::Float(number) => {
            let reliable: usize = if call.ty(0)? == Type::FLOAT4 { 6 } else { 15 };
            let places = places.min(reliable.saturating_sub(format!("{:.0}", number.abs()).len()));
            Ok(format!("{number:.places$}"))
        }
        other => {
            Ok(other.numeric()?.round(i64::try_from(places).map_err(Error::internal)?)?.to_string())
        }
    }
}

impl Template {
    fn parse(text: &str) -> Result<Self> {
        let mut template = Self::default();
        let mut scanner = scan(text)?;
        while !scanner.is_done() {
            if let Some(pattern) = eat_any(&mut scanner, UNSUPPORTED) {
                return Err(unsupported(pattern));
            }
            match eat_any(&mut scanner, PATTERNS) {
                Some(pattern) => template.push(pattern)?,
                None => read_literal(&mut scanner, &mut |letter| {
                    template.items.push(Item::Literal(letter))
                }),
            }
        }
        Ok(template)
    }

    fn push(&mut self, pattern: &str) -> Result<()> {
        let repeated = |what: &str| {
            Err(Error::new(
                SqlState::SYNTAX_ERROR,
                format!("the template has more than one {what}"),
            ))
        };
        match pattern {
            "9" | "0" if self.has_suffix() => {
                return Err(Error::unsupported("a sign between the digits of a template"));
            }
            "9" | "0" => self.push_digit(pattern == "0"),
            "." | "D" | "d" if self.has_point => return repeated("decimal point"),
            "." | "D" | "d" => {
                self.has_point = true;
                self.items.push(Item::Point);
            }
            "," | "G" | "g" if self.has_point => return Err(unsupported(pattern)),
            "," | "G" | "g" => self.items.push(Item::Comma),
            "FM" | "fm" => self.is_compact = true,
            // The C locale has no currency symbol.
            "L" | "l" => self.items.push(Item::Literal(' ')),
            _ if self.sign != Sign::Plain => return repeated("sign"),
            "MI" | "mi" => {
                self.sign = Sign::Fixed;
                self.items.push(Item::Minus);
            }
            "PR" | "pr" => self.sign = Sign::Brackets,
            _ if self.integer_digits > 0 || self.has_point => self.sign = Sign::Trailing,
            _ => self.sign = Sign::Leading,
        }
        Ok(())
    }

    fn push_digit(&mut self, is_zero: bool) {
        self.items.push(Item::Digit);
        if self.has_point {
            self.fraction_digits += 1;
            if is_zero {
                self.fraction_digits_min = self.fraction_digits;
            }
        } else {
            self.zeros_from = self.zeros_from.or(is_zero.then_some(self.integer_digits));
            self.integer_digits += 1;
        }
    }

    fn has_suffix(&self) -> bool {
        matches!(self.sign, Sign::Trailing | Sign::Brackets)
    }

    fn format(&self, decimal: &str) -> Result<String> {
        let blank = if self.is_compact { "" } else { " " };
        let is_negative = decimal.starts_with('-');
        let minus = if is_negative { "-" } else { blank };
        let explicit = if is_negative { "-" } else { "+" };
        let (prefix, suffix) = match self.sign {
            Sign::Plain => (minus, ""),
            Sign::Leading => (explicit, ""),
            Sign::Trailing => ("", explicit),
            Sign::Fixed => ("", ""),
            Sign::Brackets if is_negative => ("<", ">"),
            Sign::Brackets => (blank, blank),
        };
        let cells = self.cells(decimal.trim_start_matches('-'))?;
        // The zero that `FM` writes in `0.` only fills a space, so no comma follows it.
        let is_filler = self.is_compact
            && self.zeros_from.is_none()
            && self.fraction_digits > 0
            && cells.trim_start() == "0.";
        let mut cells = cells.chars();
        let mut has_started = false;
        let mut out = String::new();
        for item in &self.items {
            match item {
                Item::Literal(letter) => out.push(*letter),
                Item::Minus => out.push_str(minus),
                Item::Comma => out.push_str(if has_started && !is_filler { "," } else { blank }),
                Item::Digit | Item::Point => match cells.next() {
                    Some(' ') => out.push_str(blank),
                    Some(cell) => {
                        out.push_str(if has_started { "" } else { prefix });
                        has_started = true;
                        out.push(cell);
                        out.push_str(if cells.as_str().is_empty() { suffix } else { "" });
                    }
                    None => {}
                },
            }
        }
        Ok(out)
    }

    /// The character for each digit and the point. Omitted fractional digits have none.
    fn cells(&self, magnitude: &str) -> Result<String> {
        let (integer, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
        let width = self.integer_digits;
        // Where a float runs out of reliable digits, PostgreSQL may drop the rest of the template.
        let lacks_digits = self.has_point && fraction.len() < self.fraction_digits.max(1);
        let continues =
            self.has_suffix() || !matches!(self.items.last(), Some(Item::Digit | Item::Point));
        if (lacks_digits && continues) || (width == 0 && self.sign != Sign::Plain) {
            let error = Error::unsupported("a sign or a text next to omitted digits");
            return Err(
                error.with_hint("Cast to numeric, and use digits on both sides of the point.")
            );
        }
        if integer.len() > width {
            let point = if self.has_point { "." } else { "" };
            return Ok(["#".repeat(width), "#".repeat(fraction.len())].join(point));
        }
        let needed = fraction.trim_end_matches('0').len().max(self.fraction_digits_min);
        let kept = fraction.get(..needed).filter(|_| self.is_compact).unwrap_or(fraction);
        let integer = if integer == "0" && !kept.is_empty() { "" } else { integer };
        let zeros = self.zeros_from.map_or(0, |first| width - first);
        let point = if fraction.is_empty() { "" } else { "." };
        let integer = format!("{integer:0>zeros$}");
        Ok(format!("{integer:>width$}{point}{kept}"))
    }
}
