//! Paces the writes to the log.
//!
//! A write costs nearly as much for one command as for fifty: an fsync, a round trip to the other
//! nodes, and a dozen thread wakeups. While many clients are writing, the writer therefore delays
//! each round so that more of them share it. This adds little latency, and reduces latency on nodes
//! that are short of CPU time.

use std::time::{Duration, Instant};

use super::queue::Supplied;

/// Average number of proposals per round at which rounds are delayed. A single client that writes a
/// batch to all shards stays below this, unless there are many shards.
const MANY: usize = 10;

/// Maximum duration to which a round is extended.
const ROUND_MAX: Duration = Duration::from_millis(3);

/// Computes the delay before the next round from the recent rounds.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundPacer {
    /// Start time of the last round.
    began: Instant,
    /// Duration of the last round's write, including the work before and after it.
    took: Duration,
    /// Moving average of the proposals in rounds that had any. Each round weighs half as much as
    /// the next.
    proposals: usize,
    /// Minimum duration of a round, as a multiple of `took`.
    writes: u32,
}

impl RoundPacer {
    pub(super) const fn new(now: Instant) -> Self {
        Self { began: now, took: Duration::ZERO, proposals: 0, writes: 0 }
    }

    /// Records a round that ran from `began` to `now`.
    pub(super) fn on_round(&mut self, began: Instant, now: Instant, supplied: Supplied) {
        self.began = began;
        self.took = now.saturating_duration_since(began);
        if supplied.proposals > 0 {
            self.proposals = (self.proposals + supplied.proposals).div_ceil(2);
            // Measured on nodes that share two cores: four is best for three replicas. A single
            // replica sends no messages, and performs best without a delay.
            self.writes =
                if supplied.replicas > 1 { supplied.replicas.saturating_add(1) } else { 1 };
        }
    }

    /// The delay before the next round begins.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        if self.proposals < MANY {
            return Duration::ZERO;
        }
        let lasts = (self.took * self.writes).min(ROUND_MAX);
        lasts.saturating_sub(now.saturating_duration_since(self.began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// The pause right after rounds with these numbers of proposals, each of which wrote for `took`.
    fn pause(replicas: u32, proposals: &[usize], took: Duration) -> Duration {
        let began = Instant::now();
        let mut rounds = RoundPacer::new(began);
        for &proposals in proposals {
            rounds.on_round(began, began + took, Supplied { proposals, replicas });
        }
        rounds.pause(began + took)
    }

    #[test]
    fn few_clients_never_wait_for_others() {
        assert_eq!(pause(3, &[MANY - 1; 100], micros(500)), Duration::ZERO);
    }

    #[test]
    fn many_clients_share_a_round_that_lasts_longer_the_more_replicas_it_costs() {
        assert_eq!(pause(1, &[MANY; 100], micros(500)), Duration::ZERO);
        assert_eq!(pause(2, &[MANY; 100], micros(500)), micros(1_000));
        assert_eq!(pause(3, &[MANY; 100], micros(500)), micros(1_500));
    }

    #[test]
    fn the_last_of_many_clients_soon_waits_for_nobody() {
        assert_eq!(pause(3, &[40, 40, 40, 1, 1], micros(500)), micros(1_500));
        assert_eq!(pause(3, &[40, 40, 40, 1, 1, 1], micros(500)), Duration::ZERO);
    }

    #[test]
    fn rounds_for_other_nodes_alone_do_not_end_the_sharing() {
        assert_eq!(pause(3, &[40, 40, 0, 0, 0, 0, 0, 0], micros(500)), micros(1_500));
    }

    #[test]
    fn a_slow_disk_is_not_waited_for_on_top() {
        assert_eq!(pause(3, &[1_000], micros(10_000)), Duration::ZERO);
    }
}
