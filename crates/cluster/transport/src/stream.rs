//! The two ends of a stream, independent of the transport that carries it.
//!
//! A sender may be ahead of its receiver by [`STREAM_WINDOW_BYTES`] or [`STREAM_WINDOW_MESSAGES`],
//! whichever is reached first. One window enforces both limits: every message is charged its
//! length, but at least a 64th of the window, and sending waits until the charge fits in the
//! window. The receiver returns credit in steps of a quarter of the window, so that small messages
//! do not each need a response. No message is therefore charged more than the other three quarters,
//! or it might wait forever.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc};

use crate::transport::TransportError;

/// How far a sender may be ahead of its receiver, in bytes; one message may exceed it.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// How far a sender may be ahead of its receiver, in messages.
pub const STREAM_WINDOW_MESSAGES: u32 = 64;
/// The credit that a receiver accumulates before it returns it to the sender, in bytes.
const CREDIT_STEP: u32 = STREAM_WINDOW_BYTES / 4;

const _: () = assert!(STREAM_WINDOW_BYTES.is_multiple_of(STREAM_WINDOW_MESSAGES));
const _: () = assert!(CREDIT_STEP >= STREAM_WINDOW_BYTES / STREAM_WINDOW_MESSAGES);

/// Both directions of a stream.
#[derive(Debug)]
pub struct Duplex {
    /// Sends messages to the peer.
    pub sender: MessageSender,
    /// Receives messages from the peer.
    pub receiver: MessageReceiver,
}

/// The sending half of a stream. Dropping it tells the peer that no more messages will follow.
#[derive(Debug, Clone)]
pub struct MessageSender {
    messages: mpsc::Sender<Bytes>,
    /// The flow-control window. If `None`, only the capacity of the channel limits the sender.
    window: Option<Arc<Semaphore>>,
}

/// The receiving half of a stream, which yields messages in the order in which they were sent.
/// Dropping it tells the peer to stop sending.
#[derive(Debug)]
pub struct MessageReceiver {
    messages: mpsc::Receiver<Result<Bytes, TransportError>>,
    receipts: Option<PendingCredit>,
}

/// The peer closed the stream, or the stream was lost. Sent messages may not have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub struct StreamClosed;

/// Creates the channels between a stream's user and the transport that carries it. Returns the
/// user's duplex, the channel from which the transport takes outgoing messages, and the channel
/// into which it puts incoming messages. At most `window` messages wait in each direction.
#[must_use]
pub fn duplex(
    window: usize,
) -> (Duplex, mpsc::Receiver<Bytes>, mpsc::Sender<Result<Bytes, TransportError>>) {
    let (messages, outgoing) = mpsc::channel(window);
    let (incoming, receiver) = mpsc::channel(window);
    (
        Duplex {
            sender: MessageSender { messages, window: None },
            receiver: MessageReceiver { messages: receiver, receipts: None },
        },
        outgoing,
        incoming,
    )
}

impl MessageSender {
    /// Sends a message as soon as it fits in the stream's window. Cancel-safe: if the future is
    /// dropped before it completes, nothing was sent.
    ///
    /// # Errors
    /// [`StreamClosed`].
    pub async fn send(&self, message: Bytes) -> Result<(), StreamClosed> {
        let Some(window) = &self.window else {
            return self.messages.send(message).await.map_err(|_| StreamClosed);
        };
        let room = window.acquire_many(charge(message.len())).await.map_err(|_| StreamClosed)?;
        // The channel has capacity for every message that the window admits.
        self.messages.try_send(message).map_err(|_| StreamClosed)?;
        room.forget();
        Ok(())
    }
}

impl MessageReceiver {
    /// Returns the next message, or `None` when the peer has finished sending. Cancel-safe.
    ///
    /// # Errors
    /// [`TransportError`] if the stream was lost. No messages follow an error.
    pub async fn receive(&mut self) -> Option<Result<Bytes, TransportError>> {
        let message = self.messages.recv().await;
        if let (Some(Ok(message)), Some(receipts)) = (&message, &mut self.receipts) {
            receipts.on_taken(charge(message.len()));
        }
        message
    }
}

impl Drop for MessageReceiver {
    fn drop(&mut self) {
        if let Some(receipts) = &self.receipts {
            receipts.carrier.on_dropped();
        }
    }
}

/// The part of the window that a message uses, in bytes.
pub(crate) fn charge(bytes: usize) -> u32 {
    u32::try_from(bytes)
        .unwrap_or(u32::MAX)
        .clamp(STREAM_WINDOW_BYTES / STREAM_WINDOW_MESSAGES, STREAM_WINDOW_BYTES - CREDIT_STEP)
}

/// Notifies the transport of events at a stream's receiver.
pub(crate) trait StreamCarrier: Send + Sync {
    /// Called when messages have been received, to return their charges to the sender.
    fn on_taken(&self, charge: u32);
    /// Called when the receiver is dropped.
    fn on_dropped(&self);
}

/// Accumulates credit before it is returned to the sender.
struct PendingCredit {
    carrier: Arc<dyn StreamCarrier>,
    gathered: u32,
}

impl PendingCredit {
    fn on_taken(&mut self, charge: u32) {
        self.gathered = self.gathered.saturating_add(charge);
        if self.gathered >= CREDIT_STEP {
            self.carrier.on_taken(std::mem::take(&mut self.gathered));
        }
    }
}

impl fmt::Debug for PendingCredit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCredit").field("gathered", &self.gathered).finish_non_exhaustive()
    }
}

/// The transport's ends of the channels of a [`Duplex`].
pub(crate) struct StreamEnds {
    /// Messages to be sent to the peer.
    pub(crate) outgoing: mpsc::Receiver<Bytes>,
    /// The destination of messages from the peer. Has capacity for a whole window and one error.
    pub(crate) incoming: mpsc::Sender<Result<Bytes, TransportError>>,
    /// The window for messages to the peer, in bytes of charge. Closed together with the stream.
    pub(crate) window: Arc<Semaphore>,
}

/// Creates a flow-controlled [`Duplex`] and the transport's ends of it.
pub(crate) fn windowed(carrier: Arc<dyn StreamCarrier>) -> (Duplex, StreamEnds) {
    let messages_max = STREAM_WINDOW_MESSAGES as usize;
    let window = Arc::new(Semaphore::new(STREAM_WINDOW_BYTES as usize));
    let (messages, outgoing) = mpsc::channel(messages_max);
    let (incoming, receiver) = mpsc::channel(messages_max + 1);
    let duplex = Duplex {
        sender: MessageSender { messages, window: Some(Arc::clone(&window)) },
        receiver: MessageReceiver {
            messages: receiver,
            receipts: Some(PendingCredit { carrier, gathered: 0 }),
        },
    };
    (duplex, StreamEnds { outgoing, incoming, window })
}
