//! Fields of CSV and TSV files, and their conversion to JSON values according to their column's
//! type.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use breccia_types::decimal::DecimalError;
use breccia_types::{ColumnType, date, instant};

/// Any number with this many digits fits a 64-bit integer.
const SHORT_DIGITS_MAX: usize = 18;

/// A field of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'r> {
    /// The text, without its quotes.
    pub text: &'r str,
    /// Whether the field was in quotes.
    pub quoted: bool,
}

impl Field<'_> {
    /// Whether it stands for a missing value.
    pub fn is_missing(&self) -> bool {
        self.text.is_empty() || self.text == "NA" && !self.quoted
    }
}

/// Whether numbers have decimal commas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Commas {
    /// Never, because commas are the delimiter.
    #[default]
    Never,
    /// Possibly. A single period is a decimal point.
    Perhaps,
    /// Yes, and periods are thousands separators.
    Usual,
    /// No, because commas are thousands separators.
    Thousands,
}

/// The meaning of the comma and periods in a number, in a file whose delimiter is not a comma.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marks {
    /// `2,50` and `3.664.088`: the comma is the decimal separator, and periods separate thousands.
    Decimal,
    /// `1,250`: the comma may be either a decimal or a thousands separator.
    Comma,
    /// `1.250`: the period is a decimal point, or a thousands separator if other numbers have
    /// decimal commas.
    Point,
}

/// Writes a field as a JSON value of its column's type, which was inferred from all fields of the
/// column. Returns `false` and writes nothing if the field does not fit the type.
pub fn write_json(out: &mut Vec<u8>, column_type: ColumnType, text: &str) -> bool {
    match column_type {
        ColumnType::Boolean => match boolean(text) {
            Some(true) => out.extend_from_slice(b"true"),
            Some(false) => out.extend_from_slice(b"false"),
            None => return false,
        },
        ColumnType::Integer => match whole(text) {
            Some(digits) => out.extend_from_slice(digits.as_bytes()),
            None => return false,
        },
        ColumnType::Float => return write_float(out, text),
        ColumnType::Decimal(_) => return write_decimal(out, text),
        ColumnType::Date | ColumnType::Timestamp | ColumnType::Text => {
            return write_text(out, text);
        }
        ColumnType::Json => {
            let own = match (boolean(text), number(text)) {
                (Some(_), _) => ColumnType::Boolean,
                (None, Some(_)) => ColumnType::Float,
                (None, None) => ColumnType::Text,
            };
            return write_json(out, own, text);
        }
    }
    true
}

/// Like [`write_json`], for a type that the table declares. A fraction is accepted in an integer
/// column, and a timestamp or a date must be valid.
pub fn write_declared(out: &mut Vec<u8>, declared: ColumnType, text: &str) -> bool {
    match declared {
        ColumnType::Timestamp if instant::parse(text).is_none() => false,
        ColumnType::Date if date::parse(text).is_none() => false,
        ColumnType::Integer if whole(text).is_none() => {
            number(text).is_some() && write_float(out, text)
        }
        _ => write_json(out, declared, text),
    }
}

/// Whether [`write_declared`] would write a text.
pub fn fits(text: &str, declared: ColumnType) -> bool {
    match declared {
        ColumnType::Boolean => boolean(text).is_some(),
        ColumnType::Integer => number(text).is_some(),
        ColumnType::Float => float(text).is_some(),
        ColumnType::Timestamp => instant::parse(text).is_some(),
        ColumnType::Date => date::parse(text).is_some(),
        ColumnType::Decimal(decimal) => decimal.parse(text) != Err(DecimalError::NotANumber),
        ColumnType::Text | ColumnType::Json => true,
    }
}

/// Writes a JSON string.
fn write_text(out: &mut Vec<u8>, text: &str) -> bool {
    serde_json::to_writer(out, text).is_ok()
}

/// Writes a number, preserving its spelling if that is valid JSON.
fn write_float(out: &mut Vec<u8>, text: &str) -> bool {
    if is_short_decimal(text) {
        out.extend_from_slice(text.as_bytes());
        return true;
    }
    let Some(number) = float(text) else { return false };
    let bytes = text.as_bytes();
    let plain = bytes.first().is_some_and(|byte| *byte == b'-' || byte.is_ascii_digit())
        && bytes.last().is_some_and(u8::is_ascii_digit)
        && !text.starts_with("-.")
        && !text.contains(".e")
        && !text.contains(".E");
    if plain {
        out.extend_from_slice(bytes);
        return true;
    }
    serde_json::to_writer(out, &number).is_ok()
}

