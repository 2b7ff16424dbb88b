//! The numbers and latencies of requests over the last hour and the last day.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::micros;

/// The number of high bits that a latency keeps in a histogram, which gives a precision of 12.5%.
const SIGNIFICANT_BITS: u32 = 4;

/// A length of time that is divided into periods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    /// The last hour, in periods of ten seconds.
    #[default]
    Hour,
    /// The last day, in periods of five minutes.
    Day,
}

/// The estimated requests of one period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The start of the period, in seconds since 1970.
    pub start_seconds: u64,
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// Pairs of an upper bound in microseconds and a number of requests, sorted by bound.
    latencies: Vec<(u64, u64)>,
}

#[derive(Default)]
pub(crate) struct Traffic {
    hour: VecDeque<Period>,
    day: VecDeque<Period>,
}

impl Span {
    /// Returns the length of the span.
    #[must_use]
    pub const fn seconds(self) -> u64 {
        match self {
            Self::Hour => 3_600,
            Self::Day => 86_400,
        }
    }

    /// Returns the length of each period.
    #[must_use]
    pub const fn period_seconds(self) -> u64 {
        match self {
            Self::Hour => 10,
            Self::Day => 300,
        }
    }

    fn contains(self, period: &Period, now_seconds: u64) -> bool {
        now_seconds.checked_sub(period.start_seconds).is_some_and(|age| age < self.seconds())
    }
}

impl Traffic {
    pub(crate) fn add(&mut self, now_seconds: u64, is_write: bool, weight: u64, took: Duration) {
        for (span, periods) in [(Span::Hour, &mut self.hour), (Span::Day, &mut self.day)] {
            let start_seconds = now_seconds - now_seconds % span.period_seconds();
            if periods.back().is_none_or(|last| last.start_seconds != start_seconds) {
                // This also drops the periods of a future from which the clock has stepped back.
                periods.retain(|it| {
                    span.contains(it, now_seconds) && it.start_seconds < start_seconds
                });
                periods.push_back(Period { start_seconds, ..Period::default() });
            }
            if let Some(period) = periods.back_mut() {
                *(if is_write { &mut period.writes } else { &mut period.reads }) += weight;
                period.add_latency(rounded_up(micros(took)), weight);
            }
        }
    }

    pub(crate) fn periods(&self, span: Span, now_seconds: u64) -> Vec<Period> {
        let periods = if span == Span::Hour { &self.hour } else { &self.day };
        periods.iter().filter(|period| span.contains(period, now_seconds)).cloned().collect()
    }
}

impl Period {
    /// Adds up the periods of several nodes, and returns them oldest first.
    pub fn combine(periods: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut combined: BTreeMap<u64, Self> = BTreeMap::new();
        for Self { start_seconds, reads, writes, latencies } in periods {
            let sum = combined.entry(start_seconds).or_default();
            sum.start_seconds = start_seconds;
            sum.reads += reads;
            sum.writes += writes;
            latencies.into_iter().for_each(|(bound, count)| sum.add_latency(bound, count));
        }
        combined.into_values().collect()
    }

    /// Returns the microseconds within which `percent` of the requests were answered.
    #[must_use]
    pub fn latency_micros(&self, percent: u64) -> u64 {
        let (wanted, mut seen) = (((self.reads + self.writes) * percent).div_ceil(100), 0);
        let reached = self.latencies.iter().find(|(_, count)| {
            seen += count;
            seen >= wanted
        });
        reached.map_or(0, |(bound, _)| *bound)
    }

    fn add_latency(&mut self, bound: u64, count: u64) {
        let at = self.latencies.partition_point(|(known, _)| *known < bound);
        match self.latencies.get_mut(at) {
            Some((known, total)) if *known == bound => *total += count,
            _ => self.latencies.insert(at, (bound, count)),
        }
    }
}

const fn rounded_up(micros: u64) -> u64 {
    let dropped = (u64::BITS - micros.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    micros | ((1 << dropped) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_of_several_nodes_add_up_and_old_or_future_ones_are_dropped() {
        let (mut fast, mut slow) = (Traffic::default(), Traffic::default());
        fast.add(1_001, false, 98, Duration::from_micros(100));
        slow.add(1_009, true, 2, Duration::from_millis(40));
        let both = [&fast, &slow].into_iter().flat_map(|it| it.periods(Span::Hour, 1_010));
        let [period] = &Period::combine(both)[..] else { panic!("one period") };
        assert_eq!((period.start_seconds, period.reads, period.writes), (1_000, 98, 2));
        assert_eq!([50, 98, 99].map(|it| period.latency_micros(it)), [103, 103, 40_959]);

        assert_eq!(fast.periods(Span::Hour, 4_600), []);
        assert_eq!(fast.periods(Span::Day, 4_600).len(), 1);
        fast.add(500, false, 1, Duration::ZERO);
        assert_eq!(fast.hour.len(), 1);
    }
}
