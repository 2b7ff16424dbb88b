//! Sends the small calls for one node together, on a stream of `Multiplex/Calls`.
//!
//! The stream is an optimization. Calls are unary while it is not open, so connecting and signing
//! in need no special handling. It opens after a few calls and closes when it is idle.

use std::collections::HashMap;
use std::mem::{replace, take};
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_api::multiplex::{CALLS_MAX, MESSAGE_BYTES_TARGET};
use breccia_api::v1::multiplex_client::MultiplexClient;
use breccia_api::{CODE_METADATA, v1};
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use bytes::Bytes;
use futures::{Stream, stream};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::{Status, Streaming};

use crate::node::Connection;

/// Larger requests gain little from the stream, and would delay the other calls on it.
pub(crate) const REQUEST_BYTES_MAX: usize = 32 << 10;
/// The number of successful unary calls after which the stream opens.
const CALLS_BEFORE_OPENING: u32 = 4;
/// The stream closes if it was not used for a whole period of this length.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// How long to wait after the stream could not be opened.
const REOPEN_AFTER: Duration = Duration::from_secs(10);

/// The stream of calls to one node.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    connection: Connection,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Closed { calls: u32, not_before: Option<Instant> },
    Opening,
    Open(Open),
}

const CLOSED: State = State::Closed { calls: 0, not_before: None };

#[derive(Debug)]
struct Open {
    /// Bounded, because each queued call is in `pending`.
    queue: UnboundedSender<v1::MultiplexedCall>,
    /// Dropping a sender tells its caller that the node did not start the call.
    pending: HashMap<u64, oneshot::Sender<Result<Bytes, Status>>>,
    next_id: u64,
    /// Whether a call was sent in the current period.
    is_used: bool,
}

impl Multiplexer {
    pub(crate) fn new(connection: Connection) -> Arc<Self> {
        Arc::new(Self { connection, state: Mutex::new(CLOSED) })
    }

    /// Sends a call on the stream, and returns its encoded response. Returns `None` if the call was
    /// not started, and must be sent as a unary call.
    pub(crate) async fn call(&self, call: v1::MultiplexedCall) -> Option<Result<Bytes, Status>> {
        let (sender, response) = oneshot::channel();
        {
            let State::Open(open) = &mut *self.state.lock() else { return None };
            if open.pending.len() >= CALLS_MAX {
                return None;
            }
            let id = open.next_id;
            open.queue.send(v1::MultiplexedCall { id, ..call }).ok()?;
            open.pending.insert(id, sender);
            (open.next_id, open.is_used) = (id + 1, true);
        }
        response.await.ok()
    }

    /// Records that a unary call succeeded which could have used the stream.
    pub(crate) fn on_unary_call(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let State::Closed { calls, not_before } = &mut *state else { return };
        *calls = calls.saturating_add(1);
        if *calls >= CALLS_BEFORE_OPENING && not_before.is_none_or(|at| at <= Instant::now()) {
            *state = State::Opening;
            drop(state);
            tokio::spawn(run(Opened(Arc::downgrade(self)), self.connection.clone()));
        }
    }
}

/// A multiplexer as the task of its stream sees it. The task does not keep the client's connection
/// open, and leaves no call waiting even if its runtime shuts down.
struct Opened(Weak<Multiplexer>);

impl Opened {
    /// Returns `None` if the client was dropped.
    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.0.upgrade().map(|multiplexer| change(&mut multiplexer.state.lock()))
    }

    /// Closes the stream. Pending calls fail with `failure` or, without one, become unary calls.
    fn close(&mut self, next: State, failure: Option<Status>) {
        let state = self.with(|state| replace(state, next));
        self.0 = Weak::new();
        if let (Some(State::Open(open)), Some(failure)) = (state, failure) {
            for (_, caller) in open.pending {
                let _waiting = caller.send(Err(failure.clone()));
            }
        }
    }

    fn deliver(&self, results: Vec<v1::MultiplexedResult>) {
        self.with(|state| {
            let State::Open(open) = state else { return };
            for v1::MultiplexedResult { id, response, error } in results {
                if let Some(caller) = open.pending.remove(&id) {
                    let _waiting =
                        caller.send(error.map_or(Ok(response), |error| Err(error.into())));
                }
            }
        });
    }

    /// Closes the stream if it was idle for the period that has just ended.
    fn close_if_idle(&mut self) -> bool {
        let closed = self.with(|state| {
            let State::Open(open) = state else { return true };
            let is_idle = !take(&mut open.is_used) && open.pending.is_empty();
            if is_idle {
                *state = CLOSED;
            }
            is_idle
        });
        let is_closed = closed.unwrap_or(true);
        if is_closed {
            self.0 = Weak::new();
        }
        is_closed
    }

    /// Delivers results until the stream ends.
    async fn receive(mut self, mut responses: Streaming<v1::CallsResponse>) {
        let mut periods = interval_at(Instant::now() + IDLE_PERIOD, IDLE_PERIOD);
        periods.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                response = responses.message() => match response {
                    Ok(Some(response)) => self.deliver(response.results),
                    Ok(None) => return,
                    // The node has answered every call that it started.
                    Err(end) if end.metadata().contains_key(CODE_METADATA) => {
                        return self.close(CLOSED, None);
                    }
                    Err(end) => return self.close(CLOSED, Some(broken(end.message()))),
                },
                _ = periods.tick() => if self.close_if_idle() {
                    return;
                },
            }
        }
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.close(CLOSED, Some(broken("it ended unexpectedly")));
    }
}

/// The failure of a call that may have been applied.
fn broken(reason: &str) -> Status {
    Status::unavailable(format!("the stream to the node failed: {reason}"))
}

async fn run(mut opened: Opened, connection: Connection) {
    let (queue, queued) = unbounded_channel();
    let opening = MultiplexClient::new(connection)
        .max_decoding_message_size(HTTP_BODY_BYTES_MAX + 2 * MESSAGE_BYTES_TARGET)
        .calls(messages(queued))
        .await;
    match opening {
        Ok(responses) => {
            let open = Open { queue, pending: HashMap::new(), next_id: 0, is_used: true };
            opened.with(|state| *state = State::Open(open));
            opened.receive(responses.into_inner()).await;
        }
        Err(status) => {
            tracing::debug!(%status, "cannot open a stream of calls");
            let not_before = Some(Instant::now() + REOPEN_AFTER);
            opened.close(State::Closed { calls: 0, not_before }, None);
        }
    }
}

/// Combines the calls that are queued at the same time into messages.
fn messages(
    queued: UnboundedReceiver<v1::MultiplexedCall>,
) -> impl Stream<Item = v1::CallsRequest> + Send {
    stream::unfold(queued, |mut queued| async move {
        let mut next = Some(queued.recv().await?);
        // The callers that one response has woken are about to send their next calls.
        yield_now().await;
        let (mut calls, mut bytes) = (Vec::with_capacity(queued.len() + 1), 0);
        while let Some(call) = next {
            bytes += call.encoded_len();
            calls.push(call);
            next = (bytes < MESSAGE_BYTES_TARGET).then(|| queued.try_recv().ok()).flatten();
        }
        Some((v1::CallsRequest { calls }, queued))
    })
}
