//! The progress of uploads and fetches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters to which uploads and fetches add while they run. Clones share the counters. All of them
/// count the bytes of files, without the overhead of encryption.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    total: AtomicU64,
    done: AtomicU64,
    transferred: AtomicU64,
}

impl Progress {
    /// Returns the size of the files of all uploads and fetches that have started.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Returns how many bytes have been transferred or reused.
    #[must_use]
    pub fn done_bytes(&self) -> u64 {
        self.0.done.load(Ordering::Relaxed)
    }

    /// Returns how many bytes have been sent to the store or received from it.
    #[must_use]
    pub fn transferred_bytes(&self) -> u64 {
        self.0.transferred.load(Ordering::Relaxed)
    }

    pub(crate) fn add_total(&self, bytes: u64) {
        self.0.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_reused(&self, bytes: u64) {
        self.0.done.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_transferred(&self, bytes: u64) {
        self.0.done.fetch_add(bytes, Ordering::Relaxed);
        self.0.transferred.fetch_add(bytes, Ordering::Relaxed);
    }
}
