//! Decimal numbers as INCRBYFLOAT adds them.
//!
//! Redis uses C's `long double`, which has 80 bits on x86-64. Replicas must produce identical bytes
//! on any processor, so these floats are computed in software.

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float, Round, Status};

/// The longest text that is read, in bytes.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The decimals that a text has before trailing zeros go.
const DECIMALS: usize = 17;
const TEN_TO_DECIMALS: u128 = 100_000_000_000_000_000;

/// Reads a whole text as C's `strtold` does in the C locale: decimal or hexadecimal with an
/// optional exponent, or `inf`; no blanks. `None` for everything else, for NaN, and for numbers
/// whose nearest float is infinite, or zero although they are not.
pub(crate) fn parse(text: &[u8]) -> Option<X87DoubleExtended> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.eq_ignore_ascii_case("inf") || digits.eq_ignore_ascii_case("infinity") {
        let infinity = X87DoubleExtended::INFINITY;
        return Some(if text.starts_with('-') { -infinity } else { infinity });
    }
    if !digits.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }
    let is_hexadecimal = digits.starts_with("0x") || digits.starts_with("0X");
    let parsed = if is_hexadecimal && !digits.contains(['p', 'P']) {
        X87DoubleExtended::from_str_r(&format!("{text}p0"), Round::NearestTiesToEven)
    } else if !is_hexadecimal && digits.ends_with(['e', 'E', '+', '-']) {
        return None;
    } else {
        X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven)
    };
    let parsed = parsed.ok()?;
    let is_lost = parsed.value.is_zero() && parsed.status != Status::OK;
    (parsed.value.is_finite() && !is_lost).then_some(parsed.value)
}

