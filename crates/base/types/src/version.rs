//! Limits how far in the future the timestamp of a version may be.
//!
//! A write without a timestamp is dated after the newest version of its key, or that version would
//! hide it. So a single mistyped timestamp would date all later writes of the key in the future,
//! where they outlive the table's time to live and are missed by reads as of now.

use std::time::Duration;

use crate::{Timestamp, instant};

const AHEAD_DAYS_MAX: u64 = 366;

/// The limit on how far a version may be ahead of the current time, unless its writer allows more.
pub const VERSION_AHEAD_MAX: Duration = Duration::from_secs(AHEAD_DAYS_MAX * 24 * 60 * 60);

/// Returns a message with the likely cause if a version is more than [`VERSION_AHEAD_MAX`] after
/// `now`, and `None` otherwise.
#[must_use]
pub fn too_far_ahead(version: Timestamp, now: Timestamp) -> Option<String> {
    let latest = now.saturating_add(VERSION_AHEAD_MAX);
    if version <= latest {
        return None;
    }
    let as_nanos = Timestamp::from_micros(version.as_micros() / 1_000);
    let cause = match (now.as_micros() / 2..=latest.as_micros()).contains(&as_nanos.as_micros()) {
        true => format!("this looks like {} in nanoseconds", instant::show(as_nanos)),
        false => "check the year and the unit".to_owned(),
    };
    Some(format!(
        "{} is more than {AHEAD_DAYS_MAX} days in the future (versions are microseconds since \
         1970; {cause})",
        instant::show(version)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        instant::parse(text).expect("a timestamp").instant
    }

    #[test]
    fn counters_and_versions_up_to_a_year_ahead_are_accepted() {
        let now = at("2026-03-01");
        let counters = [i64::MIN, 0, 1, 1_000_000_000_000].map(Timestamp::from_micros);
        for version in counters.into_iter().chain([now, at("2027-03-02")]) {
            assert_eq!(too_far_ahead(version, now), None, "{version}");
        }
        assert!(too_far_ahead(at("2027-03-02").next(), now).is_some());
    }

    #[test]
    fn the_likely_cause_is_named() {
        let now = at("2026-03-01");
        let mistyped = too_far_ahead(at("2062-03-01"), now).expect("too late");
        assert!(mistyped.starts_with("2062-03-01T00:00:00Z is more than 366 days"), "{mistyped}");
        assert!(mistyped.contains("check the year"), "{mistyped}");
        let nanos = Timestamp::from_micros(now.as_micros() * 1_000);
        let nanos = too_far_ahead(nanos, now).expect("too late");
        assert!(nanos.contains("2026-03-01T00:00:00Z in nanoseconds"), "{nanos}");
    }
}
