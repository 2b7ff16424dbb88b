//! Retries a check until it passes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(200);

/// Returns the first success of `attempt`, or its first error after the time is up.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
    within: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < within => sleep(PAUSE).await,
            result => return result.with_context(|| format!("still failing after {within:?}")),
        }
    }
}
