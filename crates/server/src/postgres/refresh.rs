//! Lets concurrent statements share one round trip to the meta shard.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

/// Runs one refresh at a time. A refresh counts for all callers that arrived before it began.
pub(super) struct SharedRefresh {
    turn: Semaphore,
    /// The number of the latest refresh that has begun.
    begun: AtomicU64,
    /// The number of the latest refresh that has succeeded.
    succeeded: AtomicU64,
}

impl SharedRefresh {
    pub(super) fn new() -> Self {
        Self { turn: Semaphore::new(1), begun: AtomicU64::new(0), succeeded: AtomicU64::new(0) }
    }

    /// Returns whether `refresh`, or that of another caller, has succeeded. Cancel-safe.
    pub(super) async fn run(&self, refresh: impl Future<Output = bool>) -> bool {
        let arrival = self.begun.load(Ordering::SeqCst);
        let _turn = self.turn.acquire().await;
        if self.succeeded.load(Ordering::SeqCst) > arrival {
            return true;
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let has_succeeded = refresh.await;
        if has_succeeded {
            self.succeeded.store(number, Ordering::SeqCst);
        }
        has_succeeded
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn callers_share_only_a_successful_refresh_that_began_after_they_arrived() {
        for (succeeds, expected) in [(true, 2), (false, 5)] {
            let shared = SharedRefresh::new();
            let count = Cell::new(0);
            let refresh = || async {
                count.set(count.get() + 1);
                tokio::task::yield_now().await;
                succeeds
            };
            assert_eq!(join_all((0..5).map(|_| shared.run(refresh()))).await, [succeeds; 5]);
            assert_eq!(count.get(), expected);
        }
    }
}
