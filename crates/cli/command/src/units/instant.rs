//! Timestamps: RFC 3339, a date, or microseconds since 1970.

use breccia_types::time::{Clock, SystemClock};
use breccia_types::{Timestamp, instant};

use super::{UnitError, parse_duration};

/// The year 2001. An earlier moment is a number that lacks its unit, or is not in microseconds.
const MOMENT_MIN: Timestamp = Timestamp::from_micros(1_000_000_000_000_000);

/// Parses a timestamp: RFC 3339 (`2013-01-01T10:00:00Z`), a date with or without a time (in UTC),
/// or a whole number of microseconds since 1970-01-01T00:00:00Z.
///
/// # Errors
/// [`UnitError`] if the text is none of these, or is out of range.
pub fn parse_instant(text: &str) -> Result<Timestamp, UnitError> {
    let trimmed = text.trim();
    if let Ok(micros) = trimmed.parse::<i64>() {
        return Ok(Timestamp::from_micros(micros));
    }
    instant::parse(trimmed).map(|written| written.instant).ok_or_else(|| UnitError {
        text: text.to_owned(),
        quantity: "timestamp",
        examples: "2013-01-01T10:00:00Z, 2013-01-01, or microseconds since 1970",
    })
}

/// Parses a timestamp as [`parse_instant`] does, or a duration before now, such as `10m` or
/// `10m ago`.
///
/// # Errors
/// [`UnitError`] if the text is neither.
pub fn parse_moment(text: &str) -> Result<Timestamp, UnitError> {
    let trimmed = text.trim();
    match parse_duration(trimmed.strip_suffix("ago").unwrap_or(trimmed)) {
        Ok(ago) => Ok(SystemClock.wall().saturating_sub(ago)),
        Err(_) => parse_instant(text).ok().filter(|at| *at >= MOMENT_MIN).ok_or_else(|| UnitError {
            text: text.to_owned(),
            quantity: "time",
            examples: "2026-12-01T14:00:00Z, microseconds since 1970, or a time before now, such \
                       as 10m or 1h30m",
        }),
    }
}

/// Formats a timestamp as RFC 3339 in UTC, or as microseconds if it is outside the calendar's
/// range.
pub fn show_instant(instant: Timestamp) -> String {
    instant::show(instant)
}

/// Formats microseconds since 1970, rounded down to the second.
pub fn show_second(micros: i64) -> String {
    show_instant(Timestamp::from_micros(micros.saturating_sub(micros.rem_euclid(1_000_000))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_are_read_in_every_spelling() {
        for (text, micros) in [
            ("0", 0),
            ("-5", -5),
            ("1970-01-02", 86_400_000_000),
            ("1970-01-01T00:00:01Z", 1_000_000),
            ("1970-01-01T01:00:01+01:00", 1_000_000),
            ("1970-01-01 00:00:01", 1_000_000),
            ("1970-01-01T00:00:00.000001Z", 1),
        ] {
            assert_eq!(parse_instant(text), Ok(Timestamp::from_micros(micros)), "{text}");
        }
    }

    #[test]
    fn instants_read_what_they_show() {
        for micros in [0, 1, 1_357_034_400_000_000, i64::MAX, -1] {
            let instant = Timestamp::from_micros(micros);
            assert_eq!(parse_instant(&show_instant(instant)), Ok(instant));
        }
    }

    #[test]
    fn what_is_no_instant_is_refused() {
        for text in ["", "yesterday", "2013-13-01", "2013-01-01T25:00:00Z", "12:00"] {
            assert!(parse_instant(text).is_err(), "{text}");
        }
    }
}
