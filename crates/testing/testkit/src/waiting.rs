//! Waits for a condition, with a deadline.

use std::time::{Duration, Instant};

/// How long a test waits.
pub const PATIENCE: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);
const POLL_EVERY_MAX: Duration = Duration::from_millis(250);

/// Waits until something is so, and panics if that takes longer than [`PATIENCE`].
pub async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Like [`wait_until`], for tests without a runtime. Their conditions often start a process, so the
/// pauses grow with the time that has passed.
#[track_caller]
pub fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < PATIENCE, "timed out waiting until: {what}");
        std::thread::park_timeout((start.elapsed() / 5).clamp(POLL_EVERY, POLL_EVERY_MAX));
    }
}
