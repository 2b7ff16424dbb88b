//! Dates, times, timestamps and intervals, as PostgreSQL's binary format represents them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::numbers::whole;
use crate::{Error, Result, SqlState};

// Lengths in microseconds.
pub(super) const SECOND: i64 = 1_000_000;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;

/// Days from 1970-01-01 to 2000-01-01.
pub(super) const UNIX_DAYS: i64 = 10_957;
/// The Julian day number of 2000-01-01.
pub(super) const JULIAN_DAYS: i64 = 2_451_545;

/// From 4714-11-24 BC to the end of the year 5874897.
const DATES: Range<i64> = -JULIAN_DAYS..2_145_031_949;
/// From 4714-11-24 BC to the end of the year 294276.
const TIMESTAMPS: Range<i64> = -JULIAN_DAYS * DAY..106_751_983 * DAY;

/// Days since 2000-01-01 in the proleptic Gregorian calendar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Date(pub i32);

impl Date {
    /// `-infinity`.
    pub const MIN: Self = Self(i32::MIN);
    /// `infinity`.
    pub const MAX: Self = Self(i32::MAX);

    /// Converts days since 1970-01-01. Fails outside PostgreSQL's range.
    pub fn from_unix(days: i32) -> Result<Self> {
        Self::finite(i64::from(days) - UNIX_DAYS)
    }

    /// Days since 1970-01-01, unless the date is infinite.
    pub fn to_unix(self) -> Option<i32> {
        i32::try_from(self.days() + UNIX_DAYS).ok().filter(|_| self.is_finite())
    }

    /// Whether the date is neither `infinity` nor `-infinity`.
    pub fn is_finite(self) -> bool {
        self != Self::MIN && self != Self::MAX
    }

    pub(super) fn finite(days: i64) -> Result<Self> {
        let valid = i32::try_from(days).ok().filter(|_| DATES.contains(&days));
        valid.map(Self).ok_or_else(|| out_of_range("date"))
    }

    pub(super) fn days(self) -> i64 {
        self.0.into()
    }

    /// The start of the day. Fails after the last timestamp.
    pub fn midnight(self) -> Result<Timestamp> {
        match self {
            Self::MIN => Ok(Timestamp::MIN),
            Self::MAX => Ok(Timestamp::MAX),
            _ => Timestamp::finite(self.days().saturating_mul(DAY)),
        }
    }
}

/// Microseconds since 2000-01-01 00:00, which is in UTC for a `timestamptz`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// `-infinity`.
    pub const MIN: Self = Self(i64::MIN);
    /// `infinity`.
    pub const MAX: Self = Self(i64::MAX);

    /// The time of the system clock.
    pub fn now() -> Self {
        Self(jiff::Timestamp::now().as_microsecond() - UNIX_DAYS * DAY)
    }

    /// Converts microseconds since 1970-01-01. Fails outside PostgreSQL's range.
    pub fn from_unix(micros: i64) -> Result<Self> {
        Self::finite(micros.saturating_sub(UNIX_DAYS * DAY))
    }

    /// Microseconds since 1970-01-01, unless the timestamp is infinite or the count overflows.
    pub fn to_unix(self) -> Option<i64> {
        self.0.checked_add(UNIX_DAYS * DAY).filter(|_| self.is_finite())
    }

    /// Whether the timestamp is neither `infinity` nor `-infinity`.
    pub fn is_finite(self) -> bool {
        self != Self::MIN && self != Self::MAX
    }

    /// Checks the range. The ends of `i64` are outside it, so callers may saturate on overflow.
    pub(super) fn finite(micros: i64) -> Result<Self> {
        if TIMESTAMPS.contains(&micros) { Ok(Self(micros)) } else { Err(out_of_range("timestamp")) }
    }
}

/// Microseconds since midnight, up to and including 24:00.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time(pub i64);

/// A span of time in three independent units.
///
/// `==` compares the fields. SQL compares [`Interval::length`], by which a day equals 24 hours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    /// Calendar months.
    pub months: i32,
    /// Calendar days.
    pub days: i32,
    /// Microseconds.
    pub micros: i64,
}

impl Interval {
    /// `-infinity`.
    pub const MIN: Self = Self { months: i32::MIN, days: i32::MIN, micros: i64::MIN };
    /// `infinity`.
    pub const MAX: Self = Self { months: i32::MAX, days: i32::MAX, micros: i64::MAX };

    /// The length in microseconds, with months of 30 days and days of 24 hours.
    pub fn length(self) -> i128 {
        let days = i128::from(self.months) * 30 + i128::from(self.days);
        days * i128::from(DAY) + i128::from(self.micros)
    }

    /// Whether the interval is neither `infinity` nor `-infinity`.
    pub fn is_finite(self) -> bool {
        self != Self::MIN && self != Self::MAX
    }

    /// The sum. Fails on overflow and for opposite infinities.
    pub fn plus(self, other: Self) -> Result<Self> {
        self.add_signed(other, 1)
    }

    /// The difference. Fails on overflow and for equal infinities.
    pub fn minus(self, other: Self) -> Result<Self> {
        self.add_signed(other, -1)
    }

    pub(crate) fn times(self, factor: f64) -> Result<Self> {
        super::intervals::multiply(self, factor)
    }

    /// The quotient, in which fractions of months and days move to the smaller units.
    pub fn divided_by(self, divisor: f64) -> Result<Self> {
        super::intervals::divide(self, divisor)
    }

    pub(super) fn negated(self) -> Result<Self> {
        Self::default().minus(self)
    }

    fn add_signed(self, other: Self, sign: i64) -> Result<Self> {
        if !other.is_finite() {
            let sum = Self::infinite((other == Self::MAX) == (sign > 0));
            let is_defined = self.is_finite() || self == sum;
            return is_defined.then_some(sum).ok_or_else(|| out_of_range("interval"));
        }
        if !self.is_finite() {
            return Ok(self);
        }
        Self::finite(
            i64::from(self.months) + sign * i64::from(other.months),
            i64::from(self.days) + sign * i64::from(other.days),
            i128::from(self.micros) + i128::from(sign) * i128::from(other.micros),
        )
    }

    pub(super) fn infinite(is_positive: bool) -> Self {
        if is_positive { Self::MAX } else { Self::MIN }
    }

    pub(super) fn finite(months: i64, days: i64, micros: i128) -> Result<Self> {
        let interval = match (months.try_into(), days.try_into(), micros.try_into()) {
            (Ok(months), Ok(days), Ok(micros)) => Some(Self { months, days, micros }),
            _ => None,
        };
        interval.filter(|interval| interval.is_finite()).ok_or_else(|| out_of_range("interval"))
    }
}

pub(super) fn out_of_range(what: &str) -> Error {
    Error::new(SqlState::DATETIME_FIELD_OVERFLOW, format!("{what} out of range"))
}

/// Rounds seconds to microseconds.
pub(super) fn to_micros(seconds: f64) -> i64 {
    whole((seconds * 1e6).round_ties_even())
}
