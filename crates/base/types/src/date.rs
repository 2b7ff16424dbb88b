//! Parsing of calendar dates.

use jiff::civil::Date;

const EPOCH: Date = Date::constant(1970, 1, 1);
const DAY_SECONDS: i64 = 86_400;

/// Parses a date of exactly the form `2026-02-01`, and returns the number of days since 1970.
#[must_use]
pub fn parse(text: &str) -> Option<i32> {
    let [y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = *text.as_bytes() else { return None };
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0_i16, |number, digit| {
            digit.is_ascii_digit().then(|| number * 10 + i16::from(digit - b'0'))
        })
    };
    let (month, day) = (number(&[m1, m2])?.try_into().ok()?, number(&[d1, d2])?.try_into().ok()?);
    let date = Date::new(number(&[y1, y2, y3, y4])?, month, day).ok()?;
    (date.duration_since(EPOCH).as_secs() / DAY_SECONDS).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_dates_of_the_iso_form_are_parsed() {
        for (text, days) in [
            ("1970-01-01", 0),
            ("1969-12-31", -1),
            ("2024-02-29", 19_782),
            ("9999-12-31", 2_932_896),
        ] {
            assert_eq!(parse(text), Some(days), "{text}");
        }
        for text in ["2023-02-29", "0000-00-00", "2024-2-01", "2024-02-01 00:00", "+024-02-01", ""]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
