//! Pure functions that compute the pause between rounds and the margin before a deadline.

use std::time::Duration;

/// The longest margin of [`without_margin`].
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// The first pause, before jitter.
const FIRST: Duration = Duration::from_millis(10);
/// The maximum number of times that the pause doubles, which limits it to 320 ms.
const DOUBLINGS_MAX: u32 = 5;

/// The pause after round `round`, counted from 1. The upper bound doubles with each round, and
/// `draw` selects a value in its upper half, so that requests that failed together do not retry
/// together.
pub(crate) fn backoff(round: u32, draw: u16) -> Duration {
    let longest = FIRST * 2u32.pow(round.saturating_sub(1).min(DOUBLINGS_MAX));
    let share = f64::from(draw) / f64::from(u16::MAX);
    longest.mul_f64(0.5 + share / 2.0)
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
    use super::*;

    #[test]
    fn the_wait_doubles_up_to_a_bound_and_lies_in_the_upper_half() {
        let ms = Duration::from_millis;
        for (round, draw, wait) in [
            (1, 0, ms(5)),
            (1, u16::MAX, ms(10)),
            (2, u16::MAX, ms(20)),
            (6, 0, ms(160)),
            (6, u16::MAX, ms(320)),
            (u32::MAX, u16::MAX, ms(320)),
        ] {
            assert_eq!(backoff(round, draw), wait, "round {round}, draw {draw}");
        }
    }
}
