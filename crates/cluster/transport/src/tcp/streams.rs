//! The streams of a connection.
//!
//! Each direction of a stream ends independently: with `end` when the sender is dropped, or with
//! `stop` when the receiver is dropped. A stream is removed when both directions have ended. Frames
//! that arrive after that were already in flight, and are discarded.

use std::collections::HashMap;
use std::sync::Arc;

use breccia_types::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::stream::{Duplex, STREAM_WINDOW_BYTES, StreamCarrier, StreamEnds, charge, windowed};
use crate::transport::{Method, TransportError};

use super::connection::Connection;
use super::frame::{Frame, Verdict};

/// A violation of the protocol by the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum ProtocolViolation {
    #[error("the peer opened stream {id} twice")]
    OpenedTwice { id: u64 },
    #[error("the peer exceeded the flow-control window of stream {id}")]
    Window { id: u64 },
    #[error("the peer sent a frame that only this side may send")]
    WrongSide,
    #[error("the peer is not reading the responses to its requests")]
    Unread,
}

#[derive(Default)]
pub(crate) struct Streams {
    state: Mutex<StreamTable>,
}

#[derive(Default)]
struct StreamTable {
    entries: HashMap<u64, StreamEntry>,
    is_lost: bool,
}

struct StreamEntry {
    method: Method,
    /// `None` once the peer has finished sending or the local receiver has been dropped.
    incoming: Option<mpsc::Sender<Result<Bytes, TransportError>>>,
    /// The charges of received messages for which no credit has been returned yet.
    charged: u32,
    /// The window for messages to the peer.
    window: Arc<Semaphore>,
    /// Stops the task that sends the outgoing messages; `None` once that task has ended.
    stop: Option<CancellationToken>,
}

impl StreamEntry {
    fn is_over(&self) -> bool {
        self.incoming.is_none() && self.stop.is_none()
    }

    fn stop_sending(&mut self) {
        self.window.close();
        if let Some(stop) = self.stop.take() {
            stop.cancel();
        }
    }

    fn lose(mut self, error: TransportError) {
        self.stop_sending();
        if let Some(incoming) = self.incoming {
            // The channel has capacity for one error beyond the window, so this fails only if the
            // receiver has been dropped.
            let _ = incoming.try_send(Err(error));
        }
    }
}

impl Streams {
    pub(crate) fn count(&self) -> usize {
        self.state.lock().entries.len()
    }

    pub(crate) fn on_message(&self, id: u64, body: Bytes) -> Result<(), ProtocolViolation> {
        let mut state = self.state.lock();
        let Some(entry) = state.entries.get_mut(&id) else { return Ok(()) };
        let Some(incoming) = &entry.incoming else { return Ok(()) };
        entry.charged = entry.charged.saturating_add(charge(body.len()));
        if entry.charged > STREAM_WINDOW_BYTES {
            return Err(ProtocolViolation::Window { id });
        }
        match incoming.try_send(Ok(body)) {
            Err(mpsc::error::TrySendError::Full(_)) => Err(ProtocolViolation::Window { id }),
            // A receiver that is being dropped will send `stop` shortly.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
        }
    }

    pub(crate) fn on_end(&self, id: u64) {
        self.change(id, |entry| drop(entry.incoming.take()));
    }

    pub(crate) fn on_stop(&self, id: u64) {
        self.change(id, StreamEntry::stop_sending);
    }

    pub(crate) fn on_credit(&self, id: u64, charge: u32) -> Result<(), ProtocolViolation> {
        let state = self.state.lock();
        let Some(entry) = state.entries.get(&id) else { return Ok(()) };
        let window = usize::try_from(STREAM_WINDOW_BYTES).unwrap_or(usize::MAX);
        let charge = usize::try_from(charge).unwrap_or(usize::MAX);
        if entry.window.available_permits().saturating_add(charge) > window {
            return Err(ProtocolViolation::Window { id });
        }
        entry.window.add_permits(charge);
        Ok(())
    }

    pub(crate) fn on_reset(&self, id: u64, verdict: Verdict, node: NodeId) {
        let entry = self.state.lock().entries.remove(&id);
        let Some(entry) = entry else { return };
        let outcome = verdict.outcome(node, entry.method, Bytes::new());
        let error = outcome.err().unwrap_or(TransportError::Lost { node });
        entry.lose(error);
    }

