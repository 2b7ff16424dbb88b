//! Parsing and formatting of human-readable timestamps.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;

use crate::Timestamp;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// A parsed timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The timestamp.
    pub instant: Timestamp,
    /// Whether the text included a UTC offset. Without one, UTC is assumed.
    pub has_offset: bool,
}

/// Parses an RFC 3339 timestamp, or a date with or without a time. The range is from the year -9999
/// to the last moment of 9999, which many data sets use to mean "no end".
#[must_use]
pub fn parse(text: &str) -> Option<Written> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = pieces.to_numeric_offset();
    if offset.is_none() && pieces.time_zone_annotation().is_some() {
        return None;
    }
    let civil = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let seconds = offset.map_or(0, |offset| i64::from(offset.seconds()));
    let since = civil.duration_since(EPOCH).checked_sub(SignedDuration::from_secs(seconds))?;
    let micros = i64::try_from(since.as_micros()).ok()?;
    Some(Written { instant: Timestamp::from_micros(micros), has_offset: offset.is_some() })
}

/// Formats a timestamp as RFC 3339 in UTC, or as microseconds since 1970 if it is outside the range
/// of the calendar.
#[must_use]
pub fn show(instant: Timestamp) -> String {
    match EPOCH.checked_add(SignedDuration::from_micros(instant.as_micros())) {
        Ok(civil) => format!("{civil}Z"),
        Err(_) => instant.as_micros().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instant_that_is_shown_is_read_again_up_to_the_end_of_the_calendar() {
        const DAY: i64 = 86_400_000_000;
        for (text, micros, has_offset, shown) in [
            ("1970-01-02", DAY, false, "1970-01-02T00:00:00Z"),
            ("1970-01-01 00:00", 0, false, "1970-01-01T00:00:00Z"),
            ("1970-01-01T01:00:00.5+01:00", 500_000, true, "1970-01-01T00:00:00.5Z"),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000_000, true, "9999-12-31T23:59:59Z"),
            ("9999-12-31 23:59:59", 253_402_300_799_000_000, false, "9999-12-31T23:59:59Z"),
            ("1600-02-29T12:00:00Z", -11_670_955_200_000_000, true, "1600-02-29T12:00:00Z"),
        ] {
            let instant = Timestamp::from_micros(micros);
            assert_eq!(parse(text), Some(Written { instant, has_offset }), "{text}");
            assert_eq!(show(instant), shown);
            assert_eq!(parse(shown).map(|written| written.instant), Some(instant));
        }
        for text in ["", "10000-01-01", "2013-13-01", "12:00", "2013-01-01T10:00[Europe/Berlin]"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(show(Timestamp::MAX), "9223372036854775807");
    }
}
