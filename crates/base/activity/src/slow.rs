//! The latest requests that took longer than a threshold.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::stages::Stages;
use crate::subject::Subject;
use crate::trace::Trace;
use crate::{micros, since_epoch};

/// The number of slow requests that a node keeps.
pub const SLOW_REQUESTS_MAX: usize = 1_000;
/// The default duration from which a request is slow.
pub const SLOW_THRESHOLD_DEFAULT: Duration = Duration::from_millis(50);

/// The slow requests of one node.
pub struct SlowLog {
    threshold_micros: AtomicU64,
    state: Mutex<Entries>,
}

struct Entries {
    next_id: u64,
    length_max: usize,
    /// The requests of this node's clients, newest first.
    requests: VecDeque<SlowRequest>,
    /// The fingerprints and stages of requests that other nodes forwarded, newest first.
    forwarded: VecDeque<(u64, Stages)>,
}

/// A request that was slow. No value is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// A number that increases with each slow request on the node.
    pub id: u64,
    /// When the request began, in microseconds since 1970.
    pub began_at_micros: u64,
    /// The duration of the request.
    pub micros: u64,
    /// What was requested, and by whom.
    pub source: Source,
    /// The table and the key, if the request names any.
    pub subject: Option<Subject>,
    /// What the request waited for.
    pub stages: Stages,
    /// The fingerprint of the part that was forwarded to another node, if any.
    pub forward: Option<u64>,
}

/// What a front end knows about a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// `redis`, `postgres`, `grpc` or `rest`.
    pub protocol: String,
    /// The command, method or route.
    pub operation: String,
    /// The number of commands that were sent and answered together.
    pub commands: usize,
    /// The client's address; empty if it is not known.
    pub client: String,
    /// The user of a PostgreSQL connection, if it has signed in.
    #[serde(default)]
    pub user: Option<String>,
    /// The beginning of a PostgreSQL statement, without its values.
    #[serde(default)]
    pub statement: Option<String>,
}

impl Default for SlowLog {
    fn default() -> Self {
        let (requests, forwarded) = Default::default();
        Self {
            threshold_micros: AtomicU64::new(micros(SLOW_THRESHOLD_DEFAULT)),
            state: Mutex::new(Entries {
                next_id: 0,
                length_max: SLOW_REQUESTS_MAX,
                requests,
                forwarded,
            }),
        }
    }
}

impl SlowLog {
    /// Whether a request of this duration should be recorded.
    #[inline]
    #[must_use]
    pub fn is_slow(&self, took: Duration) -> bool {
        micros(took) >= self.threshold_micros.load(Ordering::Relaxed)
    }

    /// Records a request that has just ended.
    #[cold]
    pub fn record(&self, source: Source, subject: Option<Subject>, took: Duration, trace: &Trace) {
        let began_at_micros = micros(since_epoch().saturating_sub(took));
        let (stages, forward) = (trace.stages(took), trace.forward());
        let mut state = self.state.lock();
        let (id, length_max) = (state.next_id, state.length_max);
        state.next_id += 1;
        let micros = micros(took);
        let request = SlowRequest { id, began_at_micros, micros, source, subject, stages, forward };
        state.requests.push_front(request);
        state.requests.truncate(length_max);
    }

    /// Records the stages of a request that another node forwarded to this one.
    pub fn record_forwarded(&self, fingerprint: u64, stages: Stages) {
        let mut state = self.state.lock();
        state.forwarded.push_front((fingerprint, stages));
        state.forwarded.truncate(SLOW_REQUESTS_MAX);
    }

    /// Returns the slow requests of this node's clients, newest first.
    #[must_use]
    pub fn requests(&self) -> Vec<SlowRequest> {
        self.state.lock().requests.iter().cloned().collect()
    }

    /// Returns the fingerprints and stages of the slow requests from other nodes, newest first.
    #[must_use]
    pub fn forwarded(&self) -> Vec<(u64, Stages)> {
        self.state.lock().forwarded.iter().copied().collect()
    }

    /// Forgets the slow requests that this node received in one protocol.
    pub fn clear(&self, protocol: &str) {
        self.state.lock().requests.retain(|request| request.source.protocol != protocol);
    }

    /// Returns the duration from which a request is slow; `None` if no request is recorded.
    #[must_use]
    pub fn threshold(&self) -> Option<Duration> {
        let micros = self.threshold_micros.load(Ordering::Relaxed);
        (micros < u64::MAX).then(|| Duration::from_micros(micros))
    }

    /// Sets the duration from which a request is slow. With `None`, no request is recorded.
    pub fn set_threshold(&self, threshold: Option<Duration>) {
        self.threshold_micros.store(threshold.map_or(u64::MAX, micros), Ordering::Relaxed);
    }

    /// Returns the number of requests that are kept.
    #[must_use]
    pub fn length_max(&self) -> usize {
        self.state.lock().length_max
    }

    /// Sets the number of requests that are kept, up to [`SLOW_REQUESTS_MAX`].
    pub fn set_length_max(&self, length_max: usize) {
        let mut state = self.state.lock();
        state.length_max = length_max.min(SLOW_REQUESTS_MAX);
        state.requests.truncate(length_max);
    }
}
