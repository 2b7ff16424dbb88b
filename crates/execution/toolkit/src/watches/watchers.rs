//! The state that all watches of a node share: their limits, and the commits that they wait for.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_ring::key::first_component;
use breccia_shard::commit::Call;
use breccia_types::kv::KvWrite;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::limits::{WATCH_ROUND_MAX, WATCHES_MAX};

/// The watches of a node.
pub(crate) struct Watchers {
    /// One permit for each watch that this node's clients may open.
    places: Arc<Semaphore>,
    /// Whether `keys` has entries. Commits check this first.
    has_keys: AtomicBool,
    keys: Mutex<Keys>,
}

/// The watched partition keys. An entry outlives its last round, so that the next round can tell
/// whether a commit came in between.
#[derive(Default)]
struct Keys {
    /// The number of commits to each key. It starts at a random value, so that an entry is not
    /// mistaken for an earlier one of the same key.
    counts: HashMap<Vec<u8>, watch::Sender<u64>>,
    swept: Option<Instant>,
}

impl Default for Watchers {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(WATCHES_MAX)),
            has_keys: AtomicBool::new(false),
            keys: Mutex::default(),
        }
    }
}

impl Watchers {
    /// Admits a watch until the permit is dropped; `None` if the node has too many.
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Returns a counter of the commits to a partition key.
    pub(super) fn subscribe(&self, key: &[u8]) -> watch::Receiver<u64> {
        let mut keys = self.keys.lock();
        keys.sweep();
        self.has_keys.store(true, Ordering::SeqCst);
        let count = keys.counts.entry(key.to_vec());
        count.or_insert_with(|| watch::Sender::new(rand::random())).subscribe()
    }

    /// Wakes the watches of the keys that these calls wrote. The leader calls this after their
    /// commit has been applied, or may have been.
    pub(crate) fn wake(&self, calls: &[Call]) {
        if !self.has_keys.load(Ordering::SeqCst) {
            return;
        }
        let written = calls.iter().flat_map(|call| &call.writes).filter_map(key_of);
        let mut written: Vec<_> = written.map(first_component).collect();
        written.dedup();
        let mut keys = self.keys.lock();
        for count in written.into_iter().filter_map(|key| keys.counts.get(key)) {
            count.send_modify(|count| *count = count.wrapping_add(1));
        }
        keys.sweep();
        self.has_keys.store(!keys.counts.is_empty(), Ordering::SeqCst);
    }
}

impl Keys {
    /// Removes the keys that no round is waiting for, at most once per round.
    fn sweep(&mut self) {
        if self.swept.is_none_or(|swept| swept.elapsed() >= WATCH_ROUND_MAX) {
            self.counts.retain(|_, count| count.receiver_count() > 0);
            self.swept = Some(Instant::now());
        }
    }
}

/// The key of a write of a service function, which writes one row at a time.
fn key_of(write: &KvWrite) -> Option<&[u8]> {
    match write {
        KvWrite::Put { key, .. } | KvWrite::Delete { key, .. } | KvWrite::Merge { key, .. } => {
            Some(key)
        }
        _ => None,
    }
}
