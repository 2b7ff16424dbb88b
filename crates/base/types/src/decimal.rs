//! The type of decimal columns, and exact parsing of their values.

use std::fmt;

use thiserror::Error;

/// The maximum number of digits of a decimal.
pub const PRECISION_MAX: u8 = 38;

/// The precision and scale of a decimal column, as in SQL's `decimal(15,2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecimalType {
    precision: u8,
    scale: u8,
}

/// The reason why a text is not a value of a [`DecimalType`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecimalError {
    /// The text is not a number.
    #[error("is not a number")]
    NotANumber,
    /// The number has too many digits before the decimal point.
    #[error("has too many digits before the decimal point")]
    Overflow,
    /// The number would have to be rounded.
    #[error("has too many decimal places")]
    Inexact,
}

impl DecimalType {
    /// Returns `None` unless the precision is from 1 to 38, and the scale does not exceed it.
    #[must_use]
    pub const fn new(precision: u8, scale: u8) -> Option<Self> {
        match precision {
            1..=PRECISION_MAX if scale <= precision => Some(Self { precision, scale }),
            _ => None,
        }
    }

    /// Returns the total number of digits.
    #[must_use]
    pub const fn precision(self) -> u8 {
        self.precision
    }

    /// Returns the number of digits after the decimal point.
    #[must_use]
    pub const fn scale(self) -> u8 {
        self.scale
    }

    /// Returns the smallest type that holds the values of both types, if there is one.
    #[must_use]
    pub fn union(self, other: Self) -> Option<Self> {
        let whole = (self.precision - self.scale).max(other.precision - other.scale);
        let scale = self.scale.max(other.scale);
        Self::new(whole + scale, scale)
    }

    /// Parses a number such as `-12.5` or `1e3`, and returns it in units of the last decimal place.
    ///
    /// # Errors
    /// [`DecimalError`]. A number is never rounded.
    pub fn parse(self, text: &str) -> Result<i128, DecimalError> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let units = self.parse_plain(unsigned).map_or_else(|| self.parse_any(unsigned), Ok)?;
        Ok(if text.starts_with('-') { -units } else { units })
    }

    /// Parses the usual case with 64-bit arithmetic: a short number that fits and has no exponent.
    fn parse_plain(self, unsigned: &str) -> Option<i128> {
        let (mut units, mut point) = (0_u64, None);
        for (at, byte) in unsigned.bytes().enumerate() {
            match byte {
                b'0'..=b'9' => units = units.checked_mul(10)?.checked_add((byte - b'0').into())?,
                b'.' if point.is_none() && at > 0 => point = Some(at),
                _ => return None,
            }
        }
        let places = u8::try_from(point.map_or(0, |at| unsigned.len() - at - 1)).ok()?;
        let units =
            units.checked_mul(10_u64.checked_pow(self.scale.checked_sub(places)?.into())?)?;
        let fits = units.checked_ilog10().is_none_or(|log| log < self.precision.into());
        (fits && !unsigned.is_empty()).then_some(units.into())
    }

    fn parse_any(self, unsigned: &str) -> Result<i128, DecimalError> {
        let (mut digits, mut exponent) = (0_i128, i64::from(self.scale));
        // Zeros count only once another digit follows, so `1.000…` can have any length.
        let (mut zeros, mut has_point, mut has_digit) = (0_i64, false, false);
        for (at, byte) in unsigned.bytes().enumerate() {
            match byte {
                b'0' => zeros += 1,
                b'1'..=b'9' => {
                    let too_long =
                        if has_point { DecimalError::Inexact } else { DecimalError::Overflow };
                    let shifted = shift(digits, std::mem::take(&mut zeros) + 1);
                    let sum = shifted.and_then(|it| it.checked_add((byte - b'0').into()));
                    digits = sum.ok_or(too_long)?;
                }
                b'.' if !has_point => has_point = true,
                b'e' | b'E' => {
                    let given = unsigned.get(at + 1..).and_then(|it| it.parse::<i32>().ok());
                    exponent += i64::from(given.ok_or(DecimalError::NotANumber)?);
                    break;
                }
                _ => return Err(DecimalError::NotANumber),
            }
            has_digit |= byte != b'.';
            exponent -= i64::from(has_point && byte != b'.');
        }
        if !has_digit {
            return Err(DecimalError::NotANumber);
        }
        if digits != 0 && exponent + zeros < 0 {
            return Err(DecimalError::Inexact);
        }
        let limit = shift(1, self.precision.into());
        let units = shift(digits, exponent + zeros).filter(|units| Some(*units) < limit);
        units.ok_or(DecimalError::Overflow)
    }
}

/// Multiplies by a power of ten.
fn shift(digits: i128, places: i64) -> Option<i128> {
    match digits {
        0 => Some(0),
        _ => (0..places).try_fold(digits, |digits, _| digits.checked_mul(10)),
    }
}

impl fmt::Display for DecimalType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "decimal({},{})", self.precision, self.scale)
    }
}

#[cfg(test)]
mod tests {
    use super::DecimalError::{Inexact, NotANumber, Overflow};
    use super::*;

    #[test]
    fn the_shortcut_agrees_with_the_general_parser() {
        let mut texts = vec![String::new()];
        for _ in 0..6 {
            let longer =
                texts.iter().flat_map(|text| ["", "0", "9", "."].map(|it| format!("{text}{it}")));
            texts = longer.collect();
        }
        texts.extend(["18446744073709551615", "18446744073709551616.5"].map(String::from));
        for (precision, scale) in [(1, 0), (2, 2), (4, 1), (38, 0), (38, 19), (38, 30)] {
            let decimal = DecimalType::new(precision, scale).expect("valid");
            for text in &texts {
                assert_eq!(decimal.parse(text), decimal.parse_any(text), "{text} as {decimal}");
            }
        }
    }

    #[test]
    fn a_number_is_parsed_exactly_or_rejected() {
        let money = DecimalType::new(5, 2).expect("valid");
        let long_zeros = format!("1.{}", "0".repeat(100));
        for (text, expected) in [
            ("19.9", Ok(1_990)),
            ("-999.99", Ok(-99_999)),
            ("100", Ok(10_000)),
            ("+.05", Ok(5)),
            ("-0.000", Ok(0)),
            ("0e-99", Ok(0)),
            ("1.5E2", Ok(15_000)),
            ("1200e-4", Ok(12)),
            (&long_zeros, Ok(100)),
            ("1000", Err(Overflow)),
            ("1e999999999", Err(Overflow)),
            ("0.001", Err(Inexact)),
            ("0.30000000000000004", Err(Inexact)),
            ("", Err(NotANumber)),
            ("-.", Err(NotANumber)),
            ("1.2.3", Err(NotANumber)),
            ("1e", Err(NotANumber)),
            ("NaN", Err(NotANumber)),
        ] {
            assert_eq!(money.parse(text), expected, "{text}");
        }
        let widest = DecimalType::new(38, 0).expect("valid");
        assert_eq!(widest.parse(&"9".repeat(38)), Ok(10_i128.pow(38) - 1));
        assert_eq!(widest.parse(&"9".repeat(39)), Err(Overflow));
        assert_eq!(widest.union(money), None);
        assert_eq!(money.union(DecimalType::new(4, 4).expect("valid")), DecimalType::new(7, 4));
    }
}
