//! The attempts that a shard's leader has in progress.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use breccia_shard::commit::pending::CallId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The attempts in progress. A batch of sends is one entry, so that it takes the lock only twice.
#[derive(Default)]
pub(crate) struct Attempts {
    next: AtomicU64,
    batches: Batches,
}

/// Marks calls as running until it is dropped.
pub(crate) struct Running {
    number: u64,
    batch: Arc<Batch>,
    batches: Batches,
}

type Batches = Arc<Mutex<BTreeMap<u64, Arc<Batch>>>>;

struct Batch {
    calls: Vec<CallId>,
    canceled: Notify,
}

impl Attempts {
    pub(crate) fn begin(&self, calls: impl IntoIterator<Item = CallId>) -> Running {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let batch = Arc::new(Batch { calls: calls.into_iter().collect(), canceled: Notify::new() });
        self.batches.lock().insert(number, Arc::clone(&batch));
        Running { number, batch, batches: Arc::clone(&self.batches) }
    }

    pub(super) fn running(&self) -> HashSet<CallId> {
        self.batches.lock().values().flat_map(|batch| &batch.calls).copied().collect()
    }

    /// Cancels the attempt of an effect that has been dropped.
    pub(super) fn cancel(&self, effect: CallId) {
        for batch in self.batches.lock().values().filter(|batch| batch.calls == [effect]) {
            batch.canceled.notify_one();
        }
    }
}

impl Running {
    /// Waits until an operator has dropped the effect.
    pub(crate) async fn canceled(&self) {
        self.batch.canceled.notified().await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.batches.lock().remove(&self.number);
    }
}
