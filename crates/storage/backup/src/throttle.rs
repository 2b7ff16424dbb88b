//! The limit on the rate at which a node reads or sends pieces.

use std::time::Duration;

use tokio::sync::Semaphore;

use crate::limits::{PIECE_BYTES_MAX, THROTTLED_SLICE_BYTES};

/// Spaces out transfers so that they do not exceed a rate. Each transfer waits for its own share of
/// time, one after another, so idle time earns no burst and a canceled upload leaves no debt.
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

    pub(crate) fn is_unlimited(&self) -> bool {
        self.bytes_per_second.is_none()
    }

    /// Returns how many bytes one disk operation should transfer.
    pub(crate) fn slice_bytes(&self) -> u64 {
        let Some(rate) = self.bytes_per_second else { return PIECE_BYTES_MAX };
        // Timers have a resolution of a millisecond, so shorter waits would lower the rate.
        (rate / 16).clamp(THROTTLED_SLICE_BYTES, PIECE_BYTES_MAX)
    }

    /// Waits until `bytes` may be transferred.
    pub(crate) async fn admit(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let _turn = self.turn.acquire().await;
        tokio::time::sleep(Duration::from_micros(bytes.saturating_mul(1_000_000) / rate)).await;
    }
}
