//! Tracks the activity of an HTTP connection, and decides when to close it.

use std::mem::{replace, take};
use std::time::Duration;

use breccia_resources::memory::{Account, PROGRESS_BYTES, WeakAccount};
use breccia_types::limits::STRANGER_SILENCE_MAX;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::limits::{FIRST_REQUEST_TIME_MAX, HEADERS_TIME_MAX, PIPELINE_BLOCKED_MAX};

/// The first bytes that an HTTP/2 client sends.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// An HTTP/2 connection is making progress if, at its current rate, it would transfer all the data
/// that it holds within this many checks.
const CHECKS_TO_DRAIN_MAX: usize = 16;

/// The events that the socket and the requests of one connection report.
#[derive(Debug, Default)]
pub(crate) struct Activity(Mutex<Events>);

#[derive(Debug, Default)]
struct Events {
    /// The accounts of requests. Each exists until its response has been sent.
    accounts: Vec<WeakAccount>,
    requests: u64,
    is_http2: bool,
    /// Whether input has arrived since the last response ended.
    has_input: bool,
    /// Whether the last write was blocked while the client had sent input that was not read.
    is_blocked_with_input: bool,
    /// Bytes transferred since the last check.
    read: usize,
    written: usize,
    has_signed_in: bool,
}

/// The state of a connection at one check.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Observation {
    requests: u64,
    /// No request is in flight.
    is_idle: bool,
    must_yield: bool,
    has_sent_nothing: bool,
    has_partial_head: bool,
    is_pipeline_blocked: bool,
    lacks_sign_in: bool,
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client has stalled while other requests need its memory.
    Stalled,
    NoRequest,
    IncompleteHeaders,
    /// The client keeps sending requests and reads no response.
    PipelineBlocked,
    NotSignedIn,
}

/// Tracks how long each reason for closing a connection has applied.
#[derive(Debug)]
pub(super) struct Watchdog {
    opened: Instant,
    requests: u64,
    partial_head_since: Option<Instant>,
    pipeline_blocked_since: Option<Instant>,
    lacks_sign_in_since: Option<Instant>,
}

impl Activity {
    pub(super) fn on_input(&self, bytes: &[u8]) {
        let mut events = self.0.lock();
        events.is_http2 |= events.requests == 0 && bytes.starts_with(HTTP2_PREFACE);
        events.has_input |= !bytes.is_empty();
        events.read += bytes.len();
    }

    pub(super) fn on_write(&self, bytes: usize, is_blocked_with_input: bool) {
        let mut events = self.0.lock();
        events.written += bytes;
        events.is_blocked_with_input = is_blocked_with_input;
    }

    pub(super) fn on_request(&self, account: &Account, is_http2: bool) {
        let mut events = self.0.lock();
        events.requests += 1;
        events.is_http2 |= is_http2;
        if events.accounts.len() == events.accounts.capacity() {
            events.accounts.retain(WeakAccount::is_open);
            let open = events.accounts.len();
            events.accounts.reserve(open + 1);
        }
        events.accounts.push(account.downgrade());
    }

    /// Records that a request had valid credentials.
    pub(crate) fn on_signed_in(&self) {
        self.0.lock().has_signed_in = true;
    }

    /// Records that a response has been handed over completely.
    pub(crate) fn on_response_end(&self) {
        self.0.lock().has_input = false;
    }

    pub(super) fn observe(&self, must_sign_in: bool) -> Observation {
        let mut events = self.0.lock();
        events.accounts.retain(WeakAccount::is_open);
        let is_idle = events.accounts.is_empty();
        let (read, written) = (take(&mut events.read), take(&mut events.written));
        let accounts: Vec<_> = events.accounts.iter().filter_map(WeakAccount::upgrade).collect();
        // Streams share their connection's bandwidth, so each can be slow although the client is
        // not.
        let held: usize = accounts.iter().map(Account::bytes).sum();
        let is_draining =
            events.is_http2 && read + written >= PROGRESS_BYTES.max(held / CHECKS_TO_DRAIN_MAX);
        Observation {
            requests: events.requests,
            is_idle,
            must_yield: !is_draining && accounts.iter().any(Account::must_yield),
            has_sent_nothing: events.requests == 0 && !events.has_input,
            has_partial_head: is_idle && events.has_input && !events.is_http2,
            is_pipeline_blocked: events.is_blocked_with_input && written == 0 && !events.is_http2,
            lacks_sign_in: must_sign_in && !events.has_signed_in,
        }
    }
}

impl Watchdog {
    pub(super) const fn new(opened: Instant) -> Self {
        Self {
            opened,
            requests: 0,
            partial_head_since: None,
            pipeline_blocked_since: None,
            lacks_sign_in_since: None,
        }
    }

