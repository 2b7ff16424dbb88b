//! Combines the waits of a request, which can overlap, into its time in each stage.

use std::time::{Duration, Instant};

use crate::stages::{Stage, Stages};

/// A wait that has ended.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    /// When the wait began. The time in [`Stage::Queue`] precedes this.
    pub began: Instant,
    /// When the wait ended.
    pub ended: Instant,
    /// How the time was spent. The time in [`Stage::Queue`] may be an overestimate.
    pub stages: Stages,
}

impl Wait {
    pub(crate) fn in_stage(stage: Stage, began: Instant, ended: Instant) -> Self {
        Self { began, ended, stages: Stages::default().with(stage, ended - began) }
    }
}

/// The waits of one request.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    earlier: Stages,
    /// The latest wait, which a longer concurrent one can still replace.
    latest: Option<Wait>,
    /// The stage of a wait that was not timed.
    pub(crate) untimed: Option<Stage>,
    /// The duration and the fingerprint of the slowest forwarded request.
    pub(crate) forward: Option<(Duration, u64)>,
}

impl Waits {
    #[inline]
    pub(crate) fn add(&mut self, wait: &Wait) {
        if let Some(latest) = &self.latest {
            if wait.began >= latest.ended {
                self.earlier = self.earlier.plus(latest.stages);
            } else if wait.stages.total() <= latest.stages.total() {
                return;
            } else if self.earlier != Stages::default() {
                // A wait can enclose several earlier ones.
                self.earlier = self.earlier.without(latest.began - wait.began);
            }
        }
        self.latest = Some(*wait);
    }

    /// Divides the duration of the request into stages. Of concurrent waits, only the longest counts.
    /// `fast_forwards` is a sum of waits that can overlap, so it gets only the time that is left.
    pub(crate) fn stages(&self, took: Duration, fast_forwards: Duration) -> Stages {
        let timed = self.latest.map_or(self.earlier, |latest| self.earlier.plus(latest.stages));
        let left = took.saturating_sub(Duration::from_micros(timed.total()));
        let timed = timed.with(Stage::Forward, fast_forwards.min(left));
        let total = Duration::from_micros(timed.total());
        let within = timed.without(total.saturating_sub(took));
        self.untimed.map_or(within, |stage| within.with(stage, took.saturating_sub(total)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stages::Stage::{Forward, Fsync, Queue, Read, Replication, Retry, Service};

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn wait(start: Instant, (began, ended, stage): (u32, u32, Stage)) -> Wait {
        Wait::in_stage(stage, start + MILLISECOND * began, start + MILLISECOND * ended)
    }

    #[test]
    fn consecutive_waits_add_up_and_of_concurrent_ones_the_longest_counts() {
        let start = Instant::now();
        for (times, expected) in [
            (&[(0, 5, Retry), (5, 8, Read), (9, 10, Read)][..], [5, 4, 0, 0]),
            (&[(0, 3, Read), (1, 9, Fsync), (4, 9, Read)], [0, 0, 8, 0]),
            (&[(1, 3, Read), (4, 6, Read), (0, 9, Service)], [0, 0, 0, 9]),
        ] {
            let mut waits = Waits::default();
            times.iter().for_each(|time| waits.add(&wait(start, *time)));
            let stages = waits.stages(20 * MILLISECOND, Duration::ZERO);
            let found = [Retry, Read, Fsync, Service].map(|it| stages.micros(it) / 1_000);
            assert_eq!(found, expected, "{times:?}");
        }
    }

    #[test]
    fn fast_forwards_get_no_more_than_the_time_that_other_waits_leave() {
        let mut waits = Waits::default();
        waits.add(&wait(Instant::now(), (0, 5, Fsync)));
        for (took, expected) in [(5, [5, 0]), (8, [5, 3]), (50, [5, 12])] {
            let stages = waits.stages(took * MILLISECOND, 12 * MILLISECOND);
            assert_eq!([Fsync, Forward].map(|it| stages.micros(it) / 1_000), expected);
        }
    }

    #[test]
    fn the_duration_limits_the_time_in_the_queue_and_its_remainder_goes_to_an_untimed_wait() {
        let mut entry = wait(Instant::now(), (0, 5, Fsync));
        entry.stages = entry.stages.with(Queue, 30 * MILLISECOND);
        let mut waits = Waits { untimed: Some(Replication), ..Waits::default() };
        waits.add(&entry);
        for (took, expected) in [(8, [3, 5, 0]), (50, [30, 5, 15])] {
            let stages = waits.stages(took * MILLISECOND, Duration::ZERO);
            assert_eq!([Queue, Fsync, Replication].map(|it| stages.micros(it) / 1_000), expected);
        }
    }
}
