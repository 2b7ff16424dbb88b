//! Conversion between dates as text and timestamps, which are microseconds since 1970.

use breccia_types::{Timestamp, instant};
use tonic::Status;

use crate::Result;

/// Parses an RFC 3339 timestamp (`2013-01-01T10:00:00Z`), or a UTC date with an optional time, into
/// microseconds since 1970.
///
/// # Errors
/// `InvalidArgument`, with examples of the accepted formats.
pub fn parse(text: &str) -> Result<i64> {
    let read = instant::parse(text.trim()).map(|written| written.instant.as_micros());
    read.ok_or_else(|| {
        let examples = "2013-01-01, 2013-01-01 10:00 or 2013-01-01T10:00:00+01:00";
        Status::invalid_argument(format!(
            "{text:?} is not a valid date: use a format such as {examples}"
        ))
    })
}

/// Formats microseconds since 1970 as an RFC 3339 timestamp in UTC.
#[must_use]
pub fn show(micros: i64) -> String {
    instant::show(Timestamp::from_micros(micros))
}
