//! The proleptic Gregorian calendar, over a wider range of years than jiff covers.

use super::types::{DAY, HOUR, MINUTE, SECOND};

/// The days of 400 years, after which the calendar repeats.
pub(super) const CYCLE_DAYS: i64 = 146_097;
/// Days from 2000-01-01 to 2000-03-01. Counting years from March puts leap days last.
const MARCH_DAYS: i64 = 60;

pub(super) const MONTHS: &[&str] = &[
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(super) const WEEKDAYS: &[&str] =
    &["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// A day in the calendar. The year 0 is 1 BC. Each field is small enough for an `i32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Civil {
    pub year: i64,
    pub month: i64,
    pub day: i64,
}

impl Civil {
    /// The day that is `days` after 2000-01-01.
    pub(super) fn of_days(days: i64) -> Self {
        // Counted in quarter days, all centuries are equally long, and so are their years.
        let quarters = (days - MARCH_DAYS) * 4 + 3;
        let in_century = quarters.rem_euclid(CYCLE_DAYS) | 3;
        let year = 2000 + quarters.div_euclid(CYCLE_DAYS) * 100 + in_century / 1461;
        // From March on, every five months have 153 days.
        let fifths = in_century % 1461 / 4 * 5 + 2;
        let months = fifths / 153 + 2;
        Self { year: year + months / 12, month: months % 12 + 1, day: fifths % 153 / 5 + 1 }
    }

    pub(super) fn of_micros(micros: i64) -> Self {
        Self::of_days(micros.div_euclid(DAY))
    }

    pub(super) fn new_year(year: i64) -> Self {
        Self { year, month: 1, day: 1 }
    }

    /// Days since 2000-01-01. Excess months and days carry over.
    pub(super) fn days(self) -> i64 {
        let months = (self.year - 2000) * 12 + self.month - 3;
        let years = months.div_euclid(12);
        let leap_days = years.div_euclid(4) - years.div_euclid(100) + years.div_euclid(400);
        MARCH_DAYS + years * 365 + leap_days + (months.rem_euclid(12) * 153 + 2) / 5 + self.day - 1
    }

    /// Microseconds since 2000-01-01 at `time` of this day, saturating.
    pub(super) fn at(self, time: i64) -> i64 {
        self.days().saturating_mul(DAY).saturating_add(time)
    }

    pub(super) fn is_valid(self) -> bool {
        (1..=12).contains(&self.month) && (1..=self.month_days()).contains(&self.day)
    }

    pub(super) fn month_days(self) -> i64 {
        Self { month: self.month + 1, ..self }.days() - self.days()
    }

    /// This day of the month `count` months later, or that month's last day.
    pub(super) fn plus_months(self, count: i64) -> Self {
        let months = self.year * 12 + self.month - 1 + count;
        let first = Self { year: months.div_euclid(12), month: months.rem_euclid(12) + 1, day: 1 };
        Self { day: self.day.min(first.month_days()), ..first }
    }

    /// The year, where 1 BC is -1.
    pub(super) fn signed_year(self) -> i64 {
        self.period(1)
    }

    /// The number of the century or another period of `years`. There is no period 0.
    pub(super) fn period(self, years: i64) -> i64 {
        (self.year - 1).div_euclid(years) + i64::from(self.year > 0)
    }

    pub(super) fn quarter(self) -> i64 {
        (self.month + 2) / 3
    }

    pub(super) fn day_of_year(self) -> i64 {
        self.days() - Self::new_year(self.year).days() + 1
    }

    /// From 1 for Monday to 7 for Sunday.
    pub(super) fn iso_weekday(self) -> i64 {
        (self.days() + 5).rem_euclid(7) + 1
    }

    pub(super) fn with_iso_weekday(self, weekday: i64) -> Self {
        Self::of_days(self.days() + weekday - self.iso_weekday())
    }

    /// A week belongs to the year of its Thursday.
    pub(super) fn iso_year(self) -> i64 {
        self.with_iso_weekday(4).signed_year()
    }

    pub(super) fn iso_week(self) -> i64 {
        (self.with_iso_weekday(4).day_of_year() + 6) / 7
    }
}

/// A time of day, or the time in an interval, whose fields then share its sign.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub hour: i64,
    pub minute: i64,
    pub second: i64,
    pub micro: i64,
}

impl Clock {
    pub(super) fn of_micros(micros: i64) -> Self {
        Self {
            hour: micros / HOUR,
            minute: micros % HOUR / MINUTE,
            second: micros % MINUTE / SECOND,
            micro: micros % SECOND,
        }
    }

    /// The length in microseconds, if the minute and the second are in range. A leap second is.
    pub(super) fn length(self) -> Option<i64> {
        if !(0..60).contains(&self.minute) || !(0..=60).contains(&self.second) {
            return None;
        }
        let rest = self.minute * MINUTE + self.second * SECOND + self.micro;
        self.hour.checked_mul(HOUR)?.checked_add(rest)
    }

    /// Microseconds since midnight, if the clock shows a time from 00:00 to 24:00.
    pub(super) fn time_of_day(self) -> Option<i64> {
        self.length().filter(|micros| self.hour >= 0 && self.micro >= 0 && *micros <= DAY)
    }
}

/// The first three letters of a month or a weekday.
pub(super) fn abbreviated(name: &str) -> &str {
    name.get(..3).unwrap_or(name)
}

/// The year nearest to 2020 that ends in these two or three digits.
pub(super) fn complete_year(digits: i64) -> i64 {
    match digits {
        0..70 | 100..520 => digits + 2000,
        70..100 => digits + 1900,
        _ => digits + 1000,
    }
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;

    use super::*;

    #[test]
    fn the_calendar_agrees_with_jiff_in_both_eras() {
        for days in (-900_000..200_000).step_by(53).chain(-800..800) {
            let date = jiff::civil::date(2000, 1, 1) + i64::days(days);
            let civil = Civil {
                year: date.year().into(),
                month: date.month().into(),
                day: date.day().into(),
            };
            assert_eq!(Civil::of_days(days), civil);
            assert_eq!(civil.days(), days);
            assert_eq!(civil.month_days(), i64::from(date.days_in_month()));
            assert_eq!(civil.iso_week(), i64::from(date.iso_week_date().week()));
        }
    }
}
