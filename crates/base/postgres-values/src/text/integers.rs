//! The text of integers and OIDs.

use std::borrow::Cow;

use super::{out_of_range, trim};
use crate::{Error, Result, Type, Value, numbers};

pub(super) fn parse(text: &str, ty: Type) -> Result<Value> {
    let number = match text.parse::<i64>() {
        Ok(number) => number.into(),
        Err(_) => {
            let (sign, unsigned) = split_sign(trim(text));
            let (radix, digits) = split_radix(unsigned);
            let digits =
                plain_digits(digits, radix).ok_or_else(|| Error::invalid_text(ty, text))?;
            i128::from(sign) * i128::from_str_radix(&digits, radix).unwrap_or(i128::MAX)
        }
    };
    numbers::integer(number, ty).map_err(|_| out_of_range(ty, text))
}

/// OIDs follow the rules of C: a leading zero means octal, and negative numbers wrap around.
pub(super) fn parse_oid(text: &str, ty: Type) -> Result<u32> {
    let (sign, unsigned) = split_sign(trim(text));
    let (radix, digits) = match split_radix(unsigned) {
        (16, digits) => (16, digits),
        _ => (if unsigned.starts_with('0') { 8 } else { 10 }, unsigned),
    };
    if text.contains('_') || plain_digits(digits, radix).is_none() {
        return Err(Error::invalid_text(ty, text));
    }
    let number = sign * i64::from_str_radix(digits, radix).unwrap_or(i64::MAX);
    u32::try_from(number)
        .or(i32::try_from(number).map(i32::cast_unsigned))
        .map_err(|_| out_of_range(ty, text))
}

/// Splits off an optional sign, as 1 or -1.
pub(crate) fn split_sign(text: &str) -> (i64, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Splits off an optional prefix such as `0x`, as its radix.
pub(crate) fn split_radix(text: &str) -> (u32, &str) {
    let (radix, digits) = match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ => return (10, text),
    };
    (radix, digits.strip_prefix('_').unwrap_or(digits))
}

/// Checks for one or more digits, and removes the single underscores between them.
pub(crate) fn plain_digits(text: &str, radix: u32) -> Option<Cow<'_, str>> {
    let is_digits = |run: &str| !run.is_empty() && run.chars().all(|digit| digit.is_digit(radix));
    if is_digits(text) {
        return Some(text.into());
    }
    text.split('_').all(is_digits).then(|| text.replace('_', "").into())
}
