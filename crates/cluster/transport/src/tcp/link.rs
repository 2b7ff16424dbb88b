//! The outgoing connection to a peer on one lane, which is reestablished when necessary.
//!
//! A connection is established when there is something to send. Each failed attempt is followed by
//! a growing pause, during which sends fail immediately. A dead peer therefore costs one attempt
//! per pause, regardless of the amount of traffic.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::transport::{Lane, TransportError};

use super::config::Timing;
use super::connection::{CloseReason, Connection};
use super::limits::CONNECTIONS_PER_CALL_MAX;
use super::shared::TransportState;
use super::status::LinkStatus;

pub(crate) struct Link {
    pub(crate) node: NodeId,
    pub(crate) lane: Lane,
    state: Mutex<LinkState>,
}

struct LinkState {
    phase: LinkPhase,
    /// The number of consecutive attempts that did not produce a lasting connection.
    failures: u32,
    had_connection: bool,
    /// Whether the peer was removed from the address book.
    is_removed: bool,
}

enum LinkPhase {
    Idle,
    /// The sender is dropped when the attempt has ended.
    Connecting(watch::Receiver<()>),
    Connected(Arc<Connection>),
    Pausing {
        until: Instant,
        reason: Arc<str>,
    },
}

enum ConnectionLookup {
    Connected(Arc<Connection>),
    Connecting(watch::Receiver<()>),
    Pausing(Arc<str>),
    Start(watch::Sender<()>, watch::Receiver<()>),
}

impl Link {
    pub(crate) fn new(node: NodeId, lane: Lane) -> Arc<Self> {
        let state = LinkState {
            phase: LinkPhase::Idle,
            failures: 0,
            had_connection: false,
            is_removed: false,
        };
        Arc::new(Self { node, lane, state: Mutex::new(state) })
    }

    /// Returns the connection, establishing it if necessary. Fails immediately during a pause.
    pub(crate) async fn connection(
        self: &Arc<Self>,
        shared: &Arc<TransportState>,
        deadline: Instant,
    ) -> Result<Arc<Connection>, TransportError> {
        let timing = shared.config.timing;
        for _ in 0..CONNECTIONS_PER_CALL_MAX {
            let look = self.state.lock().look(&timing);
            let mut attempt = match look {
                ConnectionLookup::Connected(connection) => return Ok(connection),
                ConnectionLookup::Pausing(reason) => return Err(self.unreachable(&reason)),
                ConnectionLookup::Connecting(attempt) => attempt,
                ConnectionLookup::Start(ends, attempt) => {
                    let (link, dialing) = (Arc::clone(self), Arc::clone(shared));
                    shared.tasks.spawn(async move { link.attempt(&dialing, ends).await });
                    attempt
                }
            };
            if tokio::time::timeout_at(deadline, attempt.changed()).await.is_err() {
                return Err(self.unreachable("timed out waiting for a connection"));
            }
        }
        Err(self.unreachable("connections close as soon as they are established"))
    }

    pub(crate) fn unreachable(&self, reason: &str) -> TransportError {
        TransportError::Unreachable { node: self.node, reason: reason.to_owned() }
    }

    /// Allows an immediate attempt, because the peer's address has changed.
    pub(crate) fn end_pause(&self) {
        let mut state = self.state.lock();
        state.failures = 0;
        if matches!(state.phase, LinkPhase::Pausing { .. }) {
            state.phase = LinkPhase::Idle;
        }
    }

    /// Closes the connection permanently.
    pub(crate) fn remove(&self) {
        let mut state = self.state.lock();
        state.is_removed = true;
        if let LinkPhase::Connected(connection) = &state.phase {
            connection.close(CloseReason::Removed);
        }
    }

    pub(crate) fn status(&self) -> LinkStatus {
        let now = Instant::now();
        match &self.state.lock().phase {
            LinkPhase::Connected(connection) if connection.is_usable() => LinkStatus::Connected {
                incarnation: connection.peer.incarnation,
                since: now.saturating_duration_since(connection.opened_at),
            },
            LinkPhase::Connecting(_) => LinkStatus::Connecting,
            LinkPhase::Pausing { until, reason } => LinkStatus::Pausing {
                left: until.saturating_duration_since(now),
                reason: reason.to_string(),
            },
            LinkPhase::Idle | LinkPhase::Connected(_) => LinkStatus::Idle,
        }
    }

    async fn attempt(&self, shared: &Arc<TransportState>, ends: watch::Sender<()>) {
        let outcome = shared.connect(self.node, self.lane).await;
        let mut state = self.state.lock();
        match outcome {
            Ok(connection) if state.is_removed => connection.close(CloseReason::Removed),
            Ok(connection) => {
                if std::mem::replace(&mut state.had_connection, true) {
                    shared.metrics.reconnects.increment();
                }
                state.phase = LinkPhase::Connected(connection);
            }
            Err(error) => {
                shared.metrics.connects_failed.increment();
                tracing::debug!(node = %self.node, %error, "cannot connect");
                let timing = shared.config.timing;
                state.pause(&timing, Instant::now(), error.to_string().into());
            }
        }
        drop(state);
        drop(ends);
    }
}

impl LinkState {
    fn look(&mut self, timing: &Timing) -> ConnectionLookup {
        let now = Instant::now();
        if let LinkPhase::Connected(connection) = &self.phase
            && let Some((reason, at)) = connection.end().cloned()
        {
            let lasted = at.saturating_duration_since(connection.opened_at);
            self.on_closed(timing, &reason, (at, lasted));
        }
        match &self.phase {
            LinkPhase::Connected(connection) if connection.is_usable() => {
                return ConnectionLookup::Connected(Arc::clone(connection));
            }
            LinkPhase::Connecting(attempt) => return ConnectionLookup::Connecting(attempt.clone()),
            LinkPhase::Pausing { until, reason } if now < *until => {
                return ConnectionLookup::Pausing(Arc::clone(reason));
            }
            _ => {}
        }
        let (ends, attempt) = watch::channel(());
        self.phase = LinkPhase::Connecting(attempt.clone());
        ConnectionLookup::Start(ends, attempt)
    }

    /// Treats a short-lived connection as a failed attempt. Otherwise a peer that closes every
    /// connection immediately would be dialed without a pause. Silence counts as a failed attempt
    /// too, so that the interrupted requests turn to other nodes instead of waiting for this one.
    fn on_closed(
        &mut self,
        timing: &Timing,
        reason: &CloseReason,
        (at, lasted): (Instant, Duration),
    ) {
        let is_ours =
            matches!(reason, CloseReason::Adopted | CloseReason::Idle | CloseReason::Outlived(_));
        if matches!(reason, CloseReason::Silent(_)) {
            self.failures = 0;
            self.pause(timing, at, reason.to_string().into());
        } else if is_ours || lasted >= timing.backoff_max {
            self.failures = 0;
            self.phase = LinkPhase::Idle;
        } else {
            self.pause(timing, at, reason.to_string().into());
        }
    }

    fn pause(&mut self, timing: &Timing, from: Instant, reason: Arc<str>) {
        self.failures = self.failures.saturating_add(1);
        let until = from + timing.backoff(self.failures, rand::random());
        self.phase = LinkPhase::Pausing { until, reason };
    }
}
