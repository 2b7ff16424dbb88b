//! The keys with which clients cancel statements, through any node.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// A process id is positive. It combines one of this many node tags with a connection's number.
const NODE_TAGS: u64 = 1 << 10;
const CONNECTION_BITS: u32 = 21;

/// Identifies a connection, and proves the right to cancel its statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CancelKey {
    /// The value of `pg_backend_pid()`, which includes the low bits of the node's id.
    pub process_id: i32,
    /// A random number that only the client knows.
    pub secret: i32,
}

impl CancelKey {
    /// Whether the key may be from this node. Nodes whose ids differ by 1,024 look alike.
    #[must_use]
    pub fn names_node(self, node_id: u64) -> bool {
        self.process_id >> CONNECTION_BITS == node_tag(node_id)
    }
}

fn node_tag(node_id: u64) -> i32 {
    i32::try_from(node_id % NODE_TAGS).unwrap_or_default()
}

/// The connections of a node, by process id.
#[derive(Default, Clone)]
pub(crate) struct CancelRegistry(Arc<Mutex<HashMap<i32, Arc<Signal>>>>);

struct Signal {
    key: CancelKey,
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

/// Receives the cancellations of one connection until it is dropped.
pub(crate) struct CancelListener {
    registry: CancelRegistry,
    signal: Arc<Signal>,
}

impl CancelRegistry {
    pub(crate) fn register(&self, node_id: u64) -> CancelListener {
        loop {
            let number = rand::random_range(1..1 << CONNECTION_BITS);
            let process_id = (node_tag(node_id) << CONNECTION_BITS) | number;
            if let Entry::Vacant(entry) = self.0.lock().entry(process_id) {
                let signal = entry.insert(Arc::new(Signal {
                    key: CancelKey { process_id, secret: rand::random() },
                    is_raised: AtomicBool::new(false),
                    waker: AtomicWaker::new(),
                }));
                return CancelListener { registry: self.clone(), signal: Arc::clone(signal) };
            }
        }
    }

    pub(crate) fn cancel(&self, key: CancelKey) -> bool {
        let signals = self.0.lock();
        let Some(signal) = signals.get(&key.process_id).filter(|signal| signal.key == key) else {
            return false;
        };
        signal.is_raised.store(true, Ordering::Release);
        signal.waker.wake();
        true
    }
}

impl CancelListener {
    pub(crate) fn key(&self) -> CancelKey {
        self.signal.key
    }

    /// Returns whether a cancellation has arrived since the last call.
    pub(crate) fn take(&self) -> bool {
        self.signal.is_raised.swap(false, Ordering::Acquire)
    }

    /// Arranges for the next cancellation to wake the task.
    pub(crate) fn wake_on_cancel(&self, context: &Context<'_>) {
        self.signal.waker.register(context.waker());
    }
}

impl Drop for CancelListener {
    fn drop(&mut self) {
        self.registry.0.lock().remove(&self.signal.key.process_id);
    }
}