/// The number with the nearest 17 decimals, without trailing zeros, and without a sign if it is
/// zero. `None` if it is infinite, or none.
pub(crate) fn to_text(number: X87DoubleExtended) -> Option<String> {
    if !number.is_finite() {
        return None;
    }
    let bits = number.to_bits();
    let mantissa = bits & u128::from(u64::MAX);
    // The weight of the mantissa's lowest bit is 2 to this power.
    let exponent = i32::try_from((bits >> 64 & 0x7fff).max(1)).ok()? - 16_383 - 63;
    let text = if exponent >= 0 {
        // A whole number, with all its digits.
        format!("{:5000.5000}", number.abs())
    } else {
        // Below 2^121: the mantissa has 64 bits and the power of ten 57.
        let decimals = shifted_right_nearest(mantissa * TEN_TO_DECIMALS, exponent.unsigned_abs());
        let (whole, part) = (decimals / TEN_TO_DECIMALS, decimals % TEN_TO_DECIMALS);
        let text = format!("{whole}.{part:0DECIMALS$}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    Some(if number.is_negative() && text != "0" { format!("-{text}") } else { text })
}

/// `value / 2^bits`, rounded to the nearest, ties to even; `value` is below 2^127.
const fn shifted_right_nearest(value: u128, bits: u32) -> u128 {
    if bits >= 128 {
        return 0;
    }
    let kept = value >> bits;
    let rest = value & ((1 << bits) - 1);
    let half = 1 << (bits - 1);
    let up = rest > half || (rest == half && kept & 1 == 1);
    if up { kept + 1 } else { kept }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(text: &str) -> Option<String> {
        to_text(parse(text.as_bytes())?)
    }

    /// A float of this mantissa, whose lowest bit weighs 2 to the exponent.
    fn float(mantissa: u64, exponent: i32) -> X87DoubleExtended {
        let biased = if mantissa >> 63 == 0 { 0 } else { exponent + 16_383 + 63 };
        X87DoubleExtended::from_bits(u128::try_from(biased).unwrap() << 64 | u128::from(mantissa))
    }

    #[test]
    fn every_form_of_a_number_is_read() {
        for (text, expected) in [
            ("0", "0"),
            ("-0", "0"),
            ("+5", "5"),
            ("5.", "5"),
            (".5", "0.5"),
            ("007.50", "7.5"),
            ("1e3", "1000"),
            ("1E+3", "1000"),
            ("25e-1", "2.5"),
            ("0x1F", "31"),
            ("0x.8p1", "1"),
            ("-0X1.8P-1", "-0.75"),
            ("0e999999999999999999999", "0"),
            ("0x0p99999999", "0"),
        ] {
            assert_eq!(shown(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            "",
            "-",
            "+",
            ".",
            "e5",
            "1e",
            "1e+",
            "1.2.3",
            "0x",
            "0x.",
            "0xg",
            "0x1p",
            "1f",
            "--1",
            "nan",
            "NaN(1)",
            "in",
            "infinit",
            "1\0",
            "\t1",
            "1e5000",
            "-1e5000",
            "1e-5000",
            "1e999999999999",
            "1e-999999999999",
            "0x1p16384",
            "0x1p-16447",
        ] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse(&[b'1'; TEXT_BYTES_MAX + 1]), None);
    }

    #[test]
    fn the_limits_are_those_of_eighty_bits() {
        // The largest float, and the first number that is nearer to the next power of two.
        let largest = float(u64::MAX, 16_320);
        assert_eq!(parse(b"0xffffffffffffffffp16320"), Some(largest));
        assert_eq!(parse(b"0xffffffffffffffff7p16316"), Some(largest));
        assert_eq!(parse(b"0xffffffffffffffff8p16316"), None);
        assert_eq!(parse(b"1.18973149535723176502e+4932"), Some(largest));
        assert_eq!(to_text((largest + largest).value), None);
        // The smallest float; half of it is a tie that goes to zero, a little more is not.
        let smallest = float(1, -16_445);
        assert_eq!(parse(b"0x1p-16445"), Some(smallest));
        assert_eq!(parse(b"0x1p-16446"), None);
        assert_eq!(parse(b"0x1.00000000000000000000000000000001p-16446"), Some(smallest));
        assert_eq!(parse(b"3.6e-4951"), Some(smallest));
        assert_eq!(to_text(smallest).as_deref(), Some("0"));
    }

    #[test]
    fn ties_go_to_the_even_neighbour() {
        // 2^64 + 1 lies half-way between two floats, as does 2^64 + 3.
        assert_eq!(shown("18446744073709551617").as_deref(), Some("18446744073709551616"));
        assert_eq!(shown("18446744073709551619").as_deref(), Some("18446744073709551620"));
        assert_eq!(
            shown("85.188387750341977681e27").as_deref(),
            Some("85188387750341977677578108928")
        );
        assert_eq!(shown("18446744073709551617.0001").as_deref(), Some("18446744073709551618"));
        // 2^-18 has eighteen decimals, the last one a 5 after a 2 or a 7.
        assert_eq!(shown("0x1p-18").as_deref(), Some("0.00000381469726562"));
        assert_eq!(shown("0x3p-18").as_deref(), Some("0.00001144409179688"));
    }

    #[test]
    fn a_sum_is_rounded_once_from_its_exact_value() {
        let sum = |a: &str, b: &str| {
            let (a, b) = (parse(a.as_bytes())?, parse(b.as_bytes())?);
            to_text((a + b).value)
        };
        let power = "0x1p64";
        assert_eq!(sum(power, "1").as_deref(), Some("18446744073709551616"));
        assert_eq!(sum(power, "0x1.000001p0").as_deref(), Some("18446744073709551618"));
        assert_eq!(sum(power, "-0.5").as_deref(), Some("18446744073709551616"));
        assert_eq!(sum(power, "-0.50001").as_deref(), Some("18446744073709551615"));
        assert_eq!(sum(power, "-1e-30").as_deref(), Some("18446744073709551616"));
        assert_eq!(sum("1e4000", "1e-4000"), shown("1e4000"));
        assert_eq!(sum("1.5", "-1.5").as_deref(), Some("0"));
    }

    proptest! {
        #[test]
        fn sixteenths_add_up_as_on_paper(a in -1i64 << 50..1 << 50, b in -1i64 << 50..1 << 50) {
            let text = |sixteenths: i64| {
                let sign = if sixteenths < 0 { "-" } else { "" };
                let (whole, part) = (sixteenths.abs() / 16, sixteenths.abs() % 16 * 625);
                let text = format!("{sign}{whole}.{part:04}");
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            };
            let number = |sixteenths| parse(text(sixteenths).as_bytes()).unwrap();
            let sum = (number(a) + number(b)).value;
            prop_assert_eq!(to_text(sum).unwrap(), text(a + b));
        }

        #[test]
        fn doubles_keep_their_value(value in proptest::num::f64::NORMAL) {
            let exact = format!("{value:.1100}");
            let read = parse(exact.as_bytes());
            let bits = value.to_bits();
            let biased = i32::try_from(bits << 1 >> 53).unwrap();
            let expected = float((bits << 12 >> 1) | 1 << 63, biased - 1_023 - 63);
            let expected = if value < 0.0 { -expected } else { expected };
            prop_assert_eq!(read, Some(expected));
        }

        #[test]
        fn no_text_ends_a_replica(text in "[-+0-9a-fA-FpPxX.einfINF]{0,40}") {
            if let Some(number) = parse(text.as_bytes()) {
                let _ = (to_text(number), to_text((number + number).value));
            }
        }
    }
}
