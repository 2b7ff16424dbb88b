//! Keeps the entries that a replica applies after a snapshot, until the snapshot's time is known.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use breccia_shard::transactions::is_drain;
use breccia_shard::transactions::spills::DRAIN_BYTES;
use breccia_types::Entry;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The size at which a tail is given up. All tails of a replica share their entries.
const TAIL_BYTES_MAX: usize = 64 << 20;

/// The open tails of one replica. Without any, a batch costs one atomic load.
#[derive(Default)]
pub(crate) struct Tails {
    is_used: AtomicBool,
    open: Mutex<Vec<Weak<Tail>>>,
    /// Wakes the readers that wait for parts to be finished.
    pub(crate) locks_changed: Notify,
}

/// The batches that were applied since it was opened; `None` if some are missing.
pub(crate) struct Tail(Mutex<Option<Batches>>);

#[derive(Default)]
struct Batches {
    entries: Vec<Arc<[Entry]>>,
    bytes: usize,
}

impl Tails {
    /// Opens a tail, which records until it is dropped. Call this before taking the snapshot.
    pub(crate) fn open(&self) -> Arc<Tail> {
        let (tail, mut open) =
            (Arc::new(Tail(Mutex::new(Some(Batches::default())))), self.open.lock());
        // A shard without writes would never remove them.
        if open.len() == open.capacity() {
            open.retain(|tail| tail.strong_count() > 0);
        }
        open.push(Arc::downgrade(&tail));
        self.is_used.store(true, Ordering::SeqCst);
        tail
    }

    /// Records a batch, after it is written and before the locks reflect it.
    pub(super) fn record(&self, entries: Vec<Entry>) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let commands = entries.iter().flat_map(|it| &it.commands);
        let bytes = commands
            .map(|it| if is_drain(it) { DRAIN_BYTES } else { size_of_val(it) + it.payload.len() });
        let (bytes, entries): (usize, Arc<[Entry]>) = (bytes.sum(), entries.into());
        let mut open = self.open.lock();
        open.retain(|tail| tail.upgrade().is_some_and(|tail| tail.push(&entries, bytes)));
        self.is_used.store(!open.is_empty(), Ordering::SeqCst);
    }
}

impl Tail {
    /// Returns the batches so far.
    pub(crate) fn entries(&self) -> Option<Vec<Arc<[Entry]>>> {
        self.0.lock().as_ref().map(|batches| batches.entries.clone())
    }

    /// Returns whether the tail is still complete.
    fn push(&self, entries: &Arc<[Entry]>, bytes: usize) -> bool {
        let mut batches = self.0.lock();
        batches.take_if(|batches| {
            batches.entries.push(Arc::clone(entries));
            batches.bytes += bytes;
            batches.bytes > TAIL_BYTES_MAX
        });
        batches.is_some()
    }
}
