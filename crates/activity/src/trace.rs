//! What the current request is about, and what it has waited for.
//!
//! A trace belongs to a task. Outside [`scope`], the functions that add to it do nothing.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::micros;

/// Longer keys are truncated.
const KEY_BYTES_MAX: usize = 256;
/// The length of the start of a forwarded request, by which two nodes recognize it.
const FINGERPRINT_BYTES: usize = 128;

tokio::task_local! {
    static CURRENT: RefCell<Trace>;
}

/// Something that a request can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// A place in the shard's log, or a thread that takes the outcome.
    Queue,
    /// The leader's write to its log.
    Fsync,
    /// A majority of the shard's replicas.
    Replication,
    /// The application of the log entry to the rows.
    Apply,
    /// Rows that were not cached.
    Read,
    /// A method of a service, including its commit.
    Service,
    /// The node to which the request was forwarded.
    Forward,
    /// A shard that had no leader, or was being split.
    Retry,
}

/// The microseconds that a request spent in each stage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stages([u64; 8]);

/// The table or service that a request is for, and its first key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The name of the table or service.
    pub table: String,
    /// The first 256 bytes of the key; `None` for a request without a key, such as a scan.
    pub key: Option<Vec<u8>>,
    /// Whether the request is a write.
    pub is_write: bool,
}

/// The record of one request.
#[derive(Debug, Default)]
pub struct Trace {
    /// The subject that was named first.
    pub subject: Option<Subject>,
    /// Whether the client asked to wait, as with `BLPOP`. Such a request is not slow.
    pub has_blocked: bool,
    earlier: Stages,
    /// The latest wait, which a longer concurrent one can still replace.
    latest: Option<Wait>,
    /// The duration and the fingerprint of the slowest forwarded request.
    forward: Option<(Duration, u64)>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    began: Instant,
    ended: Instant,
    stages: Stages,
}

/// A wait in progress. It is recorded when it is dropped, even if the request was canceled.
#[must_use = "the wait ends when this is dropped"]
pub struct Waiting {
    stage: Stage,
    began: Instant,
    fingerprint: Option<u64>,
}

/// Runs a future with a trace of its own, which it can [`take`].
pub fn scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(RefCell::default(), future)
}

/// Returns the current trace, and begins a new one.
#[must_use]
pub fn take() -> Trace {
    CURRENT.try_with(RefCell::take).unwrap_or_default()
}

/// Names the subject of the current request, unless it has one.
pub fn name(table: &str, key: Option<&[u8]>, is_write: bool) {
    change(|trace| {
        trace.subject.get_or_insert_with(|| Subject::new(table, key, is_write));
    });
}

/// Records that the client of the current request asked to wait.
pub fn on_blocked() {
    change(|trace| trace.has_blocked = true);
}

/// Begins a wait in one stage.
pub fn wait(stage: Stage) -> Waiting {
    Waiting { stage, began: Instant::now(), fingerprint: None }
}

/// Begins a wait for the node to which an encoded request is forwarded.
pub fn wait_for_peer(request: &[u8]) -> Waiting {
    Waiting {
        stage: Stage::Forward,
        began: Instant::now(),
        fingerprint: Some(fingerprint(request)),
    }
}

/// Records a wait that ends now. The time that `known` does not account for is in the stage `rest`.
pub fn on_waited(began: Instant, known: Stages, rest: Stage) {
    change(|trace| trace.add(began..Instant::now(), known, rest));
}

/// Returns a number that both nodes compute from an encoded forwarded request.
#[must_use]
pub fn fingerprint(request: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (request.len(), request.get(..FINGERPRINT_BYTES).unwrap_or(request)).hash(&mut hasher);
    hasher.finish()
}

fn change(change: impl FnOnce(&mut Trace)) {
    let _ = CURRENT.try_with(|trace| change(&mut trace.borrow_mut()));
}

impl Trace {
    /// Returns the time in each stage. Of concurrent waits, only the longest counts.
    #[must_use]
    pub fn stages(&self) -> Stages {
        self.latest.map_or(self.earlier, |latest| self.earlier.plus(latest.stages))
    }

