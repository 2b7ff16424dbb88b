//! The messages that a subscriber has not been sent yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::events::is_of_database_zero;
use super::signal::Audience;
use crate::limits::SUBSCRIBER_BACKLOG_BYTES_MAX;

/// The memory that a message takes in a mailbox apart from its content, in bytes.
const DELIVERY_BYTES: usize = 128;

/// The size of the unread messages of a node. A message counts once, however many have to read it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backlog(Arc<AtomicUsize>);

/// A part of the backlog, which is released when this is dropped.
#[derive(Debug)]
struct BacklogShare(Backlog, usize);

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn share(&self, bytes: usize) -> BacklogShare {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        BacklogShare(self.clone(), bytes)
    }
}

impl Drop for BacklogShare {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// A published message, which all its receivers share.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) audience: Audience,
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
    share: BacklogShare,
}

impl Message {
    /// Copies a message, so that it keeps no larger buffer alive.
    pub(crate) fn new(
        audience: Audience,
        channel: &[u8],
        payload: &[u8],
        backlog: &Backlog,
    ) -> Self {
        let share = backlog.share(channel.len() + payload.len());
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        Self { audience, channel, payload, share }
    }

    /// The database that the message is about, if that is the database 0 of either endpoint.
    pub(crate) fn database_zero(&self) -> Option<Database> {
        match self.audience {
            Audience::All | Audience::Shard => None,
            Audience::Readers => is_of_database_zero(&self.channel).then_some(Database::SPREAD),
            Audience::StandaloneReaders => Some(Database::STANDALONE),
            Audience::Monitors => {
                Database::named(str::from_utf8(&self.channel).ok()?).filter(|it| it.number() == 0)
            }
        }
    }
}

/// A message for one subscription.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) message: Arc<Message>,
    /// The pattern of the subscription, if it has one.
    pub(crate) pattern: Option<Bytes>,
    _share: BacklogShare,
}

impl Delivery {
    fn bytes(&self) -> usize {
        DELIVERY_BYTES + self.message.share.1
    }
}

/// The unread messages of one connection.
#[derive(Debug)]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    arrived: Notify,
    /// Closes the connection.
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Queue {
    deliveries: VecDeque<Delivery>,
    bytes: usize,
}

impl Mailbox {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { queue: Mutex::default(), arrived: Notify::new(), stop }
    }

    /// Adds a message. If the subscriber is too far behind, its connection is closed instead.
    pub(crate) fn push(&self, message: &Arc<Message>, pattern: Option<&Bytes>) {
        if self.bytes() > SUBSCRIBER_BACKLOG_BYTES_MAX {
            self.close();
        }
        let (backlog, mut queue) = (&message.share.0, self.queue.lock());
        if self.stop.is_cancelled() {
            *queue = Queue::default();
            return;
        }
        let (message, pattern) = (Arc::clone(message), pattern.cloned());
        let delivery = Delivery { message, pattern, _share: backlog.share(DELIVERY_BYTES) };
        queue.bytes += delivery.bytes();
        queue.deliveries.push_back(delivery);
        self.arrived.notify_one();
    }

    /// Closes the connection because it is too far behind, and discards its messages.
    pub(super) fn close(&self) {
        self.stop.cancel();
        let Queue { bytes, .. } = std::mem::take(&mut *self.queue.lock());
        tracing::warn!(bytes, "closing a subscriber that does not read its messages");
    }

    /// The size of the unread messages.
    pub(super) fn bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    /// Removes the oldest message.
    pub(crate) fn pop(&self) -> Option<Delivery> {
        let mut queue = self.queue.lock();
        let delivery = queue.deliveries.pop_front()?;
        queue.bytes -= delivery.bytes();
        Some(delivery)
    }

    /// The number of unread messages.
    pub(crate) fn len(&self) -> usize {
        self.queue.lock().deliveries.len()
    }

    /// Waits until there is a message. Cancel-safe.
    pub(crate) async fn filled(&self) {
        while self.len() == 0 {
            self.arrived.notified().await;
        }
    }
}
