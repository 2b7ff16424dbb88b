//! What the current request is about, and what it has waited for.
//!
//! Every request is traced, but few traces are read, so adding to a trace must be very cheap. Each
//! thread has one trace, which belongs to the request that the thread is running. A request that
//! has to wait takes its trace along (see [`scope`]). Whatever is added outside a scope is
//! discarded.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::{Duration, Instant};

use crate::micros;
use crate::stages::{Stage, Stages};
use crate::subject::{Subject, truncated};
use crate::waits::{Wait, Waits};

/// The length of the start of a forwarded request, by which two nodes recognize it.
const FINGERPRINT_BYTES: usize = 128;

thread_local! {
    static CURRENT: RefCell<Trace> = const { RefCell::new(Trace::EMPTY) };
}

/// The record of one request.
#[derive(Debug)]
pub struct Trace {
    /// The name of the table, followed by the key. The next request reuses the buffer.
    names: Vec<u8>,
    /// How to read `names`; `None` if the request has no subject.
    naming: Option<Naming>,
    /// Whether the client asked to wait, as with `BLPOP`. Such a request is not slow.
    pub has_blocked: bool,
    /// The time spent waiting for other nodes that were not slow, in microseconds.
    fast_forwards: u64,
    /// Boxed, because a trace is moved whenever its request is suspended or resumed.
    waits: Option<Box<Waits>>,
}

#[derive(Debug, Clone, Copy)]
struct Naming {
    table_bytes: usize,
    has_key: bool,
    is_write: bool,
}

/// A wait in progress. It is recorded when it is dropped, even if the request was canceled.
#[derive(Debug)]
#[must_use = "the wait ends when this is dropped"]
pub struct Waiting {
    stage: Stage,
    /// `None` if the wait has been recorded, or if statistics are off.
    began: Option<Instant>,
}

/// A wait for another node. If the request is canceled, it is recorded like any other wait.
#[derive(Debug)]
#[must_use = "the wait ends when this is dropped"]
pub struct Forwarding(Waiting);

/// A subject that is passed to [`name`] when this is dropped, even if the request was canceled.
#[derive(Debug)]
#[must_use = "the subject is named when this is dropped"]
pub struct DeferredName<'a> {
    table: &'a str,
    key: Option<&'a [u8]>,
    is_write: bool,
}

/// Runs a future with a trace of its own. Call [`finish`] within the future, or directly after it
/// has completed. Scopes cannot be nested: the inner one discards the trace of the outer one.
pub fn scope<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    let mut suspended = None;
    poll_fn(move |context| {
        change(|trace| trace.resume(&mut suspended));
        let polled = Pin::new(&mut future).poll(context);
        if polled.is_pending() {
            change(|trace| trace.suspend(&mut suspended));
        }
        polled
    })
}

/// Passes the current trace to `read`, and begins a new one.
#[inline]
pub fn finish(read: impl FnOnce(&Trace)) {
    change(|trace| {
        read(trace);
        trace.clear();
    });
}

/// Names the subject of the current request, unless it has one.
#[inline]
pub fn name(table: &str, key: Option<&[u8]>, is_write: bool) {
    change(|trace| {
        if trace.naming.is_none() {
            let (table_bytes, has_key) = (table.len(), key.is_some());
            let key = truncated(key.unwrap_or_default());
            trace.names.clear();
            trace.names.reserve(table_bytes + key.len());
            trace.names.extend_from_slice(table.as_bytes());
            trace.names.extend_from_slice(key);
            trace.naming = Some(Naming { table_bytes, has_key, is_write });
        }
    });
}

/// Like [`name`], but takes effect when the result is dropped. This is cheaper for a request that
/// waits, which then needs no buffer of its own for the names.
#[inline]
pub const fn name_later<'a>(
    table: &'a str,
    key: Option<&'a [u8]>,
    is_write: bool,
) -> DeferredName<'a> {
    DeferredName { table, key, is_write }
}

/// Records that the client of the current request asked to wait.
pub fn on_blocked() {
    change(|trace| trace.has_blocked = true);
}

/// Begins a wait in one stage.
pub fn wait(stage: Stage) -> Waiting {
    Waiting { stage, began: Some(Instant::now()) }
}

/// Begins a wait for the node to which a request is forwarded.
#[inline]
pub const fn wait_for_peer(now: Instant) -> Forwarding {
    Forwarding(Waiting { stage: Stage::Forward, began: Some(now) })
}