/// Whether a text is a JSON number without an exponent, and too short to overflow.
fn is_short_decimal(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (whole, rest) = unsigned.split_at(digits);
    let is_rest_valid = match rest {
        [] => true,
        [b'.', fraction @ ..] => !fraction.is_empty() && fraction.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    is_rest_valid && digits <= SHORT_DIGITS_MAX && matches!(whole, [b'0'] | [b'1'..=b'9', ..])
}

/// Writes a number with all its digits, however many they are.
fn write_decimal(out: &mut Vec<u8>, text: &str) -> bool {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    if !is_digits || text.parse::<f64>().is_err() {
        return false;
    }
    // JSON allows no plus sign and no leading zeros, and needs a digit on each side of a point.
    let sign = if text.starts_with('-') { "-" } else { "" };
    let whole = Some(whole.trim_start_matches('0')).filter(|it| !it.is_empty()).unwrap_or("0");
    let point = if fraction.is_empty() { "" } else { "." };
    out.extend([sign, whole, point, fraction, exponent].iter().flat_map(|part| part.bytes()));
    true
}

/// Converts a number to use a decimal point, as in JSON: `1.234,50` becomes `1234.50`. Other text
/// is unchanged.
pub fn with_point(text: &str, commas: Commas) -> Cow<'_, str> {
    let marks = match commas {
        Commas::Thousands if has_thousands_commas(text) => return text.replace(',', "").into(),
        Commas::Never | Commas::Thousands => None,
        Commas::Perhaps | Commas::Usual => marks(text),
    };
    match marks {
        None => text.into(),
        Some(Marks::Point) if commas == Commas::Perhaps => text.into(),
        Some(_) => text.replace('.', "").replace(',', ".").into(),
    }
}

/// Whether a text can be a number with commas between its thousands, such as `1,234.50`.
pub fn has_thousands_commas(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let ([b'1'..=b'9', b',', rest @ ..]
    | [b'1'..=b'9', b'0'..=b'9', b',', rest @ ..]
    | [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9', b',', rest @ ..]) = unsigned
    else {
        return false;
    };
    let is_digits = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let mut parts = rest.splitn(2, |byte| *byte == b'.');
    let mut groups = parts.next().unwrap_or_default().split(|byte| *byte == b',');
    groups.all(|group| group.len() == 3 && is_digits(group)) && parts.all(is_digits)
}

/// Classifies the separators of a number. Returns `None` if the text is not a number, or has no
/// comma or period that is relevant to the choice of decimal separator.
pub fn marks(text: &str) -> Option<Marks> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = match unsigned.split_once(',') {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (unsigned, None),
    };
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let mut groups = whole.split('.');
    let first = groups.next().unwrap_or_default();
    let is_grouped = whole.len() > first.len();
    let is_decimal = |fraction: &str| fraction.len() != 3 || first == "0" || first.len() > 3;
    let is_number = is_digits(first)
        && (!is_grouped || first.len() <= 3 && first != "0")
        && (first == "0" || !first.starts_with('0'))
        && groups.all(|group| group.len() == 3 && is_digits(group));
    match fraction {
        _ if !is_number => None,
        Some(fraction) if !is_digits(fraction) => None,
        Some(fraction) if is_grouped || is_decimal(fraction) => Some(Marks::Decimal),
        Some(_) => Some(Marks::Comma),
        // Two periods cannot be decimal points, so they separate thousands, unless this is an IPv4
        // address.
        None if whole.matches('.').count() > 1 && whole.parse::<Ipv4Addr>().is_err() => {
            Some(Marks::Decimal)
        }
        None => (is_grouped && whole.matches('.').count() == 1).then_some(Marks::Point),
    }
}

/// The truth value that a text spells, if any.
pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "true" | "True" | "TRUE" => Some(true),
        "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Parses an integer in canonical form: no plus sign, no leading zeros, no negative zero.
pub fn integer(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_negative = digits.len() < text.len();
    if digits.is_empty() || digits.starts_with('0') && text.len() > 1 {
        return None;
    }
    let mut magnitude = 0_u64;
    for byte in digits.bytes() {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit < 10)?;
        magnitude = magnitude.checked_mul(10)?.checked_add(digit.into())?;
    }
    if is_negative { 0_i64.checked_sub_unsigned(magnitude) } else { magnitude.try_into().ok() }
}

