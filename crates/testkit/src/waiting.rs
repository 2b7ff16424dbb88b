//! Waits for a condition, with a deadline.

use std::time::{Duration, Instant};

/// How long a test waits.
pub const PATIENCE: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Waits until something is so, and panics if that takes longer than [`PATIENCE`].
pub async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// The same for tests without a runtime.
#[track_caller]
pub fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        std::thread::park_timeout(POLL_EVERY);
    }
}
