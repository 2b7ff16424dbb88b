//! Finds the numbers whose digits a float cannot hold.

use std::fmt::LowerExp;

use super::amounts::digits;
use super::schema::spans;

/// Integers up to this size are exact as floating-point numbers.
pub(super) const EXACT_INTEGER_MAX: u64 = 1 << 53;
/// A float holds any number with this many digits.
const SAFE_DIGITS: usize = 15;
/// No float has more significant digits.
const DIGITS_MAX: usize = 767;

/// Whether the nearest float has every digit of a number. That includes floats that were printed
/// with surplus digits, such as `0.10000000000000001`.
pub(super) fn holds(number: &str) -> bool {
    let is_short = number.len() <= SAFE_DIGITS;
    if is_short && !number.bytes().any(|byte| byte.eq_ignore_ascii_case(&b'e')) {
        return true;
    }
    let Ok(float) = number.parse::<f64>() else { return false };
    if is_shortest(number, float) || is_short && float.is_normal() {
        return true;
    }
    is_printed_as(float, number)
}

/// Like [`holds`], for the four bytes of a `real`.
pub(super) fn real_holds(number: &str) -> bool {
    number
        .parse::<f32>()
        .is_ok_and(|real| is_printed_as(real, number) || is_printed_as(f64::from(real), number))
}

fn is_printed_as(float: impl LowerExp, number: &str) -> bool {
    let Some(written) = digits(number).filter(|it| it.0.len() <= DIGITS_MAX) else { return false };
    let Some(places) = written.0.len().checked_sub(1) else { return true };
    let printed = [format!("{float:e}"), format!("{float:.places$e}")];
    printed.iter().any(|text| digits(text).as_ref() == Some(&written))
}

fn is_shortest(number: &str, float: f64) -> bool {
    shortest(float, &mut [0; 32]) == Some(number)
}

/// Prints a float as JSON, without allocating memory.
pub(super) fn shortest(float: f64, buffer: &mut [u8; 32]) -> Option<&str> {
    serde_json::to_writer(buffer.as_mut_slice(), &float).ok()?;
    str::from_utf8(buffer.split(|byte| *byte == 0).next()?).ok()
}

/// Returns the members among [`long_members`] that parsing rounds.
pub(super) fn rounded_members(long: &[(String, String)]) -> Vec<String> {
    long.iter().filter(|(_, number)| !holds(number)).map(|(name, _)| name.clone()).collect()
}

/// Returns the name and the text of each number in a JSON object whose digits parsing may change.
pub(super) fn long_members(json: &[u8]) -> Vec<(String, String)> {
    let is_digit = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'e' | b'E');
    // Such a number is too long to lie between two of the bytes that are examined.
    let mut at = SAFE_DIGITS;
    while let Some((before, after)) = json.split_at_checked(at) {
        let end = at + after.iter().take_while(|byte| is_digit(byte)).count();
        let start = at - before.iter().rev().take_while(|byte| is_digit(byte)).count();
        if end - start > SAFE_DIGITS
            && json.get(..start).is_some_and(|text| text.trim_ascii_end().ends_with(b":"))
            && json.get(start..end).and_then(respelled).is_some()
        {
            let members = spans(json).unwrap_or_default().into_iter();
            let long = members
                .filter_map(|(name, span)| Some((name, respelled(json.get(span)?)?.to_owned())));
            return long.collect();
        }
        at = end + SAFE_DIGITS;
    }
    Vec::new()
}

/// Returns the text of a number that is neither a 64-bit integer nor the shortest form of a float.
fn respelled(json: &[u8]) -> Option<&str> {
    let number = str::from_utf8(json).ok().filter(|_| matches!(json, [b'-' | b'0'..=b'9', ..]))?;
    let is_kept = number.parse::<i64>().is_ok()
        || number.parse::<u64>().is_ok()
        || number.parse().is_ok_and(|float| is_shortest(number, float));
    (!is_kept).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_float_holds_the_numbers_that_a_float_is_printed_as() {
        for number in [
            "0e0",
            "1e-7",
            "0.30000000000000004",
            "0.10000000000000001",
            "1.000000000000000056e-01",
        ] {
            assert!(holds(number), "{number}");
        }
        for number in ["9007199254740993", "12345678901234567.89", "1e-400", "3.14159265358979323"]
        {
            assert!(!holds(number), "{number}");
        }
    }

    #[test]
    fn a_long_number_is_found_at_any_position() {
        for padding in 0..40 {
            let text = "x".repeat(padding);
            let json = format!(r#"{{"a":"{text}","b": 900719925474099.33,"c":9007199254740993}}"#);
            assert_eq!(rounded_members(&long_members(json.as_bytes())), ["b"], "{json}");
        }
    }
}
