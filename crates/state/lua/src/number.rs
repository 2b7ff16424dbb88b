//! Converts and formats numbers identically on every platform.

/// Significant digits of `tostring`.
pub(crate) const LUA_DIGITS: usize = 14;
/// Significant digits that identify any number.
pub(crate) const EXACT_DIGITS: usize = 17;

/// Rounds toward zero. NaN and numbers out of range become `i64::MIN`, as in Redis on x86-64.
#[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
pub(crate) fn truncate(value: f64) -> i64 {
    if value.abs() < -(i64::MIN as f64) { value as i64 } else { i64::MIN }
}

/// Returns the two's complement of a negative number, and the value of any other.
pub(crate) fn to_bits(value: f64) -> u64 {
    let half = -(i64::MIN as f64);
    if value >= half {
        truncate(value - half).cast_unsigned() ^ (1 << 63)
    } else {
        truncate(value).cast_unsigned()
    }
}

/// Interprets the low `width` bytes of `bits`, from 1 to 8, as a signed integer.
pub(crate) fn extend_sign(bits: u64, width: usize) -> i64 {
    let unused = 64 - 8 * width;
    (bits << unused).cast_signed() >> unused
}

pub(crate) fn low_byte(value: u64) -> u8 {
    let [low, ..] = value.to_le_bytes();
    low
}

/// Returns the number as an integer if no precision is lost.
pub(crate) fn exact_integer(value: f64) -> Option<i64> {
    let integer = truncate(value);
    (integer as f64 == value).then_some(integer)
}

/// Returns the number as a position in an array, which starts at 1.
pub(crate) fn array_index(value: f64) -> Option<usize> {
    exact_integer(value).map(to_count).filter(|&index| index > 0)
}

/// Treats a negative integer as zero.
pub(crate) fn to_count(value: i64) -> usize {
    usize::try_from(value).unwrap_or(0)
}

pub(crate) fn from_count(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns the IEEE 754 encoding. All NaNs get one encoding, because processors differ in theirs.
pub(crate) fn double_bits(value: f64) -> u64 {
    if value.is_nan() { 0xfff8 << 48 } else { value.to_bits() }
}

/// Returns the IEEE 754 encoding in single precision, with one encoding for all NaNs.
#[expect(clippy::cast_possible_truncation, reason = "the caller asks for single precision")]
pub(crate) fn single_bits(value: f64) -> u32 {
    if value.is_nan() { 0xffc0 << 16 } else { (value as f32).to_bits() }
}

/// Returns the name of an infinity or a NaN.
pub(crate) fn name(value: f64) -> Option<&'static str> {
    match value {
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ => value.is_nan().then_some("-nan"),
    }
}

/// Formats as C's `%.{digits}g`.
pub(crate) fn general(value: f64, digits: usize) -> String {
    if let Some(name) = name(value) {
        return name.into();
    }
    if digits >= LUA_DIGITS
        && let Some(integer) = exact_integer(value)
        && (1..100_000_000_000_000).contains(&integer.unsigned_abs())
    {
        return integer.to_string();
    }
    let text = general_with_zeros(value, digits);
    let (mantissa, exponent) = text.split_at(text.find('e').unwrap_or(text.len()));
    if !mantissa.contains('.') {
        return text;
    }
    [mantissa.trim_end_matches('0').trim_end_matches('.'), exponent].concat()
}

/// Formats a finite number as C's `%#.{digits}g`.
pub(crate) fn general_with_zeros(value: f64, digits: usize) -> String {
    let decimals = digits.saturating_sub(1);
    let (_, exponent) = decompose(value, decimals);
    if (-4..=from_count(decimals)).contains(&exponent) {
        format!("{value:.*}", to_count(from_count(decimals) - exponent))
    } else {
        scientific(value, decimals)
    }
}

/// Formats a finite number as C's `%.{decimals}e`.
pub(crate) fn scientific(value: f64, decimals: usize) -> String {
    let (mantissa, exponent) = decompose(value, decimals);
    format!("{mantissa}e{exponent:+03}")
}

fn decompose(value: f64, decimals: usize) -> (String, i64) {
    let text = format!("{value:.decimals$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    (mantissa.into(), exponent.parse().unwrap_or(0))
}
