//! One connection: the state common to both of its sides, and the task that reads from it.
//!
//! The dialing side sends calls and opens streams, and the accepting side serves them. Two nodes
//! that send to each other have one control connection in each direction, so they never have to
//! agree on which of two connections to keep.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::transport::{Handler, Lane, Peer};

use super::config::Timing;
use super::frame::Frame;
use super::handshake::{Established, Standing};
use super::limits::{FRAME_BODY_BYTES_MAX, STRANGER_BODY_BYTES_MAX};
use super::metrics::Metrics;
use super::outbox::Outbox;
use super::pending::PendingCalls;
use super::reader::{FrameReader, LastHeard, ReadError};
use super::secure::{Socket, TlsEvidence};
use super::served::ServedRequests;
use super::streams::{ProtocolViolation, Streams};

pub(crate) struct Connection {
    pub(crate) peer: Peer,
    pub(crate) lane: Lane,
    pub(crate) standing: Standing,
    pub(crate) evidence: TlsEvidence,
    pub(crate) side: ConnectionSide,
    pub(crate) outbox: Outbox,
    pub(crate) pending: PendingCalls,
    pub(crate) served: ServedRequests,
    pub(crate) streams: Streams,
    pub(crate) opened_at: Instant,
    epoch: u32,
    /// The negotiated protocol version.
    pub(crate) version: u8,
    last_id: AtomicU64,
    heard: LastHeard,
    /// Whether new calls and streams must use another connection.
    is_draining: AtomicBool,
    closed: CancellationToken,
    end: OnceLock<(CloseReason, Instant)>,
    context: ConnectionContext,
}

/// The parts of the transport that a connection needs.
#[derive(Clone)]
pub(crate) struct ConnectionContext {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) timing: Timing,
    /// Canceled when the node stops accepting new work.
    pub(crate) closing: CancellationToken,
    /// Tracks the calls that are being served.
    pub(crate) working: TaskTracker,
}

/// Whether this node dialed or accepted a connection.
pub(crate) enum ConnectionSide {
    Dialed,
    Accepted(Arc<dyn Handler>),
}

/// Why a connection was closed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum CloseReason {
    #[error("the peer closed the connection")]
    ByPeer,
    #[error(transparent)]
    Unreadable(ReadError),
    #[error(transparent)]
    Violation(#[from] ProtocolViolation),
    #[error("cannot write to the connection: {0}")]
    Unwritable(std::io::ErrorKind),
    #[error("the peer has not responded for {0:?}")]
    Silent(Duration),
    #[error("the peer was replaced by its incarnation {0}")]
    Outlived(u64),
    #[error("the peer opened a new connection")]
    Superseded,
    #[error("this node now belongs to a cluster")]
    Adopted,
    #[error("the node's address was removed")]
    Removed,
    #[error("its version is too old for the cluster")]
    TooOld,
    #[error("the node was declared lost")]
    Banned,
    #[error("the node's keys were replaced")]
    Renewed,
    #[error("the connection was idle")]
    Idle,
    #[error("this node is shutting down")]
    ShutDown,
}

impl Connection {
    pub(crate) fn new(
        established: &Established,
        lane: Lane,
        side: ConnectionSide,
        context: ConnectionContext,
    ) -> Arc<Self> {
        Arc::new(Self {
            peer: established.theirs.peer,
            lane,
            standing: established.standing,
            evidence: established.evidence.clone(),
            side,
            outbox: Outbox::new(established.epoch),
            pending: PendingCalls::default(),
            served: ServedRequests::default(),
            streams: Streams::default(),
            opened_at: Instant::now(),
            epoch: established.epoch,
            version: established.version,
            last_id: AtomicU64::new(0),
            heard: LastHeard::now(),
            is_draining: AtomicBool::new(false),
            closed: CancellationToken::new(),
            end: OnceLock::new(),
            context,
        })
    }

