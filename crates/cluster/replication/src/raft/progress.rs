//! The progress of a running replica's state machine.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use breccia_types::LogIndex;
use parking_lot::Mutex;

/// Progress that the apply jobs publish for other tasks to read.
#[derive(Debug, Default)]
pub(crate) struct ApplyProgress {
    applied: AtomicU64,
    durable: AtomicU64,
    /// Bytes of entries applied since the replica was opened.
    bytes_applied: AtomicU64,
    closing: AtomicBool,
    disk_full: Mutex<Option<String>>,
}

impl ApplyProgress {
    pub(crate) fn on_applied(&self, index: LogIndex) {
        self.applied.store(index.get(), Ordering::Release);
    }

    pub(crate) fn on_durable(&self, index: LogIndex) {
        self.durable.fetch_max(index.get(), Ordering::AcqRel);
    }

    pub(crate) fn on_bytes_applied(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.bytes_applied.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn on_closing(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(crate) fn on_disk_full(&self, reason: String) {
        let mut disk_full = self.disk_full.lock();
        if disk_full.is_none() {
            tracing::warn!(%reason, "a replica is waiting for storage");
        }
        *disk_full = Some(reason);
    }

    pub(crate) fn on_disk_free(&self) {
        *self.disk_full.lock() = None;
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex::new(self.applied.load(Ordering::Acquire))
    }

    pub(crate) fn durable(&self) -> LogIndex {
        LogIndex::new(self.durable.load(Ordering::Acquire))
    }

    pub(crate) fn bytes_applied(&self) -> u64 {
        self.bytes_applied.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// The transient storage error that prevents entries from being applied, if there is one.
    pub(crate) fn disk_full(&self) -> Option<String> {
        self.disk_full.lock().clone()
    }
}
