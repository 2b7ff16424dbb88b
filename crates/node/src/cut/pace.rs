//! Limits the rate at which the exports of a node read, so that they do not delay writes.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// How often a waiting thread checks whether its export was canceled.
const CANCEL_CHECKED_EVERY: Duration = Duration::from_millis(50);

/// A rate limit that several threads share. Idle time earns no burst.
#[derive(Default)]
pub(super) struct Pace {
    /// The end of the last share of time that a thread has reserved.
    reserved_until: Mutex<Option<Instant>>,
}

impl Pace {
    /// Blocks for the share of time of one mebibyte, or until `cancel` is canceled.
    pub(super) fn wait(&self, bytes_per_second: NonZeroU64, cancel: &CancellationToken) {
        if cancel.is_cancelled() {
            return;
        }
        let until = self.reserve(bytes_per_second, Instant::now());
        while let Some(left) = until.checked_duration_since(Instant::now())
            && !cancel.is_cancelled()
        {
            std::thread::sleep(left.min(CANCEL_CHECKED_EVERY));
        }
    }

    /// Returns the time of the latest progress of any export, which can be in the future.
    pub(super) fn active_until(&self) -> Option<Instant> {
        *self.reserved_until.lock()
    }

    fn reserve(&self, bytes_per_second: NonZeroU64, now: Instant) -> Instant {
        let share = Duration::from_micros((1_000_000 << 20) / bytes_per_second);
        let mut reserved_until = self.reserved_until.lock();
        let until = reserved_until.map_or(now, |until| until.max(now)) + share;
        *reserved_until.insert(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_share_the_rate_and_idle_time_earns_no_burst() {
        let (pace, start) = (Pace::default(), Instant::now());
        let rate = NonZeroU64::new(4 << 20).expect("not zero");
        let wait_at = |millis| {
            (pace.reserve(rate, start + Duration::from_millis(millis)) - start).as_millis()
        };
        assert_eq!([wait_at(0), wait_at(0), wait_at(300)], [250, 500, 750]);
        assert_eq!([wait_at(9000), wait_at(9000)], [9250, 9500]);
    }
}
