//! Retries a check until it passes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_millis(200);

/// Returns the first success of `attempt`, or its first error after the time is up.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
    within: Duration,
    attempt: impl FnMut() -> F,
) -> Result<T> {
    retry_every(PAUSE, within, attempt).await
}

/// Like [`retry`], with a given pause between attempts.
pub(crate) async fn retry_every<T, F: Future<Output = Result<T>>>(
    pause: Duration,
    within: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < within => sleep(pause).await,
            result => return result.with_context(|| format!("still failing after {within:?}")),
        }
    }
}

/// Like [`retry`], for an audit whose requests have no deadline of their own.
pub(crate) async fn until_passed<T>(
    within: Duration,
    audit: impl AsyncFn() -> Result<T>,
) -> Result<T> {
    retry(within, || async { timeout(within, audit()).await.context("the audit timed out")? }).await
}
