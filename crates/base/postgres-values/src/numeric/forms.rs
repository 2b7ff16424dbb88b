//! The text form, binary form and sort key of a `numeric`, and its conversion to and from floats.

use std::fmt;

use bigdecimal::num_bigint::BigInt;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Form, Numeric, overflow, signed, small_power};
use crate::limits::{NUMERIC_INTEGER_DIGITS_MAX, NUMERIC_SCALE_MAX};
use crate::text::integers::{plain_digits, split_radix, split_sign};
use crate::text::{floats, trim};
use crate::{Error, Result, Type, binary};

// The values of the binary form's sign field.
const POSITIVE: u16 = 0;
const NEGATIVE: u16 = 0x4000;
const NAN: u16 = 0xc000;
const INFINITY: u16 = 0xd000;
const NEG_INFINITY: u16 = 0xf000;

impl Numeric {
    /// Parses text such as `-1.50`, `2e-3`, `1_000`, `0xff`, `NaN` or `Infinity`.
    pub fn parse(text: &str) -> Result<Self> {
        let trimmed = trim(text);
        if trimmed.eq_ignore_ascii_case("nan") {
            return Ok(Self::NAN);
        }
        let (sign, unsigned) = split_sign(trimmed);
        let number = Self::parse_unsigned(unsigned)
            .ok_or_else(|| Error::invalid_text(Type::NUMERIC, text))??;
        Ok(if sign < 0 { number.negated() } else { number })
    }

    /// Returns `None` for invalid syntax, and an error on overflow.
    fn parse_unsigned(text: &str) -> Option<Result<Self>> {
        if text.eq_ignore_ascii_case("inf") || text.eq_ignore_ascii_case("infinity") {
            return Some(Ok(Self::INFINITY));
        }
        let (radix, digits) = split_radix(text);
        if radix != 10 {
            return Some(Self::from_digits(&plain_digits(digits, radix)?, radix, 0));
        }
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let integer = if integer.is_empty() && !fraction.is_empty() { "0" } else { integer };
        let integer = plain_digits(integer, 10)?;
        let fraction = if fraction.is_empty() { "".into() } else { plain_digits(fraction, 10)? };
        let (sign, exponent) = split_sign(exponent);
        let Ok(exponent) = plain_digits(exponent, 10)?.parse::<i32>() else {
            return Some(Err(overflow()));
        };
        let scale = signed(fraction.len()) - sign * i64::from(exponent);
        Some(Self::from_digits(&(integer + fraction), 10, scale))
    }

    fn from_digits(digits: &str, radix: u32, scale: i64) -> Result<Self> {
        if let Ok(mantissa) = i128::from_str_radix(digits, radix) {
            return Self::from_small(mantissa, scale);
        }
        // The conversion takes quadratic time, so the length is checked first.
        let digits = digits.trim_start_matches('0');
        if signed(digits.len()) > NUMERIC_INTEGER_DIGITS_MAX + NUMERIC_SCALE_MAX {
            return Err(overflow());
        }
        Self::from_big(BigInt::parse_bytes(digits.as_bytes(), radix).unwrap_or_default(), scale)
    }

    /// Keeps 15 significant digits of a `double precision`, or 6 of a `real`.
    pub(crate) fn from_float(number: f64, ty: Type) -> Result<Self> {
        let mut text = String::new();
        floats::write(number, ty, 0, &mut text)?;
        Self::parse(&text)
    }

    /// The nearest `double precision`. Fails on overflow and underflow.
    pub fn to_f64(&self) -> Result<f64> {
        let number = self.approximate();
        if number.is_finite() != self.is_finite() || (number == 0.0) != self.is_zero() {
            return Err(Error::out_of_range(Type::FLOAT8));
        }
        Ok(number)
    }

    pub(super) fn approximate(&self) -> f64 {
        // Both operands are exact as floats, so their quotient is correctly rounded.
        if let Form::Small { mantissa, scale: scale @ ..=22 } = self.0
            && mantissa.unsigned_abs() < 1 << f64::MANTISSA_DIGITS
            && let Some(power) = small_power(scale.into())
        {
            return mantissa as f64 / power as f64;
        }
        self.to_string().parse().unwrap_or(f64::NAN)
    }

