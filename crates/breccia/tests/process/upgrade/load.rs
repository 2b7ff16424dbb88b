//! Redis clients that write throughout an upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use breccia_testkit::effort::repetitions;
use breccia_testkit::redis::blocking::Connection;

/// Adds one to counters, through any node, until told to stop.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    pub(super) acknowledged: Arc<AtomicU64>,
    unknown: Arc<AtomicU64>,
    thread: std::thread::JoinHandle<()>,
}

pub(super) const COUNTERS: u64 = 32;

impl Load {
    pub(super) fn start(addresses: Arc<parking_lot::Mutex<Vec<String>>>) -> Self {
        let (stop, acknowledged, unknown) = (
            Arc::<AtomicBool>::default(),
            Arc::<AtomicU64>::default(),
            Arc::<AtomicU64>::default(),
        );
        let (stopped, done, lost) = (stop.clone(), acknowledged.clone(), unknown.clone());
        let thread = std::thread::spawn(move || {
            let mut connection = None;
            for round in 0_usize.. {
                if stopped.load(Ordering::SeqCst) {
                    return;
                }
                let open = || {
                    let addresses = addresses.lock();
                    let address = addresses.get(round % addresses.len().max(1))?;
                    Connection::try_open(address)
                };
                let Some(mut open) = connection.take().or_else(open) else {
                    std::thread::park_timeout(Duration::from_millis(5));
                    continue;
                };
                let counter = format!("counter-{}", round as u64 % COUNTERS);
                let command = ["INCR", &counter].map(str::to_owned).to_vec();
                let reply = open.send(&[command]).and_then(|()| open.reply());
                match reply {
                    Some(reply) if reply.starts_with(':') => {
                        done.fetch_add(1, Ordering::SeqCst);
                        connection = Some(open);
                        std::thread::park_timeout(Duration::from_millis(repetitions(10, 0)));
                    }
                    // The node is gone, or says why it did not; it may have been done.
                    _ => {
                        lost.fetch_add(1, Ordering::SeqCst);
                    }
                }
            }
        });
        Self { stop, acknowledged, unknown, thread }
    }

    /// How many were acknowledged, and of how many the outcome is not known.
    pub(super) fn end(self) -> (u64, u64) {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().expect("the clients end");
        (self.acknowledged.load(Ordering::SeqCst), self.unknown.load(Ordering::SeqCst))
    }
}
