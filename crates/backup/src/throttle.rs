//! The limit on a node's upload rate.

use std::time::Duration;

use tokio::sync::Semaphore;

/// Spaces out pieces so that they do not exceed a rate. Each piece waits for its own share of time,
/// one after another, so idle time earns no burst and a canceled upload leaves no debt.
#[derive(Debug)]
pub(crate) struct Throttle {
    bytes_per_second: Option<u64>,
    turn: Semaphore,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: Option<u64>) -> Self {
        Self {
            bytes_per_second: bytes_per_second.filter(|rate| *rate > 0),
            turn: Semaphore::new(1),
        }
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn admit(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let _turn = self.turn.acquire().await;
        tokio::time::sleep(Duration::from_micros(bytes.saturating_mul(1_000_000) / rate)).await;
    }
}
