//! The invalidations that a connection has not sent yet.

use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::INVALIDATION_BYTES_MAX;

/// The memory that a waiting key takes apart from its content, in bytes.
const KEY_BYTES: usize = 96;

/// A message about cached values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Invalidation {
    /// These keys may have changed.
    Keys(Database, Vec<Bytes>),
    /// Any key may have changed.
    All,
    /// The client with this id, to which the invalidations are redirected, has disconnected.
    BrokenRedirect(u64),
}

/// A queue whose size is bounded, however long its client does not read.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The invalidations, and their size in bytes.
    queue: Mutex<(Vec<Invalidation>, usize)>,
    arrived: Notify,
}

impl Inbox {
    /// Adds an invalidation. If the queue is full, its contents are replaced with a flush.
    pub(crate) fn push(&self, invalidation: Invalidation) {
        let (queue, bytes) = &mut *self.queue.lock();
        *bytes += match &invalidation {
            Invalidation::Keys(_, keys) => keys.iter().map(|key| key.len() + KEY_BYTES).sum(),
            _ => KEY_BYTES,
        };
        if invalidation == Invalidation::All || *bytes > INVALIDATION_BYTES_MAX {
            (*queue, *bytes) = (vec![Invalidation::All], 0);
        } else {
            queue.push(invalidation);
        }
        self.arrived.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<Invalidation> {
        std::mem::take(&mut *self.queue.lock()).0
    }

    /// Waits until there is an invalidation. Cancel-safe.
    pub(crate) async fn filled(&self) {
        while self.queue.lock().0.is_empty() {
            self.arrived.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_is_not_read_collapses_into_a_flush() {
        let inbox = Inbox::default();
        let key = Invalidation::Keys(Database::SPREAD, vec![Bytes::from(vec![7; 1_000])]);
        (0..10 * INVALIDATION_BYTES_MAX / 1_000).for_each(|_| inbox.push(key.clone()));
        let queue = inbox.take();
        assert_eq!(queue.first(), Some(&Invalidation::All));
        assert!(queue.len() <= INVALIDATION_BYTES_MAX / 1_000);
    }
}
