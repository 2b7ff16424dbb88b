//! What the current request is about, and what it has waited for.
//!
//! A trace belongs to a task. Outside [`scope`], the functions that add to it do nothing.
//!
//! Every request is traced, but few traces are read. A trace therefore exists only once something
//! is added to it, and its memory is reused by a later request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::micros;

/// Longer keys are truncated.
const KEY_BYTES_MAX: usize = 256;
/// The length of the start of a forwarded request, by which two nodes recognize it.
const FINGERPRINT_BYTES: usize = 128;
/// The number of finished traces that a thread keeps for reuse.
const SPARE_TRACES_MAX: usize = 256;

tokio::task_local! {
    // Tokio swaps this value twice in every poll, so it must be small.
    static CURRENT: RefCell<Option<Box<Trace>>>;
}

thread_local! {
    #[expect(clippy::vec_box, reason = "the boxes are what is reused")]
    static SPARE: RefCell<Vec<Box<Trace>>> = const { RefCell::new(Vec::new()) };
}

static EMPTY: Trace = Trace::new();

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
#[derive(Debug)]
pub struct Trace {
    /// Unless `is_named` is set, this only holds the buffers of an earlier request.
    subject: Subject,
    is_named: bool,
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

/// Runs a future with a trace of its own, which it can [`finish`].
pub fn scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(RefCell::default(), future)
}

/// Passes the current trace to `read`, and begins a new one.
#[inline]
pub fn finish(read: impl FnOnce(&Trace)) {
    let trace = CURRENT.try_with(RefCell::take).ok().flatten();
    read(trace.as_deref().unwrap_or(&EMPTY));
    if let Some(mut trace) = trace {
        trace.clear();
        SPARE.with_borrow_mut(|spare| {
            if spare.len() < SPARE_TRACES_MAX {
                spare.push(trace);
            }
        });
    }
}

/// Names the subject of the current request, unless it has one.
pub fn name(table: &str, key: Option<&[u8]>, is_write: bool) {
    change(|trace| {
        if !trace.is_named {
            trace.subject.set(table, key, is_write);
            trace.is_named = true;
        }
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

/// Runs a future as a wait in one stage. A future that is ready at once does not read the clock.
pub async fn wait_for<F: Future>(stage: Stage, future: F) -> F::Output {
    let (mut future, mut waiting) = (pin!(future), None);
    poll_fn(|context| {
        let polled = future.as_mut().poll(context);
        if polled.is_pending() {
            waiting.get_or_insert_with(|| wait(stage));
        }
        polled
    })
    .await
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
    let begin = || SPARE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Box::new(Trace::new()));
    let _ = CURRENT.try_with(|trace| change(trace.borrow_mut().get_or_insert_with(begin)));
}

impl Trace {
    const fn new() -> Self {
        Self {
            subject: Subject::EMPTY,
            is_named: false,
            has_blocked: false,
            earlier: Stages::NONE,
            latest: None,
            forward: None,
        }
    }

    #[inline]
    fn clear(&mut self) {
        let Self { subject: _, is_named, has_blocked, earlier, latest, forward } = self;
        (*is_named, *has_blocked) = (false, false);
        (*earlier, *latest, *forward) = (Stages::NONE, None, None);
    }

    /// Returns the subject that was named first.
    #[must_use]
    pub fn subject(&self) -> Option<&Subject> {
        self.is_named.then_some(&self.subject)
    }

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
    /// The subject of a read that names no table and no key.
    pub const EMPTY: Self = Self { table: String::new(), key: None, is_write: false };

    /// Creates a subject, and truncates a long key.
    #[must_use]
    pub fn new(table: &str, key: Option<&[u8]>, is_write: bool) -> Self {
        let mut subject = Self::EMPTY;
        subject.set(table, key, is_write);
        subject
    }

    /// Replaces the contents, and reuses their memory.
    fn set(&mut self, table: &str, key: Option<&[u8]>, is_write: bool) {
        table.clone_into(&mut self.table);
        match key.map(|key| key.get(..KEY_BYTES_MAX).unwrap_or(key)) {
            Some(key) => key.clone_into(self.key.get_or_insert_default()),
            None => self.key = None,
        }
        self.is_write = is_write;
    }
}

impl Stages {
    const NONE: Self = Self([0; 8]);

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
            let mut trace = Trace::new();
            for (began, ended, stage) in waits {
                let time = start + MILLISECOND * *began..start + MILLISECOND * *ended;
                trace.add(time, Stages::default(), *stage);
            }
            let found = [Retry, Read, Fsync, Service].map(|it| trace.stages().micros(it) / 1_000);
            assert_eq!(found, expected, "{waits:?}");
        }
    }

    #[tokio::test]
    async fn a_reused_trace_keeps_nothing_of_its_earlier_request() {
        scope(async {
            name("first", Some(b"a long key"), true);
            name("ignored", None, false);
            on_blocked();
            let waiting = wait_for_peer(b"request");
            tokio::time::sleep(MILLISECOND).await;
            drop(waiting);
            drop(wait(Stage::Read));
            finish(|trace| {
                assert_eq!(
                    trace.subject(),
                    Some(&Subject::new("first", Some(b"a long key"), true))
                );
                assert!(trace.stages().micros(Stage::Forward) >= 1_000);
                assert!(trace.has_blocked && trace.forward().is_some());
            });
            for key in [Some(&b"key"[..]), None] {
                name("next", key, false);
                wait_for(Stage::Read, async {}).await;
                finish(|trace| {
                    assert_eq!(trace.subject(), Some(&Subject::new("next", key, false)));
                    assert_eq!((trace.stages(), trace.forward()), (Stages::NONE, None));
                    assert!(!trace.has_blocked);
                });
            }
            on_blocked();
            finish(|trace| assert_eq!(trace.subject(), None));
        })
        .await;
    }

    #[tokio::test]
    async fn a_future_that_is_not_ready_is_timed_even_if_it_is_canceled() {
        scope(async {
            let mut waiting = Box::pin(wait_for(Stage::Replication, std::future::pending::<()>()));
            poll_fn(|context| std::task::Poll::Ready(waiting.as_mut().poll(context).is_pending()))
                .await;
            tokio::time::sleep(MILLISECOND).await;
            drop(waiting);
            finish(|trace| assert!(trace.stages().micros(Stage::Replication) >= 1_000));
        })
        .await;
    }

    #[test]
    fn the_stages_on_another_node_replace_part_of_the_wait_for_it() {
        let of = |stage, millis| Stages::default().with(stage, MILLISECOND * millis);
        let joined = of(Stage::Forward, 10).with_remote(of(Stage::Fsync, 8));
        assert_eq!(joined, of(Stage::Forward, 2).with(Stage::Fsync, MILLISECOND * 8));
        assert_eq!(of(Stage::Forward, 5).with_remote(of(Stage::Fsync, 8)), of(Stage::Forward, 5));
    }
}
