//! Samples requests, so that counting them costs almost nothing under load.
//!
//! Up to 100 requests a second are all counted. At higher rates, the gaps between samples grow
//! with the rate, to a thousand requests on average. Each sample stands for the gap before it.

use std::cell::Cell;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::busy::{BusyKey, BusyKeys};
use crate::since_epoch;
use crate::subject::Subject;
use crate::traffic::{Period, Span, Traffic};

/// The number of samples in each second at a steady rate.
const SAMPLES_PER_SECOND: usize = 100;
const MEAN_GAP_MAX: usize = 1_000;
/// A gap ends after this time, so that the few requests after a burst are not skipped.
const GAP_TIME_MAX: Duration = Duration::from_secs(1);

thread_local! {
    static GAP: Cell<Option<Gap>> = const { Cell::new(None) };
}

/// The requests that a thread skips before its next sample.
#[derive(Clone, Copy)]
struct Gap {
    remaining: usize,
    /// The number of requests that the next sample stands for.
    weight: usize,
    until: Instant,
}

/// Estimates the busy keys and the traffic of one node.
#[derive(Default)]
pub struct Sampler(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    rate: Rate,
    keys: BusyKeys,
    traffic: Traffic,
}

/// The requests of the current and the previous second.
#[derive(Default)]
pub(crate) struct Rate {
    /// The number of the current second.
    second: u64,
    current: usize,
    previous: usize,
}

impl Rate {
    /// Counts requests, and returns the mean gap before the next sample.
    pub(crate) fn add(&mut self, second: u64, requests: usize) -> usize {
        if second != self.second {
            let previous = if second == self.second + 1 { self.current } else { 0 };
            *self = Self { second, current: 0, previous };
        }
        self.current = self.current.saturating_add(requests);
        self.current.max(self.previous).div_ceil(SAMPLES_PER_SECOND).clamp(1, MEAN_GAP_MAX)
    }
}

impl Sampler {
    /// Counts `count` requests that were answered together. `describe` is called with the increasing
    /// positions of those that are sampled, and returns `None` for a request that is not for rows.
    #[inline]
    pub fn on_requests(
        &self,
        count: usize,
        (ended, took): (Instant, Duration),
        mut describe: impl FnMut(usize) -> Option<Subject>,
    ) {
        let none = Gap { remaining: 0, weight: 1, until: ended };
        let mut gap = GAP.get().filter(|gap| ended < gap.until).unwrap_or(none);
        if gap.remaining < count {
            gap = self.sample(gap, count, (ended, took), &mut describe);
        }
        GAP.set(Some(Gap { remaining: gap.remaining - count, ..gap }));
    }

    /// Takes samples until a gap reaches beyond the `count` requests, and returns that gap.
    #[cold]
    fn sample(
        &self,
        mut gap: Gap,
        count: usize,
        (ended, took): (Instant, Duration),
        describe: &mut dyn FnMut(usize) -> Option<Subject>,
    ) -> Gap {
        while gap.remaining < count {
            let subject = describe(gap.remaining);
            let mean = self.add(subject, gap.weight, took);
            // Random gaps do not fall into step with a pattern in the requests.
            let weight = rand::random_range(1..2 * mean);
            gap = Gap { remaining: gap.remaining + weight, weight, until: ended + GAP_TIME_MAX };
        }
        gap
    }

    /// Adds a sample, and returns the mean gap before the next one.
    fn add(&self, subject: Option<Subject>, weight: usize, took: Duration) -> usize {
        let (now, mut samples) = (since_epoch().as_secs(), self.0.lock());
        if let Some(subject) = subject {
            samples.traffic.add(now, subject.is_write, weight as u64, took);
            samples.keys.add(now, subject, weight as u64);
        }
        samples.rate.add(now, weight)
    }

    /// Returns the keys that were sampled in this minute and the previous one, in no order.
    #[must_use]
    pub fn busy_keys(&self) -> Vec<BusyKey> {
        self.0.lock().keys.list(since_epoch().as_secs())
    }

    /// Returns the periods of a span that had requests, oldest first.
    #[must_use]
    pub fn traffic(&self, span: Span) -> Vec<Period> {
        self.0.lock().traffic.periods(span, since_epoch().as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(sampler: &Sampler, count: usize, at: Instant, key: impl Fn(usize) -> String) -> usize {
        let mut described = 0;
        sampler.on_requests(count, (at, Duration::ZERO), |position| {
            described += 1;
            Some(Subject::new("t", Some(key(position).as_bytes()), false))
        });
        described
    }

    fn reads_of(sampler: &Sampler, key: &str) -> u64 {
        let keys = sampler.busy_keys().into_iter();
        keys.filter(|busy| busy.key == key.as_bytes()).map(|busy| busy.reads).sum()
    }

    #[test]
    fn the_gap_follows_the_rate_of_this_second_and_the_previous_one() {
        let mut rate = Rate::default();
        let seconds_and_requests = [(7, 100), (7, 39_900), (8, 1), (9, 1), (9, 1 << 30), (11, 1)];
        let gaps = seconds_and_requests.map(|(second, requests)| rate.add(second, requests));
        assert_eq!(gaps, [1, 400, 400, 1, MEAN_GAP_MAX, 1]);
    }

    #[test]
    fn a_flood_is_sampled_sparsely_and_fairly_and_a_trickle_after_it_is_not_skipped() {
        let (sampler, start) = (Sampler::default(), Instant::now());
        let key = |at: usize| if at.is_multiple_of(4) { "hot".to_owned() } else { at.to_string() };
        let described = offer(&sampler, 40_000_000, start, key);
        assert!(described < 80_000, "{described} samples");
        // The standard deviation is about 100,000.
        assert!(reads_of(&sampler, "hot").abs_diff(10_000_000) < 1_000_000);
        offer(&sampler, 1, start + 2 * GAP_TIME_MAX, |_| "late".to_owned());
        assert_eq!(reads_of(&sampler, "late"), 1);
    }
}