    /// Parses a count, a weight, a sign, a scale and the digits in base 10,000, each in 16 bits.
    pub(crate) fn parse_binary(bytes: &[u8]) -> Result<Self> {
        let invalid = || binary::invalid(Type::NUMERIC);
        let ([count, weight, sign, scale, groups @ ..], []) = bytes.as_chunks::<2>() else {
            return Err(invalid());
        };
        let scale = i64::from(u16::from_be_bytes(*scale));
        if groups.len() != usize::from(u16::from_be_bytes(*count)) || scale > NUMERIC_SCALE_MAX {
            return Err(invalid());
        }
        let mut digits = String::with_capacity(4 * groups.len());
        for group in groups {
            let group = u16::from_be_bytes(*group);
            for digit in [group / 1000, group / 100 % 10, group / 10 % 10, group % 10] {
                digits.push(char::from_digit(digit.into(), 10).ok_or_else(invalid)?);
            }
        }
        let integer_digits = 4 * (i64::from(i16::from_be_bytes(*weight)) + 1);
        digits.truncate(usize::try_from(integer_digits + scale).unwrap_or(0));
        let given_scale = (signed(digits.len()) - integer_digits).min(scale);
        let number = Self::from_digits(&digits, 10, given_scale)?.truncate(scale)?;
        match u16::from_be_bytes(*sign) {
            POSITIVE => Ok(number),
            NEGATIVE => Ok(number.negated()),
            NAN => Ok(Self::NAN),
            INFINITY => Ok(Self::INFINITY),
            NEG_INFINITY => Ok(Self::NEG_INFINITY),
            _ => Err(invalid()),
        }
    }

    pub(crate) fn write_binary(&self, out: &mut Vec<u8>) -> Result<()> {
        let sign = match self.0 {
            Form::NaN => NAN,
            Form::Infinite { is_negative: true } => NEG_INFINITY,
            Form::Infinite { is_negative: false } => INFINITY,
            _ if self.is_negative() => NEGATIVE,
            _ => POSITIVE,
        };
        let mut buffer = itoa::Buffer::new();
        let digits = self.digits(&mut buffer);
        let digits = digits.trim_end_matches('0');
        let exponent = self.exponent();
        let padding = usize::try_from(3 - exponent.rem_euclid(4)).map_err(Error::internal)?;
        let count = if digits.is_empty() { 0 } else { (padding + digits.len()).div_ceil(4) };
        // Clients ignore the scale of an infinity, for which PostgreSQL sends 32.
        let scale = if matches!(self.0, Form::Infinite { .. }) { 32 } else { self.scale() };
        for field in [signed(count), exponent.div_euclid(4), sign.into(), scale] {
            let [.., high, low] = field.to_be_bytes();
            out.extend_from_slice(&[high, low]);
        }
        let mut padded = std::iter::repeat_n(b'0', padding).chain(digits.bytes());
        for _ in 0..count {
            let mut group = 0;
            for _ in 0..4 {
                group = group * 10 + u16::from(padded.next().unwrap_or(b'0') - b'0');
            }
            out.extend_from_slice(&group.to_be_bytes());
        }
        Ok(())
    }

    /// Appends the rank, the exponent and the significant digits, which are inverted if negative.
    pub(crate) fn write_key(&self, out: &mut Vec<u8>) {
        out.push(self.rank());
        let mask = if self.is_negative() { 0xff } else { 0 };
        let [.., high, middle, low] = (self.exponent() + (1 << 23)).to_be_bytes();
        out.extend_from_slice(&[high ^ mask, middle ^ mask, low ^ mask]);
        let mut buffer = itoa::Buffer::new();
        out.extend(
            self.digits(&mut buffer).trim_end_matches('0').bytes().map(|digit| digit ^ mask),
        );
        out.push(mask);
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_negative() {
            formatter.write_str("-")?;
        }
        let scale = match self.0 {
            Form::NaN => return formatter.write_str("NaN"),
            Form::Infinite { .. } => return formatter.write_str("Infinity"),
            Form::Small { scale, .. } | Form::Large { scale, .. } => usize::from(scale),
        };
        let mut buffer = itoa::Buffer::new();
        let digits = self.digits(&mut buffer);
        match digits.split_at(digits.len().saturating_sub(scale)) {
            (integer, "") => formatter.write_str(integer),
            ("", fraction) => write!(formatter, "0.{fraction:0>scale$}"),
            (integer, fraction) => write!(formatter, "{integer}.{fraction}"),
        }
    }
}

impl Serialize for Numeric {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Numeric {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
