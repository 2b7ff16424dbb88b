//! Cached counts of the keys, for clients that poll them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::RequestError;
use breccia_types::redis::{Database, Expiring};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::front::{Backend, KeysOf};

/// The time that a client waits for a new count before it gets the previous one.
const PATIENCE: Duration = Duration::from_millis(250);
/// The minimum time for which a count is reused.
const FRESH_MIN: Duration = Duration::from_secs(1);
/// A count is reused for this multiple of the time that it took, because counting visits every row.
const FRESH_PER_COUNT: u32 = 100;

/// How long a count may take.
const COUNT_WITHIN: Duration = Duration::from_secs(600);

/// The last counts of the keys.
#[derive(Debug, Default)]
pub(crate) struct KeyCounts {
    /// The counts of each database, by its id.
    whole: [Counts; Database::COUNT as usize + 1],
    /// The counts of database 0 in the shards that this node leads.
    led: Counts,
}

/// The shards cache the number of keys, so it is cheaper to refresh than the number of keys that
/// expire.
type Counts = (Cached<u64>, Cached<Expiring>);

/// The last result of a count, which monitoring may ask for every second.
#[derive(Debug, Default)]
struct Cached<T>(Arc<Mutex<Known<T>>>);

#[derive(Debug, Default)]
struct Known<T> {
    result: Option<T>,
    /// The earliest time for the next count.
    rests_until: Option<Instant>,
    is_counting: bool,
}

impl KeyCounts {
    /// Current or recent counts of a database, which `node` has selected. Returns `None` if the
    /// number of keys is not known yet.
    pub(crate) async fn of(
        &self,
        database: Database,
        of: KeysOf,
        node: Arc<dyn Backend>,
    ) -> Option<(u64, Expiring)> {
        let is_part = of == KeysOf::Node && database == Database::SPREAD;
        let (keys, expiring) =
            if is_part { &self.led } else { self.whole.get(usize::from(database.get()))? };
        let other = Arc::clone(&node);
        let keys = keys.get(async move {
            if is_part { node.count(of).await } else { node.count_within(COUNT_WITHIN).await }
        });
        let expiring =
            expiring.get(async move { other.databases().count_expiring(of, COUNT_WITHIN).await });
        let (keys, expiring) = tokio::join!(keys, expiring);
        Some((keys?, expiring.unwrap_or_default()))
    }
}

impl<T: Copy + Send + 'static> Cached<T> {
    /// Returns the last result, after starting `count` if that result is outdated.
    async fn get(
        &self,
        count: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> Option<T> {
        if self.is_due() {
            let known = Arc::clone(&self.0);
            let counting = tokio::spawn(async move {
                let start = Instant::now();
                let counted = count.await;
                let mut known = known.lock();
                known.is_counting = false;
                known.result = counted.ok().or(known.result);
                // A failed count also delays the next one, because it cost as much.
                let rest = FRESH_MIN.max(start.elapsed() * FRESH_PER_COUNT);
                known.rests_until = Some(Instant::now() + rest);
            });
            // After a timeout, the count continues for later requests.
            let _ = timeout(PATIENCE, counting).await;
        }
        self.0.lock().result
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
