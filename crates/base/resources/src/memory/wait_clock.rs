//! Measures the time that an account spends waiting.

use std::time::Duration;

use tokio::time::Instant;

/// The total time during which at least one wait was in progress.
#[derive(Debug, Default)]
pub(super) struct WaitClock {
    waits: usize,
    running_since: Option<Instant>,
    /// The time before `running_since`.
    earlier: Duration,
}

impl WaitClock {
    pub(super) fn start_wait(&mut self) {
        self.waits += 1;
        self.running_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn end_wait(&mut self) {
        self.waits -= 1;
        if self.waits == 0 {
            self.earlier = self.elapsed();
            self.running_since = None;
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running_since.is_some()
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.earlier + self.running_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Sets the time to zero. Waits that are in progress keep the clock running.
    pub(super) fn reset(&mut self) {
        self.earlier = Duration::ZERO;
        self.running_since = self.running_since.map(|_| Instant::now());
    }
}