/// Records a wait that was timed elsewhere.
pub fn on_waited(wait: &Wait) {
    change(|trace| trace.waits.get_or_insert_default().add(wait));
}

/// Records a wait for the locks of transactions.
pub fn on_waited_for_lock(began: Instant, ended: Instant) {
    on_waited(&Wait { began, ended, stages: Stages::of_lock_wait(ended - began) });
}

/// Records a wait that was not timed. It gets all the time that other waits do not account for.
pub fn on_waited_untimed(stage: Stage) {
    change(|trace| trace.waits.get_or_insert_default().untimed = Some(stage));
}

/// Returns a number that both nodes compute from an encoded forwarded request.
#[must_use]
pub fn fingerprint(request: &[u8]) -> u64 {
    let start = request.get(..FINGERPRINT_BYTES).unwrap_or(request);
    (request.len() as u64) << u32::BITS | u64::from(crc32c::crc32c(start))
}

#[inline]
fn change(change: impl FnOnce(&mut Trace)) {
    // A future can be dropped while its thread is exiting.
    let _ = CURRENT.try_with(|trace| change(&mut trace.borrow_mut()));
}

impl Trace {
    const EMPTY: Self =
        Self { names: Vec::new(), naming: None, has_blocked: false, fast_forwards: 0, waits: None };

    #[inline]
    fn clear(&mut self) {
        let Self { names: _, naming, has_blocked, fast_forwards, waits } = self;
        (*naming, *has_blocked, *fast_forwards) = (None, false, 0);
        *waits = None;
    }

    #[inline]
    fn resume(&mut self, suspended: &mut Option<Self>) {
        match suspended.take() {
            Some(trace) => *self = trace,
            None => self.clear(),
        }
    }

    #[inline]
    fn suspend(&mut self, suspended: &mut Option<Self>) {
        if self.has_subject() || self.has_blocked || self.has_waited() {
            *suspended = Some(std::mem::replace(self, Self::EMPTY));
        }
    }

    /// Whether the request has named a subject.
    #[inline]
    #[must_use]
    pub const fn has_subject(&self) -> bool {
        self.naming.is_some()
    }

    /// Whether the request has waited in any stage.
    #[inline]
    #[must_use]
    pub const fn has_waited(&self) -> bool {
        self.fast_forwards > 0 || self.waits.is_some()
    }

    /// Returns the subject that was named first.
    #[must_use]
    pub fn subject(&self) -> Option<Subject> {
        let Naming { table_bytes, has_key, is_write } = self.naming?;
        let (table, key) = self.names.split_at_checked(table_bytes)?;
        Some(Subject::new(str::from_utf8(table).ok()?, has_key.then_some(key), is_write))
    }

    /// Returns the time in each stage, given the duration of the request.
    #[must_use]
    pub fn stages(&self, took: Duration) -> Stages {
        let fast_forwards = Duration::from_micros(self.fast_forwards);
        self.waits.as_deref().unwrap_or(&Waits::default()).stages(took, fast_forwards)
    }

    /// Returns the fingerprint of the slowest request that was forwarded to another node.
    #[must_use]
    pub fn forward(&self) -> Option<u64> {
        self.waits.as_ref()?.forward.map(|(_, fingerprint)| fingerprint)
    }
}

impl Forwarding {
    /// Ends the wait for a node that was not slow. This is frequent, so the time is only added up.
    #[inline]
    pub fn end_fast(mut self, took: Duration) {
        self.0.began = None;
        change(|trace| trace.fast_forwards = trace.fast_forwards.saturating_add(micros(took)));
    }

    /// Ends the wait for a node that was slow to respond to the request with this [`fingerprint`].
    #[cold]
    pub fn end_slow(mut self, took: Duration, fingerprint: u64) {
        let Some(began) = self.0.began.take() else { return };
        on_waited(&Wait::in_stage(Stage::Forward, began, began + took));
        change(|trace| {
            let waits = trace.waits.get_or_insert_default();
            waits.forward = waits.forward.max(Some((took, fingerprint)));
        });
    }
}

impl Drop for Waiting {
    #[inline]
    fn drop(&mut self) {
        if let Some(began) = self.began {
            on_waited(&Wait::in_stage(self.stage, began, Instant::now()));
        }
    }
}