    /// Decides whether the connection must be closed now.
    pub(super) fn check(&mut self, seen: Observation, now: Instant) -> Option<CloseReason> {
        let has_new_request = replace(&mut self.requests, seen.requests) != seen.requests;
        if has_new_request {
            (self.partial_head_since, self.pipeline_blocked_since) = (None, None);
        }
        let duration = |since: &mut Option<Instant>, holds: bool| {
            *since = holds.then(|| since.unwrap_or(now));
            since.map_or(Duration::ZERO, |since| now - since)
        };
        let partial_head = duration(&mut self.partial_head_since, seen.has_partial_head);
        let blocked = duration(&mut self.pipeline_blocked_since, seen.is_pipeline_blocked);
        let anonymous = duration(&mut self.lacks_sign_in_since, seen.lacks_sign_in);
        let reasons = [
            (seen.must_yield, CloseReason::Stalled),
            (partial_head >= HEADERS_TIME_MAX, CloseReason::IncompleteHeaders),
            (blocked >= PIPELINE_BLOCKED_MAX, CloseReason::PipelineBlocked),
            // A health check needs no credentials, and is not interrupted.
            (anonymous >= STRANGER_SILENCE_MAX && seen.is_idle, CloseReason::NotSignedIn),
            (
                seen.has_sent_nothing && now - self.opened >= FIRST_REQUEST_TIME_MAX,
                CloseReason::NoRequest,
            ),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

#[cfg(test)]
mod tests {
    use breccia_resources::memory::MemoryPool;

    use super::*;

    /// Checks once a second for an hour, and returns when and why the connection is closed.
    fn closed(
        must_sign_in: bool,
        mut each_second: impl FnMut(&Activity, u64),
    ) -> Option<(u64, CloseReason)> {
        let (activity, opened) = (Activity::default(), Instant::now());
        let mut watchdog = Watchdog::new(opened);
        (0..3_600).find_map(|second| {
            each_second(&activity, second);
            let now = opened + Duration::from_secs(second);
            watchdog.check(activity.observe(must_sign_in), now).map(|reason| (second, reason))
        })
    }

    fn start_request(activity: &Activity) -> Account {
        let account = Account::new(&MemoryPool::new(1 << 20), 0);
        activity.on_input(b"GET / HTTP/1.1\r\n\r\n");
        activity.on_request(&account, false);
        account
    }

    fn whole_request(activity: &Activity) {
        start_request(activity);
        activity.on_response_end();
    }

    #[test]
    fn a_connection_that_never_completes_a_request_is_closed() {
        assert_eq!(closed(false, |_, _| {}), Some((30, CloseReason::NoRequest)));
        let trickle = |activity: &Activity, _| activity.on_input(b"x");
        assert_eq!(closed(false, trickle), Some((10, CloseReason::IncompleteHeaders)));
        let second_request = |activity: &Activity, second| match second {
            0 => whole_request(activity),
            100 => activity.on_input(b"GET / HT"),
            _ => {}
        };
        assert_eq!(closed(false, second_request), Some((110, CloseReason::IncompleteHeaders)));
    }

    #[test]
    fn idle_connections_and_long_requests_stay_open() {
        let keep_alive = |activity: &Activity, second| {
            if second == 0 {
                whole_request(activity);
            }
        };
        assert_eq!(closed(false, keep_alive), None);
        assert_eq!(closed(false, |activity, _| activity.on_input(HTTP2_PREFACE)), None);
        let mut upload = None;
        let uploading = |activity: &Activity, _| {
            upload.get_or_insert_with(|| start_request(activity));
            activity.on_input(b"a row\n");
        };
        assert_eq!(closed(true, uploading), None);
    }

    #[test]
    fn a_pipelining_client_is_disconnected_only_if_it_reads_nothing() {
        for (bytes, expected) in [(0, Some((10, CloseReason::PipelineBlocked))), (1_000, None)] {
            let mut response = None;
            let writing = |activity: &Activity, _| {
                response.get_or_insert_with(|| start_request(activity));
                activity.on_write(bytes, true);
            };
            assert_eq!(closed(false, writing), expected);
        }
    }

    #[test]
    fn requests_without_credentials_do_not_keep_a_connection_open() {
        let rejected = |activity: &Activity, _| whole_request(activity);
        assert_eq!(closed(true, rejected), Some((10, CloseReason::NotSignedIn)));
        let accepted = |activity: &Activity, _| {
            whole_request(activity);
            activity.on_signed_in();
        };
        assert_eq!(closed(true, accepted), None);
    }
}
