//! The decision which backups to keep.

use std::collections::HashSet;
use std::time::Duration;

use breccia_types::Timestamp;

use crate::limits::REREAD_ALL_BYTES_MAX;

const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// How long backups are kept. The last complete backup is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    keep: Duration,
    keep_daily: Duration,
    pub(crate) reread_all_bytes_max: u64,
}

impl Retention {
    /// Deletes nothing, not even the remains of failed backups, and therefore suits a store that
    /// forbids deletion.
    pub const FOREVER: Self = Self::new(Duration::MAX, Duration::ZERO);

    /// Keeps every backup for `keep`, and the last backup of each day, in UTC, for `keep_daily`.
    #[must_use]
    pub const fn new(keep: Duration, keep_daily: Duration) -> Self {
        Self { keep, keep_daily, reread_all_bytes_max: REREAD_ALL_BYTES_MAX }
    }

    /// Sets the size up to which all of a kept backup is read before older ones are deleted. In a
    /// larger backup, the pieces that all of those need too are skipped.
    #[must_use]
    pub const fn reread_all_up_to(self, reread_all_bytes_max: u64) -> Self {
        Self { reread_all_bytes_max, ..self }
    }

    /// Takes the numbers and times of the complete backups, in any order, and returns the numbers
    /// of those to delete, in ascending order.
    #[must_use]
    pub fn expired(&self, backups: &[(u64, Timestamp)], now: Timestamp) -> Vec<u64> {
        let mut backups = backups.to_vec();
        backups.sort_unstable();
        let (mut days, mut expired) = (HashSet::new(), Vec::new());
        for (later_backups, (number, taken_at)) in backups.into_iter().rev().enumerate() {
            let last_of_day = days.insert(taken_at.as_micros().div_euclid(DAY_MICROS));
            if later_backups > 0 && self.has_passed(taken_at, last_of_day, now) {
                expired.push(number);
            }
        }
        expired.reverse();
        expired
    }

    /// Returns whether a backup is older than the period that applies to it.
    pub(crate) fn has_passed(&self, taken_at: Timestamp, daily: bool, now: Timestamp) -> bool {
        let period = if daily { self.keep.max(self.keep_daily) } else { self.keep };
        taken_at < now.saturating_sub(period)
    }

    pub(crate) fn is_forever(&self) -> bool {
        self.keep == Duration::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_expire_by_age_except_the_last_of_each_day_and_the_last_of_all() {
        let keep =
            |all, daily| Retention::new(Duration::from_hours(all), Duration::from_hours(daily));
        let at = |hours: i64| Timestamp::from_micros(hours * 3_600_000_000);
        // Backups are numbered from 1, it is hour 100, and the first day begins at hour 0.
        let cases: [(&str, Retention, &[i64], &[u64]); 10] = [
            ("no backups", keep(0, 0), &[], &[]),
            ("the only one", keep(0, 0), &[1], &[]),
            ("all but the last", keep(0, 0), &[1, 2, 3], &[1, 2]),
            ("the limit is inclusive", keep(10, 0), &[89, 90, 91], &[1]),
            ("one per day", keep(0, 100), &[1, 23, 24, 47, 98, 99], &[1, 3, 5]),
            ("days expire too", keep(0, 60), &[1, 23, 24, 47, 99], &[1, 2, 3]),
            ("both periods", keep(5, 60), &[23, 50, 60, 94, 95, 97, 99], &[1, 2, 4]),
            ("a shorter daily period", keep(60, 5), &[23, 50, 60, 99], &[1]),
            ("the clock went back", keep(10, 0), &[500, 2, 1], &[2]),
            ("forever", Retention::FOREVER, &[0, 1, 2], &[]),
        ];
        for (name, retention, hours, expected) in cases {
            let mut backups: Vec<_> = (1..).zip(hours.iter().copied().map(at)).collect();
            assert_eq!(retention.expired(&backups, at(100)), expected, "{name}");
            backups.reverse();
            assert_eq!(retention.expired(&backups, at(100)), expected, "{name}, reversed");
        }
    }
}
