//! The retentions with which a shard has stored the changes of a feed.
//!
//! A stored change keeps its expiry time, so after the retention is shortened, later changes expire
//! before earlier ones.

use std::time::Duration;

use breccia_types::Timestamp;
use serde::{Deserialize, Serialize};

/// The most periods that are remembered. The changes of earlier ones count as expired.
const PERIODS_MAX: usize = 32;

/// Consecutive periods, oldest first. The last one has no end. They fill an array from its end, so
/// that a feed can be `Copy`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Period>", into = "Vec<Period>")]
pub(super) struct Periods([Option<Period>; PERIODS_MAX]);

/// A time during which every change was stored with at least this retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    from: Timestamp,
    retention: Duration,
}

impl Periods {
    pub(super) fn is_empty(&self) -> bool {
        self.last_retention().is_none()
    }

    pub(super) fn last_retention(&self) -> Option<Duration> {
        self.0.last()?.map(|period| period.retention)
    }

    pub(super) fn longest_retention(&self) -> Option<Duration> {
        self.iter().map(|period| period.retention).max()
    }

    /// The retention of the period that includes this time.
    pub(super) fn retention_at(&self, at: Timestamp) -> Option<Duration> {
        self.iter().take_while(|period| period.from <= at).last().map(|period| period.retention)
    }

    /// Begins a period, unless the last one has the same retention.
    pub(super) fn begin(&mut self, from: Timestamp, retention: Duration) {
        if self.last_retention() != Some(retention) {
            self.push(Period { from, retention });
        }
    }

    /// Returns the earliest timestamp from which no change up to `until` has expired at the time
    /// `now`, or `None` if there are no periods.
    pub(super) fn oldest(&self, now: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let mut oldest = self.iter().next()?.from;
        let ends = self.iter().skip(1).map(|next| next.from).chain([Timestamp::MAX]);
        for (period, end) in self.iter().zip(ends) {
            let kept_from = now.saturating_sub(period.retention).next();
            if period.from <= until && period.from < kept_from {
                oldest = oldest.max(kept_from.min(end));
            }
        }
        Some(oldest)
    }

    fn iter(&self) -> impl Iterator<Item = Period> {
        self.0.iter().flatten().copied()
    }

    /// Appends a period. If the array is full, the oldest one is forgotten.
    fn push(&mut self, period: Period) {
        self.0.rotate_left(1);
        let [.., last] = &mut self.0;
        *last = Some(period);
    }
}

impl From<Vec<Period>> for Periods {
    fn from(stored: Vec<Period>) -> Self {
        let mut periods = Self::default();
        for period in stored {
            periods.push(period);
        }
        periods
    }
}

impl From<Periods> for Vec<Period> {
    fn from(periods: Periods) -> Self {
        periods.iter().collect()
    }
}
