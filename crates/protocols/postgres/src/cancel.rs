//! The connections of a node, as other clients see and interrupt them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Context;

use breccia_types::NodeId;
use breccia_types::connection::{CONNECTION_BITS, Connection, Signal, process_id};
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};

/// Identifies a connection, and proves the right to cancel its statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CancelKey {
    /// The value of `pg_backend_pid()`, which includes the low bits of the node's id.
    pub process_id: i32,
    /// A random number that only the client knows.
    pub secret: i32,
}

/// The connections of a node, by process id.
#[derive(Default, Clone)]
pub(crate) struct CancelRegistry(Arc<Mutex<HashMap<i32, Arc<Registered>>>>);

struct Registered {
    key: CancelKey,
    is_raised: AtomicBool,
    /// The signal that closes the connection.
    ending: OnceLock<Signal>,
    waker: AtomicWaker,
    /// `None` until the client has signed in.
    status: Mutex<Option<Connection>>,
}

impl Registered {
    fn raise(&self, signal: Signal) {
        if signal == Signal::Cancel {
            self.is_raised.store(true, Ordering::Release);
        } else {
            self.ending.get_or_init(|| signal);
        }
        self.waker.wake();
    }
}

/// Receives the cancellations of one connection until it is dropped.
pub(crate) struct CancelListener {
    registry: CancelRegistry,
    signal: Arc<Registered>,
}

impl CancelRegistry {
    pub(crate) fn register(&self, node_id: u64) -> CancelListener {
        loop {
            let number = rand::random_range(1..1 << CONNECTION_BITS);
            let process_id = process_id(NodeId::new(node_id), number);
            if let Entry::Vacant(entry) = self.0.lock().entry(process_id) {
                let signal = entry.insert(Arc::new(Registered {
                    key: CancelKey { process_id, secret: rand::random() },
                    is_raised: AtomicBool::new(false),
                    ending: OnceLock::new(),
                    waker: AtomicWaker::new(),
                    status: Mutex::default(),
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
        signal.raise(Signal::Cancel);
        true
    }

    pub(crate) fn signal(&self, process_id: i32, signal: Signal) {
        if let Some(registered) = self.0.lock().get(&process_id) {
            registered.raise(signal);
        }
    }

    pub(crate) fn list(&self, process_id: Option<i32>) -> Vec<Connection> {
        let status = |registered: &Arc<Registered>| registered.status.lock().clone();
        let all = self.0.lock();
        match process_id {
            Some(process_id) => all.get(&process_id).and_then(status).into_iter().collect(),
            None => all.values().filter_map(status).collect(),
        }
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

    pub(crate) fn ending(&self) -> Option<Signal> {
        self.signal.ending.get().copied()
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, Option<Connection>> {
        self.signal.status.lock()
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