impl Drop for DeferredName<'_> {
    #[inline]
    fn drop(&mut self) {
        name(self.table, self.key, self.is_write);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(3_600);

    #[tokio::test]
    async fn a_trace_keeps_nothing_of_an_earlier_request_or_of_code_outside_its_scope() {
        name("outside", None, false);
        scope(pin!(async {
            name("first", Some(b"a long key"), true);
            name("ignored", None, false);
            on_blocked();
            let waiting = wait(Stage::Forward);
            tokio::time::sleep(MILLISECOND).await;
            drop(waiting);
            wait_for_peer(Instant::now()).end_slow(Duration::ZERO, 1);
            wait_for_peer(Instant::now()).end_fast(Duration::from_micros(1));
            drop(wait(Stage::Read));
            finish(|trace| {
                assert_eq!(trace.subject(), Some(Subject::new("first", Some(b"a long key"), true)));
                assert!(trace.stages(LONG).micros(Stage::Forward) >= 1_000);
                assert!(trace.has_blocked && trace.forward().is_some());
            });
            for key in [Some(&b"key"[..]), Some(b""), None] {
                name("next", key, false);
                finish(|trace| {
                    assert_eq!(trace.subject(), Some(Subject::new("next", key, false)));
                    assert_eq!((trace.stages(LONG), trace.forward()), (Stages::default(), None));
                    assert!(!trace.has_blocked && !trace.has_waited());
                });
            }
            on_blocked();
            finish(|trace| assert_eq!(trace.subject(), None));
        }))
        .await;
    }

    #[test]
    fn of_concurrent_slow_forwards_the_slowest_counts_and_gives_the_fingerprint() {
        let began = Instant::now();
        for (millis, fingerprint) in [(2, 30), (7, 10), (5, 20)] {
            wait_for_peer(began).end_slow(millis * MILLISECOND, fingerprint);
        }
        finish(|trace| {
            assert_eq!(trace.stages(LONG), Stages::default().with(Stage::Forward, 7 * MILLISECOND));
            assert_eq!(trace.forward(), Some(10));
        });
    }

    #[tokio::test]
    async fn fast_forwards_add_up_while_the_request_is_suspended_between_them() {
        scope(pin!(async {
            for millis in [2, 7] {
                let waiting = wait_for_peer(Instant::now());
                yield_now().await;
                waiting.end_fast(millis * MILLISECOND);
            }
        }))
        .await;
        finish(|trace| {
            assert_eq!(trace.stages(LONG), Stages::default().with(Stage::Forward, 9 * MILLISECOND));
            assert_eq!(trace.forward(), None);
        });
    }

    #[tokio::test]
    async fn a_deferred_name_and_a_forward_are_recorded_when_the_request_times_out() {
        let request = async {
            let _subject = name_later("table", Some(b"key"), true);
            let _waiting = wait_for_peer(Instant::now());
            std::future::pending::<()>().await;
        };
        scope(pin!(async { timeout(MILLISECOND, request).await.unwrap_err() })).await;
        finish(|trace| {
            assert_eq!(trace.subject(), Some(Subject::new("table", Some(b"key"), true)));
            assert!(trace.stages(LONG).micros(Stage::Forward) > 0);
        });
    }

    #[tokio::test]
    async fn requests_that_share_a_thread_keep_their_own_traces() {
        let request = async |table: Option<&str>, stage: Option<Stage>| {
            scope(pin!(async {
                table.inspect(|table| name(table, None, false));
                stage.inspect(|stage| on_waited_untimed(*stage));
                for _ in 0..3 {
                    yield_now().await;
                }
            }))
            .await;
            finish(|trace| {
                assert_eq!(trace.subject().map(|it| it.table).as_deref(), table);
                let expected = stage.map(|stage| Stages::default().with(stage, MILLISECOND));
                assert_eq!(trace.stages(MILLISECOND), expected.unwrap_or_default());
            });
        };
        let untraced = async {
            for _ in 0..3 {
                name("untraced", None, true);
                on_waited_untimed(Stage::Retry);
                yield_now().await;
            }
        };
        tokio::join!(
            request(Some("one"), Some(Stage::Read)),
            request(Some("two"), None),
            request(None, Some(Stage::Apply)),
            untraced,
            request(None, None),
        );
    }
}