    /// Returns the fingerprint of the slowest request that was forwarded to another node.
    #[must_use]
    pub fn forward(&self) -> Option<u64> {
        self.forward.map(|(_, fingerprint)| fingerprint)
    }

    fn add(&mut self, time: std::ops::Range<Instant>, known: Stages, rest: Stage) {
        let (began, ended) = (time.start, time.end);
        let unknown = (ended - began).saturating_sub(Duration::from_micros(known.total()));
        match self.latest {
            Some(latest) if began >= latest.ended => self.earlier = self.stages(),
            Some(latest) if ended - began <= latest.ended - latest.began => return,
            // A wait can enclose several earlier ones.
            Some(latest) => self.earlier = self.earlier.without(latest.began - began),
            None => {}
        }
        self.latest = Some(Wait { began, ended, stages: known.with(rest, unknown) });
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        change(|trace| {
            let ended = Instant::now();
            trace.add(self.began..ended, Stages::default(), self.stage);
            trace.forward = trace.forward.max(self.fingerprint.map(|it| (ended - self.began, it)));
        });
    }
}

impl Subject {
    /// Creates a subject, and truncates a long key.
    #[must_use]
    pub fn new(table: &str, key: Option<&[u8]>, is_write: bool) -> Self {
        let key = key.map(|key| key.get(..KEY_BYTES_MAX).unwrap_or(key).to_vec());
        Self { table: table.to_owned(), key, is_write }
    }
}

impl Stages {
    /// Returns the microseconds in one stage.
    #[must_use]
    pub fn micros(&self, stage: Stage) -> u64 {
        self.0.get(stage as usize).copied().unwrap_or_default()
    }

    /// Returns the microseconds in all stages.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.iter().fold(0, |total, micros| total.saturating_add(*micros))
    }

    /// Adds time to a stage.
    #[must_use]
    pub fn with(mut self, stage: Stage, time: Duration) -> Self {
        if let Some(total) = self.0.get_mut(stage as usize) {
            *total = total.saturating_add(micros(time));
        }
        self
    }

    /// Replaces the time that a forwarded request spent on the other node with its stages there.
    #[must_use]
    pub fn with_remote(mut self, remote: Self) -> Self {
        let Some(forward) = self.0.get_mut(Stage::Forward as usize) else { return self };
        let Some(rest) = forward.checked_sub(remote.total()) else { return self };
        *forward = rest;
        self.plus(remote)
    }

    fn plus(mut self, other: Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(own, more)| *own = own.saturating_add(more));
        self
    }

    /// Removes up to `time` from the stages.
    fn without(mut self, time: Duration) -> Self {
        let mut left = micros(time);
        for own in &mut self.0 {
            let taken = left.min(*own);
            (*own, left) = (*own - taken, left - taken);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn consecutive_waits_add_up_and_of_concurrent_ones_the_longest_counts() {
        use Stage::{Fsync, Read, Retry, Service};
        let start = Instant::now();
        for (waits, expected) in [
            (&[(0, 5, Retry), (5, 8, Read), (9, 10, Read)][..], [5, 4, 0, 0]),
            (&[(0, 3, Read), (1, 9, Fsync), (4, 9, Read)], [0, 0, 8, 0]),
            (&[(1, 3, Read), (4, 6, Read), (0, 9, Service)], [0, 0, 0, 9]),
        ] {
            let mut trace = Trace::default();
            for (began, ended, stage) in waits {
                let time = start + MILLISECOND * *began..start + MILLISECOND * *ended;
                trace.add(time, Stages::default(), *stage);
            }
            let found = [Retry, Read, Fsync, Service].map(|it| trace.stages().micros(it) / 1_000);
            assert_eq!(found, expected, "{waits:?}");
        }
    }

    #[test]
    fn the_stages_on_another_node_replace_part_of_the_wait_for_it() {
        let of = |stage, millis| Stages::default().with(stage, MILLISECOND * millis);
        let joined = of(Stage::Forward, 10).with_remote(of(Stage::Fsync, 8));
        assert_eq!(joined, of(Stage::Forward, 2).with(Stage::Fsync, MILLISECOND * 8));
        assert_eq!(of(Stage::Forward, 5).with_remote(of(Stage::Fsync, 8)), of(Stage::Forward, 5));
    }
}
