//! A memory budget from which bytes are taken and to which they are returned.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Clones share the bytes that are left.
#[derive(Clone)]
pub(super) struct Budget {
    left: Arc<AtomicUsize>,
    total: usize,
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Self {
        Self { left: Arc::new(bytes.into()), total: bytes }
    }

    pub(super) fn is_half_used(&self) -> bool {
        self.left.load(Ordering::Relaxed) < self.total / 2
    }

    /// Takes `bytes`, or returns `false` and takes nothing if too few are left.
    pub(super) fn take(&self, bytes: usize) -> bool {
        let less = |left: usize| left.checked_sub(bytes);
        self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    pub(super) fn give(&self, bytes: usize) {
        self.left.fetch_add(bytes, Ordering::Relaxed);
    }
}
