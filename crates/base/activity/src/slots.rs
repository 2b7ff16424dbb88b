//! The requests for each slot in the last minute, by which the cluster balances its load.
//!
//! Requests are sampled at the same rate as for busy keys, but where they are routed, because only
//! there is the slot of every row in a batch known.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::sampler::Rate;

/// The length of a period.
pub const PERIOD_SECONDS: u64 = 10;
/// The number of complete periods that are kept.
pub const PERIODS: usize = 5;

thread_local! {
    /// The number of requests that this thread skips before its next sample.
    static REMAINING: Cell<usize> = const { Cell::new(0) };
    /// The number of requests that this thread's next sample stands for.
    static WEIGHT: Cell<usize> = const { Cell::new(1) };
}

/// Estimates the requests that one node receives for each slot.
pub struct SlotSampler {
    started: Instant,
    samples: Mutex<Samples>,
}

/// The estimated requests of one period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPeriod {
    /// The slots that were sampled, each with its number of requests.
    pub requests: Vec<(u16, u64)>,
    /// The sum of the squared weights of the samples, which estimates the variance of the total.
    pub variance: u64,
}

#[derive(Default)]
struct Samples {
    rate: Rate,
    /// The latest periods that had requests, by number.
    periods: BTreeMap<u64, Counts>,
}

#[derive(Default)]
struct Counts {
    requests: BTreeMap<u16, u64>,
    variance: u64,
}

impl Default for SlotSampler {
    fn default() -> Self {
        Self { started: Instant::now(), samples: Mutex::default() }
    }
}

impl SlotSampler {
    /// Counts a request. Unless it is sampled, this only decrements a thread-local counter.
    #[inline]
    pub fn on_request(&self, slot: u16) {
        match REMAINING.get().checked_sub(1) {
            Some(remaining) => REMAINING.set(remaining),
            None => self.sample(slot),
        }
    }

    #[cold]
    fn sample(&self, slot: u16) {
        let second = self.second();
        let weight = WEIGHT.get();
        let mut samples = self.samples.lock();
        let counts = samples.periods.entry(second / PERIOD_SECONDS).or_default();
        *counts.requests.entry(slot).or_default() += weight as u64;
        counts.variance += (weight as u64).pow(2);
        if samples.periods.len() > PERIODS + 1 {
            samples.periods.pop_first();
        }
        let gap = rand::random_range(1..2 * samples.rate.add(second, weight));
        WEIGHT.set(gap);
        REMAINING.set(gap - 1);
    }

    /// Whether any of [`SlotSampler::periods`] has a request.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        let first = self.first_period();
        self.samples.lock().periods.range(first..first + PERIODS as u64).next().is_some()
    }

    /// Returns the last [`PERIODS`] complete periods, oldest first.
    #[must_use]
    pub fn periods(&self) -> Vec<SlotPeriod> {
        let numbers = (self.first_period()..).take(PERIODS);
        let samples = self.samples.lock();
        let period = |counts: &Counts| SlotPeriod {
            requests: counts.requests.iter().map(|(slot, count)| (*slot, *count)).collect(),
            variance: counts.variance,
        };
        numbers.map(|number| samples.periods.get(&number).map(period).unwrap_or_default()).collect()
    }

    /// Gives each of these slots a number of requests in every period, so that a test need not
    /// sustain a load for a minute.
    #[doc(hidden)]
    pub fn backfill(&self, slots: &[u16], requests: u64) {
        let requests = || slots.iter().map(|slot| (*slot, requests)).collect();
        let numbers = (self.first_period()..).take(PERIODS + 1);
        let periods = numbers.map(|number| (number, Counts { requests: requests(), variance: 0 }));
        self.samples.lock().periods = periods.collect();
    }

    fn first_period(&self) -> u64 {
        self.second() / PERIOD_SECONDS - PERIODS as u64
    }

    /// The monotonic time, which starts late enough for all periods to have a number.
    fn second(&self) -> u64 {
        self.started.elapsed().as_secs() + PERIODS as u64 * PERIOD_SECONDS
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn requests_are_reported_once_their_period_is_complete_and_are_then_forgotten() {
        let mut sampler = SlotSampler::default();
        assert!(!sampler.has_requests());
        for number in 0..1_000_000_u32 {
            sampler.on_request(u16::from(number.is_multiple_of(4)));
        }
        sampler.started -= Duration::from_secs(PERIOD_SECONDS);
        assert!(sampler.has_requests());
        let requests = sampler.periods().into_iter().flat_map(|period| period.requests);
        let quarter: u64 = requests.filter(|(slot, _)| *slot == 1).map(|(_, count)| count).sum();
        // The standard deviation is about 16,000.
        assert!(quarter.abs_diff(250_000) < 100_000, "{quarter}");
        sampler.started -= Duration::from_secs(PERIODS as u64 * PERIOD_SECONDS);
        assert!(!sampler.has_requests());
    }
}
