//! Pure functions that compute the pause between rounds and the margin before a deadline.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// The longest margin of [`without_margin`].
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// The pauses between rounds. The jitter at most doubles each, so that requests that failed
/// together do not retry together.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(5))
    .with_max_times(6)
    .with_jitter();

/// The pause after round `round`, counted from 1, with the jitter that `seed` selects.
pub(crate) fn backoff(round: u32, seed: u16) -> Duration {
    let pauses = PAUSES.with_jitter_seed(seed.into()).build();
    pauses.take(round as usize).last().unwrap_or_default()
}

/// The part of the remaining time that a step may use, so that its result or the reason for its
/// failure reaches the caller before the deadline. The margin is a tenth of the remaining time, and
/// at most half a second.
#[must_use]
pub fn without_margin(left: Duration) -> Duration {
    left.saturating_sub((left / 10).min(MARGIN_MAX))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_wait_doubles_up_to_a_bound_and_lies_in_the_upper_half() {
        let ms = Duration::from_millis;
        for (round, longest) in [(1, ms(10)), (2, ms(20)), (6, ms(320)), (u32::MAX, ms(320))] {
            let waits: BTreeSet<_> = (0..100).map(|seed| backoff(round, seed)).collect();
            assert!(waits.len() > 50, "round {round}: {waits:?}");
            assert!(waits.iter().all(|wait| (longest / 2..=longest).contains(wait)), "{waits:?}");
        }
    }
}
