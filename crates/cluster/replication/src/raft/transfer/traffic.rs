//! Limits the bandwidth and concurrency of a node's snapshot transfers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_types::ShardId;
use breccia_types::limits::COPY_BYTES_PER_SECOND_DEFAULT;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum number of concurrent transfers of the meta shard. They have their own limit, because a
/// joining node cannot wait for the copies of large shards.
const META_TRANSFERS_MAX: usize = 4;

/// Limits on a node's outgoing and incoming snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrafficLimits {
    /// Combined bandwidth of all outgoing snapshots, in bytes per second.
    pub bytes_per_second: u64,
    /// Maximum number of concurrent outgoing snapshots of data shards. Further ones wait.
    pub sending_max: usize,
    /// Maximum number of concurrent incoming snapshots of data shards. Further ones are rejected,
    /// and their senders retry.
    pub receiving_max: usize,
}

impl Default for TrafficLimits {
    fn default() -> Self {
        Self { bytes_per_second: COPY_BYTES_PER_SECOND_DEFAULT, sending_max: 2, receiving_max: 2 }
    }
}

/// Totals of the snapshots that a node has sent since it was opened, including interrupted ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SnapshotsSent {
    /// The number of transfers that were started.
    pub count: u64,
    /// The number of file bytes that were sent.
    pub bytes: u64,
}

/// The state of a node's snapshot transfers.
#[derive(Debug)]
pub(crate) struct Traffic {
    bytes_per_second: u64,
    sending: Arc<Semaphore>,
    receiving: Arc<Semaphore>,
    meta: Arc<Semaphore>,
    /// Time at which all bytes admitted so far will have been sent.
    free_at: Mutex<Option<Instant>>,
    begun: AtomicU64,
    bytes_sent: AtomicU64,
}

impl Traffic {
    pub(crate) fn new(limits: TrafficLimits) -> Self {
        Self {
            bytes_per_second: limits.bytes_per_second.max(1),
            sending: Arc::new(Semaphore::new(limits.sending_max.max(1))),
            receiving: Arc::new(Semaphore::new(limits.receiving_max.max(1))),
            meta: Arc::new(Semaphore::new(META_TRANSFERS_MAX)),
            free_at: Mutex::new(None),
            begun: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
        }
    }

    /// Waits for a permit to send a snapshot.
    pub(crate) async fn start_sending(&self, shard: ShardId) -> Option<OwnedSemaphorePermit> {
        let permits = if shard == ShardId::META { &self.meta } else { &self.sending };
        Arc::clone(permits).acquire_owned().await.ok()
    }

    /// Returns a permit to receive a snapshot, or `None` if the limit is reached.
    pub(crate) fn start_receiving(&self, shard: ShardId) -> Option<OwnedSemaphorePermit> {
        let permits = if shard == ShardId::META { &self.meta } else { &self.receiving };
        Arc::clone(permits).try_acquire_owned().ok()
    }

    /// Counts the start of an outgoing transfer.
    pub(crate) fn on_begun(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    /// The totals of outgoing transfers.
    pub(crate) fn sent(&self) -> SnapshotsSent {
        SnapshotsSent {
            count: self.begun.load(Ordering::Relaxed),
            bytes: self.bytes_sent.load(Ordering::Relaxed),
        }
    }

    /// Waits until the rate limit allows `bytes` to be sent.
    pub(crate) async fn pace(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
        let micros = bytes.saturating_mul(1_000_000) / self.bytes_per_second;
        let start = {
            let mut free_at = self.free_at.lock();
            let start = free_at.map_or_else(Instant::now, |at| at.max(Instant::now()));
            *free_at = Some(start + Duration::from_micros(micros));
            start
        };
        tokio::time::sleep_until(start).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_meta_shard_does_not_wait_for_the_copies_of_data_shards() {
        let limits = TrafficLimits { sending_max: 1, receiving_max: 1, ..TrafficLimits::default() };
        let traffic = Traffic::new(limits);
        let data = ShardId::new(0);
        let _permits = [traffic.start_sending(data).await, traffic.start_receiving(data)];
        for (shard, may_start) in [(data, false), (ShardId::META, true)] {
            assert_eq!(traffic.start_sending(shard).now_or_never().is_some(), may_start);
            assert_eq!(traffic.start_receiving(shard).is_some(), may_start);
        }
    }

    #[tokio::test]
    async fn bytes_leave_no_faster_than_they_may() {
        let limits = TrafficLimits { bytes_per_second: 1 << 20, ..TrafficLimits::default() };
        let traffic = Traffic::new(limits);
        let started = Instant::now();
        for _ in 0..4 {
            traffic.pace(64 << 10).await;
        }
        // The first leaves at once, and each further one after those before it.
        assert!(started.elapsed() >= Duration::from_millis(180));
    }
}
