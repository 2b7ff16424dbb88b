//! A cached count of the keys, for clients that poll it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::timeout;

use crate::front::Backend;

/// The time that a client waits for a new count before it gets the previous one.
const PATIENCE: Duration = Duration::from_millis(250);
/// The minimum time for which a count is reused.
const FRESH_MIN: Duration = Duration::from_secs(1);
/// A count is reused for this multiple of the time that it took, because counting visits every row.
const FRESH_PER_COUNT: u32 = 100;

/// How long a count may take.
const COUNT_WITHIN: Duration = Duration::from_secs(600);

/// The last count, which monitoring may ask for every second.
#[derive(Debug, Default)]
pub(crate) struct KeyCount(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    keys: Option<u64>,
    /// The earliest time for the next count.
    rests_until: Option<Instant>,
    is_counting: bool,
}

impl KeyCount {
    /// The current or a recent number of keys; `None` if it is not known yet.
    pub(crate) async fn of(&self, node: &Arc<dyn Backend>) -> Option<u64> {
        if self.is_due() {
            let (known, node) = (Arc::clone(&self.0), Arc::clone(node));
            let counting = tokio::spawn(async move {
                let start = Instant::now();
                let counted = node.count_within(COUNT_WITHIN).await;
                let mut known = known.lock();
                known.is_counting = false;
                known.keys = counted.ok().or(known.keys);
                // A failed count also delays the next one, because it cost as much.
                let rest = FRESH_MIN.max(start.elapsed() * FRESH_PER_COUNT);
                known.rests_until = Some(Instant::now() + rest);
            });
            // After a timeout, the count continues for later requests.
            let _ = timeout(PATIENCE, counting).await;
        }
        self.0.lock().keys
    }

    /// Whether the caller must start a new count.
    fn is_due(&self) -> bool {
        let mut known = self.0.lock();
        let rests = known.rests_until.is_some_and(|until| Instant::now() < until);
        let is_due = !rests && !known.is_counting;
        known.is_counting |= is_due;
        is_due
    }
}