    /// Fails all open streams, and rejects future ones.
    pub(crate) fn lose_all(&self, node: NodeId) {
        let mut state = self.state.lock();
        state.is_lost = true;
        let entries = std::mem::take(&mut state.entries);
        drop(state);
        for entry in entries.into_values() {
            entry.lose(TransportError::Lost { node });
        }
    }

    fn insert(&self, id: u64, entry: StreamEntry) -> Result<bool, ProtocolViolation> {
        let mut state = self.state.lock();
        if state.is_lost {
            return Ok(false);
        }
        match state.entries.insert(id, entry) {
            None => Ok(true),
            Some(_) => Err(ProtocolViolation::OpenedTwice { id }),
        }
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut StreamEntry)) {
        let mut state = self.state.lock();
        if let Some(entry) = state.entries.get_mut(&id) {
            change(entry);
            if entry.is_over() {
                state.entries.remove(&id);
            }
        }
    }
}

impl Connection {
    /// Opens a stream to the peer. Returns `None` if the connection is already closed.
    pub(crate) fn open_stream(self: &Arc<Self>, method: Method, header: Bytes) -> Option<Duplex> {
        let id = self.next_id();
        let (duplex, ends) = self.new_stream(id);
        let (entry, stop) = entry_of(method, &ends);
        // Locally generated ids are unique, so this fails only on a closed connection.
        if !self.streams.insert(id, entry).unwrap_or(false) {
            return None;
        }
        self.outbox.push(Frame::Open { id, method, header });
        tokio::spawn(Arc::clone(self).carry(id, ends.outgoing, stop));
        Some(duplex)
    }

    /// Accepts a stream that the peer has opened.
    pub(crate) fn accept_stream(
        self: &Arc<Self>,
        id: u64,
        method: Method,
    ) -> Result<Duplex, ProtocolViolation> {
        let (duplex, ends) = self.new_stream(id);
        let (entry, stop) = entry_of(method, &ends);
        self.streams.insert(id, entry)?;
        tokio::spawn(Arc::clone(self).carry(id, ends.outgoing, stop));
        Ok(duplex)
    }

    fn new_stream(self: &Arc<Self>, id: u64) -> (Duplex, StreamEnds) {
        windowed(Arc::new(StreamUser { connection: Arc::clone(self), id }))
    }

    /// Sends a stream's messages to the peer until either side stops.
    async fn carry(
        self: Arc<Self>,
        id: u64,
        mut outgoing: mpsc::Receiver<Bytes>,
        stop: CancellationToken,
    ) {
        let carrying = async {
            while let Some(body) = outgoing.recv().await {
                if body.len() > self.sent_bytes_max() {
                    let verdict = Verdict::TooLarge;
                    self.streams.on_reset(id, verdict, self.peer.node);
                    return self.outbox.push(Frame::Reset { id, verdict });
                }
                let Some(room) = self.outbox.room(body.len()).await else { return };
                self.outbox.push_into(room, Frame::Message { id, body });
            }
            self.outbox.push(Frame::End { id });
            self.streams.change(id, |entry| entry.stop = None);
        };
        stop.run_until_cancelled(carrying).await;
    }
}

fn entry_of(method: Method, ends: &StreamEnds) -> (StreamEntry, CancellationToken) {
    let stop = CancellationToken::new();
    let entry = StreamEntry {
        method,
        incoming: Some(ends.incoming.clone()),
        charged: 0,
        window: Arc::clone(&ends.window),
        stop: Some(stop.clone()),
    };
    (entry, stop)
}

/// Turns the events at a stream's receiver into `credit` and `stop` frames.
struct StreamUser {
    connection: Arc<Connection>,
    id: u64,
}

impl StreamCarrier for StreamUser {
    fn on_taken(&self, charge: u32) {
        let streams = &self.connection.streams;
        streams.change(self.id, |entry| entry.charged = entry.charged.saturating_sub(charge));
        self.connection.outbox.push(Frame::Credit { id: self.id, charge });
    }

    fn on_dropped(&self) {
        let mut is_news = false;
        self.connection.streams.change(self.id, |entry| {
            is_news = entry.incoming.take().is_some();
        });
        if is_news {
            self.connection.outbox.push(Frame::Stop { id: self.id });
        }
    }
}
