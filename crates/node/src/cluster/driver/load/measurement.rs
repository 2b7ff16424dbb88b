//! Combines the nodes' samples into the sustained load of shards and slots.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use breccia_activity::slots::{PERIOD_SECONDS, PERIODS, SlotPeriod};
use breccia_ring::Placement;
use breccia_ring::load::{Load, RATE_MIN};

/// The number of samples per period from which a node's load is known to within about 5 %.
const SAMPLES_MIN: u64 = 100;

/// A number for each period.
type Series = [u64; PERIODS];

/// The requests of the whole cluster. A rate is the median of the periods, so neither a burst nor a
/// short outage changes it.
#[derive(Debug, Default)]
pub(super) struct Measurement {
    pub(super) load: Load,
    slots: BTreeMap<u16, Series>,
}

impl Measurement {
    /// Adds up the periods of each node.
    pub(super) fn new<'a>(
        nodes: impl Iterator<Item = &'a [SlotPeriod]>,
        placement: &Placement,
    ) -> Self {
        let mut slots = BTreeMap::<u16, Series>::new();
        let mut variance = Series::default();
        for (at, period) in nodes.flat_map(|periods| periods.iter().enumerate()) {
            add(&mut variance, at, period.variance);
            for (slot, requests) in &period.requests {
                add(slots.entry(*slot).or_default(), at, *requests);
            }
        }
        let rates = placement.shards().map(|(shard, range)| (shard, rate(total(&slots, range))));
        let sample_weight = median(variance) / median(total(&slots, 0..=u16::MAX)).max(1);
        let load = Load {
            rates: rates.filter(|(_, rate)| *rate > 0).collect(),
            rate_min: RATE_MIN.max(sample_weight * SAMPLES_MIN / PERIOD_SECONDS),
        };
        Self { load, slots }
    }

    /// Whether some slots had at least half of their rate in every period.
    fn is_steady(&self, slots: RangeInclusive<u16>) -> bool {
        let series = total(&self.slots, slots);
        series.iter().all(|requests| requests * 2 > median(series))
    }

    /// The requests of all periods for each of some slots, in the order of the slots.
    pub(super) fn requests(&self, slots: RangeInclusive<u16>) -> Vec<(u16, u64)> {
        self.slots.range(slots).map(|(slot, series)| (*slot, series.iter().sum())).collect()
    }

    /// The requests per second for each of some slots.
    pub(super) fn rates(&self, slots: RangeInclusive<u16>) -> impl Iterator<Item = (u16, u64)> {
        self.slots.range(slots).map(|(slot, series)| (*slot, rate(*series)))
    }

    /// Whether each period by itself has requests on both sides of a slot. A hot key that changes
    /// over time looks divisible only in the sum of the periods.
    pub(super) fn is_divided_by(&self, slots: &RangeInclusive<u16>, at: u16) -> bool {
        self.is_steady(*slots.start()..=at - 1) && self.is_steady(at..=*slots.end())
    }
}

fn total(slots: &BTreeMap<u16, Series>, range: RangeInclusive<u16>) -> Series {
    let mut total = Series::default();
    for (_, series) in slots.range(range) {
        total.iter_mut().zip(series).for_each(|(sum, requests)| *sum += requests);
    }
    total
}

fn add(series: &mut Series, at: usize, amount: u64) {
    if let Some(sum) = series.get_mut(at) {
        *sum += amount;
    }
}

fn rate(series: Series) -> u64 {
    (median(series) + PERIOD_SECONDS / 2) / PERIOD_SECONDS
}

fn median(mut series: Series) -> u64 {
    *series.select_nth_unstable(PERIODS / 2).1
}

#[cfg(test)]
mod tests {
    use breccia_types::{Epoch, ShardId};

    use super::*;

    /// Two nodes that each report one slot in each period, with samples of the given weight.
    fn measure(periods: [(u16, u64); PERIODS], weight: u64) -> Measurement {
        let periods = periods.map(|(slot, requests)| SlotPeriod {
            requests: vec![(slot, requests)],
            variance: requests * weight,
        });
        let placement = Placement::even(Epoch::new(1), 2).expect("a placement");
        Measurement::new([periods.as_slice(); 2].into_iter(), &placement)
    }

    #[test]
    fn a_burst_is_ignored_and_an_outage_only_delays_splits() {
        for (requests, rate, is_steady) in [
            ([500, 400, 600, 500, 300], Some(100), true),
            ([0, 0, 9_000, 9_000, 0], None, false),
            ([0, 0, 500, 500, 500], Some(100), false),
            ([500, 500, 500, 500, 10], Some(100), false),
        ] {
            let measured = measure(requests.map(|count| (9_000, count)), 1);
            assert_eq!(measured.load.rates.get(&ShardId::new(1)).copied(), rate, "{requests:?}");
            assert_eq!(measured.is_steady(8_192..=16_383), is_steady, "{requests:?}");
        }
    }

    #[test]
    fn sparse_samples_raise_the_rate_from_which_a_node_is_overloaded() {
        assert_eq!(measure([(1, 500); PERIODS], 1).load.rate_min, RATE_MIN);
        assert_eq!(measure([(1, 500_000); PERIODS], 500).load.rate_min, 5_000);
    }

    #[test]
    fn no_slot_divides_the_load_of_a_hot_key_that_changes() {
        let measured = measure([1, 1, 1, 9, 9].map(|slot| (slot, 500)), 1);
        assert!(measured.is_steady(0..=10));
        assert!(!measured.is_divided_by(&(0..=10), 5));
    }
}