/// The digits of an integer, which may have decimals that are zeros: programs write `5.0` for 5 in
/// a column with missing values.
pub fn whole(text: &str) -> Option<&str> {
    // For texts this short, a loop is faster than `split_once`.
    let point = text.bytes().position(|byte| byte == b'.');
    let (digits, fraction) = text.split_at(point.unwrap_or(text.len()));
    if fraction.bytes().skip(1).any(|byte| byte != b'0') {
        return None;
    }
    integer(digits).map(|_| digits)
}

/// Parses a value of a float column, where a whole number may have more digits than [`number`]
/// allows.
fn float(text: &str) -> Option<f64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_whole = !digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    let long = || text.parse::<f64>().ok().filter(|number| is_whole && number.is_finite());
    number(text).or_else(long)
}

/// Parses a finite decimal number without leading zeros. A whole number must be accepted by
/// [`integer`] or be negative zero, because any other would lose digits.
pub fn number(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let whole_end = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = unsigned.split_at(whole_end);
    if whole.len() > 1 && whole.starts_with('0') {
        return None;
    }
    if rest.is_empty() {
        let minus_zero = (text == "-0").then_some(-0.0);
        return integer(text).map(|integer| integer as f64).or(minus_zero);
    }
    // This also rejects the words that Rust parses as floats, such as `inf` and `NaN`.
    text.parse::<f64>().ok().filter(|number| number.is_finite())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn json(column_type: ColumnType, text: &str) -> Option<String> {
        let mut out = Vec::new();
        write_json(&mut out, column_type, text)
            .then(|| String::from_utf8(out).expect("JSON is UTF-8"))
    }

    #[test]
    fn every_value_is_written_as_valid_json_of_its_type() {
        use ColumnType::{Boolean, Float, Integer, Json, Text};
        for (column_type, text, want) in [
            (Integer, "-5", "-5"),
            (Integer, "5.00", "5"),
            (Float, "1.50", "1.50"),
            (Float, "3", "3"),
            (Float, ".5", "0.5"),
            (Float, "-.5", "-0.5"),
            (Float, "5.", "5.0"),
            (Float, "+2.5", "2.5"),
            (Float, "1.e3", "1000.0"),
            (Float, "1E5", "1E5"),
            (Boolean, "TRUE", "true"),
            (Text, "a\"b\n", r#""a\"b\n""#),
            (Json, "5", "5"),
            (Json, "x", "\"x\""),
        ] {
            let written = json(column_type, text).expect(text);
            assert_eq!(written, want);
            assert!(serde_json::from_str::<Value>(&written).is_ok(), "{written}");
        }
    }

    #[test]
    fn a_value_that_its_type_does_not_hold_is_refused() {
        assert_eq!(json(ColumnType::Integer, "x"), None);
        assert_eq!(json(ColumnType::Float, "x"), None);
        assert_eq!(json(ColumnType::Boolean, "1"), None);
    }

    #[test]
    fn what_a_table_declares_is_read_in_the_spellings_of_spreadsheets_and_else_refused() {
        use ColumnType::{Boolean, Float, Integer, Text, Timestamp};
        for (declared, text, commas, want) in [
            (Integer, "5,00", Commas::Usual, Some("5")),
            (Integer, "1.234", Commas::Usual, Some("1234")),
            (Integer, "1.234", Commas::Perhaps, Some("1.234")),
            (Integer, "5.5", Commas::Never, Some("5.5")),
            (Integer, "05", Commas::Never, None),
            (Integer, "12345678901234567890", Commas::Never, None),
            (Float, "-1.234,50", Commas::Perhaps, Some("-1234.50")),
            (Float, "12345678901234567890", Commas::Never, Some("12345678901234567890")),
            (Float, "2,50", Commas::Never, None),
            (Float, "2,50 EUR", Commas::Usual, None),
            (Boolean, "TRUE", Commas::Never, Some("true")),
            (Boolean, "1", Commas::Never, None),
            (Timestamp, "2026-02-01", Commas::Never, Some("\"2026-02-01\"")),
            (Timestamp, "01/02/2026", Commas::Never, None),
            (Text, "12", Commas::Never, Some("\"12\"")),
        ] {
            let mut out = Vec::new();
            let text = with_point(text, commas);
            let is_written = write_declared(&mut out, declared, &text);
            assert_eq!(is_written, fits(&text, declared), "{text}");
            let written = String::from_utf8(out).expect("UTF-8");
            assert_eq!(is_written.then_some(written.as_str()), want, "{text}");
        }
    }
}
