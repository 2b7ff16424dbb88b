//! The faults that can be injected between two nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The faults that affect traffic from one node to another. By default there are none.
#[derive(Debug, Clone, PartialEq)]
pub struct Faults {
    /// Blocks all traffic. New calls and streams fail immediately, and open streams are lost. A
    /// call in the other direction is served, but its reply is lost immediately.
    pub is_cut: bool,
    /// Silently holds all traffic until this is false again, and then delivers it in order.
    pub is_held: bool,
    /// The range from which each message's delay is chosen at random. Calls may overtake each
    /// other, but the messages of a stream stay in order.
    pub delay: RangeInclusive<Duration>,
    /// The fraction of calls in this direction, from 0 to 1, that are silently lost.
    pub lost_requests: f64,
    /// The fraction of calls in this direction, from 0 to 1, whose replies are silently lost.
    pub lost_replies: f64,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            is_cut: false,
            is_held: false,
            delay: Duration::ZERO..=Duration::ZERO,
            lost_requests: 0.0,
            lost_replies: 0.0,
        }
    }
}

/// The source of random faults. No number is drawn for a fault that is disabled, so adding a fault
/// in one place does not change the others.
pub(crate) struct Chance(StdRng);

impl Chance {
    pub(crate) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(crate) fn delay(&mut self, faults: &Faults) -> Duration {
        let (least, most) = (*faults.delay.start(), *faults.delay.end());
        if most <= least {
            return least;
        }
        least + (most - least).mul_f64(self.0.random_range(0.0..=1.0))
    }

    pub(crate) fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.0.random_bool(probability.min(1.0))
    }
}
