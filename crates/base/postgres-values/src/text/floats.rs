//! The text of `real` and `double precision`.

use std::fmt::Write;

use super::{out_of_range, trim};
use crate::numbers::narrow;
use crate::{Error, Result, Type};

pub(crate) fn parse(text: &str, ty: Type) -> Result<f64> {
    let trimmed = trim(text);
    let number =
        if ty == Type::FLOAT4 { trimmed.parse::<f32>().map(f64::from) } else { trimmed.parse() };
    let number = number.map_err(|_| Error::invalid_text(ty, text))?;
    let mut mantissa = trimmed.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    if (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
        return Err(out_of_range(ty, text));
    }
    Ok(number)
}

/// Appends a float as the setting `extra_float_digits` requires.
pub(crate) fn write(number: f64, ty: Type, extra_digits: i8, out: &mut String) -> Result<()> {
    if number.is_nan() {
        return Ok(out.write_str("NaN")?);
    }
    if number.is_sign_negative() {
        out.push('-');
    }
    if number.is_infinite() || number == 0.0 {
        return Ok(out.write_str(if number == 0.0 { "0" } else { "Infinity" })?);
    }
    let reliable = if ty == Type::FLOAT4 { f32::DIGITS } else { f64::DIGITS };
    let precision = reliable.saturating_add_signed(extra_digits.min(0).into()).max(1);
    let decimal = if extra_digits > 0 {
        Decimal::shortest(number.abs(), ty, out)?
    } else {
        Decimal::rounded(number.abs(), precision, out)?
    };
    decimal.write(precision, out)
}

/// The positive number `digits` times ten to the power of `exponent`.
///
/// The constructors format into the end of `scratch` and restore it, so they need no allocation.
#[derive(Clone, Copy)]
struct Decimal {
    digits: u64,
    exponent: i32,
}

impl Decimal {
    /// The shortest decimal that identifies the float. Unlike Rust, PostgreSQL prefers the even
    /// one of two equally close decimals, and avoids those that lie halfway between two floats.
    fn shortest(number: f64, ty: Type, scratch: &mut String) -> Result<Self> {
        let mut decimal = if ty == Type::FLOAT4 {
            Self::read(format_args!("{:e}", narrow(number)), scratch)?
        } else {
            Self::read(format_args!("{number:e}"), scratch)?
        };
        let may_be_tie = libm::scalbn(number, -decimal.exponent).fract() == 0.5;
        if may_be_tie {
            let even = Self::rounded(number, decimal.length(), scratch)?;
            if parse(&format!("{}e{}", even.digits, even.exponent), ty) == Ok(number) {
                decimal = even;
            }
        }
        while decimal.is_between_floats(ty) {
            decimal = Self::rounded(number, decimal.length() + 1, scratch)?;
        }
        Ok(decimal)
    }

    fn rounded(number: f64, length: u32, scratch: &mut String) -> Result<Self> {
        Self::read(format_args!("{number:.*e}", length as usize - 1), scratch)
    }

    fn read(scientific: std::fmt::Arguments<'_>, scratch: &mut String) -> Result<Self> {
        let start = scratch.len();
        scratch.write_fmt(scientific)?;
        let (mantissa, exponent) = scratch.split_at(start).1.rsplit_once('e').unwrap_or_default();
        let exponent: i32 = exponent.parse().map_err(Error::internal)?;
        let mut decimal = Self { digits: 0, exponent: exponent + 1 };
        for digit in mantissa.bytes().filter(u8::is_ascii_digit) {
            decimal.digits = decimal.digits * 10 + u64::from(digit - b'0');
            decimal.exponent -= 1;
        }
        scratch.truncate(start);
        Ok(decimal)
    }

    fn length(self) -> u32 {
        self.digits.checked_ilog10().unwrap_or(0) + 1
    }

    /// Whether the number is an integer with exactly one more significant bit than the type has.
    fn is_between_floats(self, ty: Type) -> bool {
        let bits = if ty == Type::FLOAT4 { f32::MANTISSA_DIGITS } else { f64::MANTISSA_DIGITS };
        u32::try_from(self.exponent)
            .ok()
            .and_then(|exponent| 5_u128.checked_pow(exponent)?.checked_mul(self.digits.into()))
            .is_some_and(|product| product.checked_ilog2() == Some(product.trailing_zeros() + bits))
    }

    /// Uses scientific notation for tiny numbers, and beyond `precision` digits before the point.
    fn write(self, precision: u32, out: &mut String) -> Result<()> {
        let exponent = self.exponent + self.length().cast_signed() - 1;
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.digits).trim_end_matches('0');
        let places = exponent.unsigned_abs() as usize;
        if !(-4..precision.cast_signed()).contains(&exponent) {
            let (first, rest) = digits.split_at_checked(1).unwrap_or_default();
            let point = if rest.is_empty() { "" } else { "." };
            write!(out, "{first}{point}{rest}e{exponent:+03}")?;
        } else if exponent < 0 {
            write!(out, "0{:0<places$}{digits}", ".")?;
        } else if digits.len() > places + 1 {
            let (integer, fraction) = digits.split_at(places + 1);
            out.extend([integer, ".", fraction]);
        } else {
            write!(out, "{digits:0<width$}", width = places + 1)?;
        }
        Ok(())
    }
}
