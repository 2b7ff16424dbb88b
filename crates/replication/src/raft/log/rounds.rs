//! How often the log is written.
//!
//! A write costs nearly as much for one command as for fifty: an fsync, messages to the other
//! nodes and back, and a dozen threads that wake up on the way. So while many clients write at
//! once, a round does not begin as soon as something waits, but lets more of them share it. They
//! wait little longer, and where nodes are short of processor time they wait less.

use std::time::{Duration, Instant};

use super::queue::Supplied;

/// Proposals in a round, on average, for which a round waits. One client that writes a batch to all
/// shards makes fewer, unless there are many shards.
const MANY: usize = 10;

/// What no round is made to last beyond.
const ROUND_MAX: Duration = Duration::from_millis(3);

/// The rounds until now.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rounds {
    /// When the last one began.
    began: Instant,
    /// How long it wrote, with what came before and after.
    took: Duration,
    /// Proposals in those that had any: each round counts half as much as the next.
    proposals: usize,
    /// How many writes long a round is at least.
    writes: u32,
}

impl Rounds {
    pub(super) const fn new(now: Instant) -> Self {
        Self { began: now, took: Duration::ZERO, proposals: 0, writes: 0 }
    }

    /// A round that began then has ended.
    pub(super) fn on_round(&mut self, began: Instant, now: Instant, supplied: Supplied) {
        self.began = began;
        self.took = now.saturating_duration_since(began);
        if supplied.proposals > 0 {
            self.proposals = (self.proposals + supplied.proposals).div_ceil(2);
            // Found by measuring nodes that share two cores: four is best for three replicas. A
            // single one sends no messages, and does best without a pause.
            self.writes =
                if supplied.replicas > 1 { supplied.replicas.saturating_add(1) } else { 1 };
        }
    }

    /// How long to wait before the next one begins.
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
        let mut rounds = Rounds::new(began);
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
