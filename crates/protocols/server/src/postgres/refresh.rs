//! Lets concurrent statements share one round trip to the meta shard.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Semaphore, watch};

/// Runs one refresh at a time. A refresh counts for all callers that arrived before it began.
pub(super) struct SharedRefresh {
    turn: Semaphore,
    /// The number of the latest refresh that has begun.
    begun: AtomicU64,
    /// The number of the latest refresh that has succeeded.
    succeeded: watch::Sender<u64>,
}

impl SharedRefresh {
    pub(super) fn new() -> Self {
        Self { turn: Semaphore::new(1), begun: AtomicU64::new(0), succeeded: watch::Sender::new(0) }
    }

    /// Returns whether `refresh`, or that of another caller, has succeeded. Cancel-safe.
    pub(super) async fn run(&self, refresh: impl Future<Output = bool>) -> bool {
        let arrival = self.begun.load(Ordering::SeqCst);
        let mut succeeded = self.succeeded.subscribe();
        // All callers of a refresh wake together, so that their reads are forwarded in one batch.
        let shared = async move { succeeded.wait_for(|number| *number > arrival).await.is_ok() };
        let _turn = tokio::select! {
            biased;
            has_succeeded = shared => return has_succeeded,
            turn = self.turn.acquire() => turn,
        };
        if *self.succeeded.borrow() > arrival {
            return true;
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let has_succeeded = refresh.await;
        if has_succeeded {
            self.succeeded.send_replace(number);
        }
        has_succeeded
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::{FutureExt, join_all};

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

    #[tokio::test]
    async fn the_callers_of_one_refresh_do_not_wait_for_each_other() {
        let shared = SharedRefresh::new();
        let turn = shared.turn.acquire().await;
        let mut callers = [(); 3].map(|()| Box::pin(shared.run(async { true })));
        for caller in &mut callers {
            assert_eq!(caller.now_or_never(), None);
        }
        drop(turn);
        let [first, _unpolled, last] = callers;
        assert_eq!(first.now_or_never(), Some(true));
        assert_eq!(last.now_or_never(), Some(true));
    }
}