    /// Returns an id for a call or stream that has never been used on this connection.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.context.metrics
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.context.closing.is_cancelled()
    }

    /// Returns a token to hold while a call is being served, so that a shutdown waits for the call.
    pub(crate) fn working(&self) -> TaskTrackerToken {
        self.context.working.token()
    }

    /// The maximum size of a body that the peer accepts, in bytes.
    pub(crate) const fn sent_bytes_max(&self) -> usize {
        match (&self.side, self.standing) {
            (ConnectionSide::Dialed, Standing::Strangers) => STRANGER_BODY_BYTES_MAX,
            _ => FRAME_BODY_BYTES_MAX,
        }
    }

    /// Whether new calls and streams may use this connection.
    pub(crate) fn is_usable(&self) -> bool {
        !self.is_draining.load(Ordering::Relaxed) && !self.closed.is_cancelled()
    }

    /// The reason and time of closing, if the connection is closed.
    pub(crate) fn end(&self) -> Option<&(CloseReason, Instant)> {
        self.end.get()
    }

    /// Closes the connection; the first reason given is kept.
    pub(crate) fn close(&self, reason: CloseReason) {
        let _ = self.end.set((reason, Instant::now()));
        self.closed.cancel();
    }

    /// Stops starting new calls and streams on this connection. The next connection replaces it.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Tells the dialing side that this connection accepts no new calls or streams.
    pub(crate) fn say_goodbye(&self) {
        if matches!(self.side, ConnectionSide::Accepted(_)) {
            self.outbox.push(Frame::Goodbye);
        }
    }

    /// Reads and writes frames until the connection closes. On return, all of its calls and streams
    /// have ended, and the tasks that served the peer have been aborted.
    pub(crate) async fn run(self: Arc<Self>, socket: Socket) {
        match socket {
            Either::Left(socket) => {
                let (read, write) = socket.into_split();
                self.serve(read, write).await;
            }
            Either::Right(socket) => {
                let (read, write) = tokio::io::split(socket);
                self.serve(read, write).await;
            }
        }
    }

    async fn serve(
        self: Arc<Self>,
        read: impl AsyncRead + Unpin,
        write: impl AsyncWrite + Send + Unpin + 'static,
    ) {
        let writer = {
            let connection = Arc::clone(&self);
            tokio::spawn(async move {
                let outbox = &connection.outbox;
                let expects_more = || connection.under_way() > 1;
                let seen_by = (&connection.heard, connection.metrics());
                let writing = outbox.write_to(write, seen_by, expects_more);
                if let Some(Err(error)) = connection.closed.run_until_cancelled(writing).await {
                    connection.close(CloseReason::Unwritable(error.kind()));
                }
            })
        };
        let reason = tokio::select! {
            biased;
            () = self.closed.cancelled() => CloseReason::ByPeer,
            reason = self.read(read) => reason,
            reason = self.keep_alive() => reason,
        };
        self.close(reason);
        self.outbox.close();
        self.streams.lose_all(self.peer.node);
        self.pending.lose_all();
        self.served.drop_all();
        let _ = writer.await;
        self.report();
    }

    fn report(&self) {
        let Some((reason, _)) = self.end.get() else { return };
        match reason {
            CloseReason::Unreadable(ReadError::Frame(_)) | CloseReason::Violation(_) => {
                self.metrics().frames_invalid.increment();
                tracing::warn!(node = %self.peer.node, %reason, "connection closed");
            }
            CloseReason::Silent(_) => {
                self.metrics().silences.increment();
                tracing::info!(node = %self.peer.node, %reason, "connection closed");
            }
            _ => tracing::debug!(node = %self.peer.node, %reason, "connection closed"),
        }
    }

    async fn read(self: &Arc<Self>, read: impl AsyncRead + Unpin) -> CloseReason {
        let body_bytes_max = match (&self.side, self.standing) {
            (ConnectionSide::Accepted(_), Standing::Strangers) => STRANGER_BODY_BYTES_MAX,
            _ => FRAME_BODY_BYTES_MAX,
        };
        let seen_by = (&self.heard, self.metrics());
        let mut reader = FrameReader::new(read, self.epoch, body_bytes_max, seen_by);
        loop {
            match reader.next().await {
                Ok(Some(frame)) => {
                    if let Err(violation) = self.on_frame(frame) {
                        return violation.into();
                    }
                    if self.outbox.is_overflowing() {
                        return ProtocolViolation::Unread.into();
                    }
                }
                Ok(None) => return CloseReason::ByPeer,
                Err(error) => return CloseReason::Unreadable(error),
            }
        }
    }

    fn on_frame(self: &Arc<Self>, frame: Frame) -> Result<(), ProtocolViolation> {
        match (frame, &self.side) {
            (Frame::Call { id, method, timeout_ms, body }, ConnectionSide::Accepted(handler)) => {
                let timeout = Duration::from_millis(timeout_ms.into());
                self.on_call(id, handler, method, (body, timeout));
            }
            (Frame::Open { id, method, header }, ConnectionSide::Accepted(handler)) => {
                self.on_open(id, handler, method, header)?;
            }
            (Frame::Cancel { id }, ConnectionSide::Accepted(_)) => self.served.drop_call(id),
            (Frame::Ping, ConnectionSide::Accepted(_)) => self.outbox.push(Frame::Pong),
            (Frame::Reply { id, verdict, body }, ConnectionSide::Dialed) => {
                self.pending.on_reply(id, verdict, body);
            }
            (Frame::Pong, ConnectionSide::Dialed) => {}
            (Frame::Goodbye, ConnectionSide::Dialed) => self.drain(),
            (Frame::Message { id, body }, _) => self.streams.on_message(id, body)?,
            (Frame::End { id }, _) => self.streams.on_end(id),
            (Frame::Stop { id }, _) => self.streams.on_stop(id),
            (Frame::Credit { id, charge }, _) => self.streams.on_credit(id, charge)?,
            (Frame::Reset { id, verdict }, _) => {
                self.streams.on_reset(id, verdict, self.peer.node);
            }
            _ => return Err(ProtocolViolation::WrongSide),
        }
        Ok(())
    }

    /// Sends pings, and returns when the peer has been silent for too long or the connection is
    /// idle.
    async fn keep_alive(&self) -> CloseReason {
        let timing = self.context.timing;
        let mut tick = tokio::time::interval(timing.ping_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut used_at = Instant::now();
        loop {
            tick.tick().await;
            let silence = self.heard.silence();
            if silence > timing.silence_max {
                return CloseReason::Silent(silence);
            }
            if matches!(self.side, ConnectionSide::Dialed) {
                self.outbox.push(Frame::Ping);
            }
            // Only the dialing side can detect idleness, because it tracks each call from its first
            // byte to its last.
            let may_end = self.lane == Lane::Bulk && matches!(self.side, ConnectionSide::Dialed);
            if !may_end || self.under_way() > 0 {
                used_at = Instant::now();
            }
            if used_at.elapsed() > timing.bulk_idle_max {
                return CloseReason::Idle;
            }
        }
    }

    /// An estimate of the number of calls and streams in progress.
    fn under_way(&self) -> usize {
        // A served stream is in both `streams` and `served`, so take the maximum, not the sum.
        self.pending.count().max(self.served.count()).max(self.streams.count())
    }
}
