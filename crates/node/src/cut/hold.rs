//! Decides how long leaders may hold back writes for one attempt at a cut.

use std::time::Duration;

use breccia_replication::raft::HOLD_MAX;

/// The longest hold, however distant or slow the nodes are.
pub(super) const HOLD_LIMIT_MAX: Duration = Duration::from_secs(2);
/// The round trips during a hold: one each to close, to commit the end of the log, to pin, to open,
/// and to confirm the leadership.
const ROUND_TRIPS: u32 = 5;
/// The allowance for closing and pinning one shard.
const TIME_PER_SHARD: Duration = Duration::from_millis(1);

/// Returns the time after which the holds of an attempt end by themselves. `round_trip` is that to
/// the slowest node, and `overruns` counts the earlier attempts that took longer than their limit.
pub(super) fn hold_limit(round_trip: Duration, shards: usize, overruns: u32) -> Duration {
    let work = TIME_PER_SHARD * u32::try_from(shards).unwrap_or(u32::MAX);
    let expected = (HOLD_MAX + work).saturating_add(round_trip.saturating_mul(ROUND_TRIPS));
    expected.saturating_mul(2_u32.saturating_pow(overruns)).min(HOLD_LIMIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_with_the_round_trip_the_shards_and_the_overruns_up_to_a_bound() {
        let table = [
            (0, 0, 0, 250),
            (150, 9, 0, 1_009),
            (10, 0, 1, 600),
            (4_000, 0, 0, 2_000),
            (0, 0, 99, 2_000),
        ];
        for (round_trip, shards, overruns, limit) in table {
            let round_trip = Duration::from_millis(round_trip);
            assert_eq!(hold_limit(round_trip, shards, overruns).as_millis(), limit);
        }
    }
}
