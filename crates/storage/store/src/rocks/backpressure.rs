//! Keeps the write buffers near their share of the memory budget when flushes lag.
//!
//! RocksDB starts a flush when the share is used up, but lets every shard fill another buffer
//! meanwhile. Its own stall at that limit is not used, because it does not end when a flush fails.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::RocksEngine;
use super::flush::is_pending;

/// The longest that one write waits. RocksDB's limit of two buffers per shard applies after that.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);

impl RocksEngine {
    /// Waits while the write buffers are well over their share and a flush is about to free some.
    pub(super) fn wait_for_write_buffers(&self) {
        if !self.tuning.are_write_buffers_overfull() {
            return;
        }
        let deadline = Instant::now() + WAIT_MAX;
        self.waiting_writes.fetch_add(1, Ordering::Relaxed);
        while self.tuning.are_write_buffers_overfull()
            && self.is_flushing()
            && Instant::now() < deadline
        {
            std::thread::sleep(POLL);
        }
        self.waiting_writes.fetch_sub(1, Ordering::Relaxed);
    }

    fn is_flushing(&self) -> bool {
        let shards = self.shards.read();
        !self.resumption.is_due(&self.database)
            && shards.values().any(|shard| is_pending(&self.database, shard.family()) == Ok(true))
    }
}
