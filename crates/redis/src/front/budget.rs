//! Memory that all connections share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// So many bytes. Clones are the same ones.
#[derive(Clone)]
pub(crate) struct Budget {
    taken: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A part of a budget, until it is dropped.
pub(crate) struct Share {
    of: Budget,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { taken: Arc::default(), bytes_max }
    }

    /// A share of no bytes yet.
    pub(crate) fn share(&self) -> Share {
        Share { of: self.clone(), bytes: 0 }
    }
}

impl Share {
    /// Changes the share to so many bytes; `false` if that is too much with all others.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let resized = |taken: usize| {
            (taken - self.bytes).checked_add(bytes).filter(|all| *all <= self.of.bytes_max)
        };
        let fits = bytes == self.bytes
            || self.of.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, resized).is_ok();
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_bounded_together() {
        let budget = Budget::new(10);
        let (mut first, mut second) = (budget.share(), budget.share());
        assert!(first.resize(5) && second.resize(5));
        assert!(!budget.share().resize(1) && !first.resize(6));
        drop(first);
        assert!(budget.share().resize(5));
        drop(second);
        assert_eq!(budget.taken.load(Ordering::Relaxed), 0);
    }
}
