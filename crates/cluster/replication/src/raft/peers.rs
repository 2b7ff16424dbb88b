//! Outgoing message streams from this node's replicas to those on other nodes.
//!
//! All shards share one stream to each node, plus a second one for long messages, which would
//! otherwise delay every shard's heartbeats. Messages that accumulate while a frame is being sent
//! go into the next frame, so the cost per message falls as the load rises.
//!
//! Messages that cannot be sent are dropped, and Raft sends them again. Raft would detect the loss
//! of a long message late, so it is notified when one is dropped. An unreachable node is retried
//! with exponential backoff, and costs nothing between attempts.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use breccia_raft::{LONG_MESSAGE_BYTES, LogEntry, Message};
use breccia_resources::tasks::TaskMonitor;
use breccia_transport::{Duplex, Lane, Open, Transport};
use breccia_types::{NodeClock, NodeId, ReplicaId, ShardId};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::freshness::{FreshnessProof, ReplicaStamp};
use super::receive::PeerReceiver;
use super::wire::{self, MessageAddress};

/// The pauses between attempts to reach a node.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(Duration::from_secs(1))
    .without_max_times();
/// Timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes of messages after which a frame is closed.
const FRAME_BYTES: usize = 512 << 10;
/// Bytes that may be queued for a node before messages are dropped. A single message may exceed
/// this limit. Long messages are not counted: there is at most one per shard, and its entries are
/// in memory anyway.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// Estimated size of a message without its entries.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A Raft message with its address and the data from which replicas determine their staleness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerMessage {
    pub(crate) shard: ShardId,
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    pub(crate) message: Message,
    pub(crate) proof: Option<FreshnessProof>,
    pub(crate) stamp: ReplicaStamp,
}

/// The outgoing message queues for all other nodes.
pub(crate) struct Peers {
    transport: Arc<dyn Transport>,
    clock: Arc<NodeClock>,
    runtime: Handle,
    monitor: TaskMonitor,
    /// Notified when messages to a node may have been lost.
    receiver: OnceLock<Weak<PeerReceiver>>,
    queues: Mutex<BTreeMap<(NodeId, IsLong), Arc<PeerQueue>>>,
}

type IsLong = bool;

/// The outgoing queue of one stream to one node.
#[derive(Default)]
struct PeerQueue {
    waiting: Mutex<PendingMessages>,
    arrived: Notify,
}

#[derive(Default)]
struct PendingMessages {
    messages: Vec<PeerMessage>,
    bytes: usize,
    /// Whether the node is currently unreachable.
    is_down: bool,
    is_closed: bool,
}

impl PeerMessage {
    pub(crate) fn bytes(&self) -> usize {
        let entries = match &self.message {
            Message::Append(append) => append.entries.iter().map(LogEntry::bytes).sum(),
            _ => 0,
        };
        MESSAGE_OVERHEAD_BYTES + entries
    }

    /// Whether this message uses the stream for long messages.
    pub(crate) fn is_long(&self) -> bool {
        self.bytes() > LONG_MESSAGE_BYTES
    }

    pub(crate) const fn address(&self) -> MessageAddress {
        MessageAddress { shard: self.shard, from: self.from, to: self.to }
    }
}

impl Peers {
    /// Creates the set without any queues. Must be called within the runtime that will run the
    /// sender tasks.
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        clock: Arc<NodeClock>,
        monitor: TaskMonitor,
    ) -> Self {
        let (receiver, queues) = (OnceLock::new(), Mutex::default());
        Self { transport, clock, runtime: Handle::current(), monitor, receiver, queues }
    }

    /// Sets the receiver to notify when messages may have been lost.
    pub(crate) fn report_to(&self, receiver: &Arc<PeerReceiver>) {
        // A second call would pass the same receiver.
        let _ = self.receiver.set(Arc::downgrade(receiver));
    }

    /// The transport that carries the streams.
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        Arc::clone(&self.transport)
    }

    /// Sends a message, or drops it.
    pub(crate) fn send(&self, node: NodeId, message: PeerMessage) {
        self.queue(node, false).push(message);
    }

    /// Sends a long message, or drops it. A message that is needed for a majority goes to the front
    /// of the queue.
    pub(crate) fn send_long(&self, node: NodeId, message: PeerMessage, is_needed: bool) {
        self.queue(node, true).push_long(message, is_needed);
    }

    fn queue(&self, node: NodeId, is_long: IsLong) -> Arc<PeerQueue> {
        let mut queues = self.queues.lock();
        let queue = queues.entry((node, is_long)).or_insert_with(|| {
            let queue = Arc::new(PeerQueue::default());
            let sending = PeerSender::new(self, node, is_long, &queue).run();
            self.runtime.spawn(self.monitor.watch("raft-sender", sending));
            queue
        });
        Arc::clone(queue)
    }

    /// Closes all queues.
    pub(crate) fn close(&self) {
        for queue in self.queues.lock().values() {
            queue.waiting.lock().is_closed = true;
            queue.arrived.notify_one();
        }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.close();
    }
}

impl PeerQueue {
    fn push(&self, message: PeerMessage) {
        let bytes = message.bytes();
        let mut waiting = self.waiting.lock();
        let is_full = waiting.bytes > 0 && waiting.bytes + bytes > WAITING_BYTES_MAX;
        if waiting.is_down || waiting.is_closed || is_full {
            return;
        }
        let was_empty = waiting.messages.is_empty();
        waiting.bytes += bytes;
        waiting.messages.push(message);
        drop(waiting);
        if was_empty {
            self.arrived.notify_one();
        }
    }

    /// Queues a long message. It replaces any queued message for the same replica, which Raft has
    /// already given up on.
    fn push_long(&self, message: PeerMessage, is_needed: bool) {
        let mut waiting = self.waiting.lock();
        if waiting.is_down || waiting.is_closed {
            return;
        }
        let place = waiting.messages.iter().position(|waits| waits.address() == message.address());
        if let Some(place) = place {
            waiting.messages.remove(place);
        }
        let at = if is_needed { 0 } else { place.unwrap_or(waiting.messages.len()) };
        waiting.messages.insert(at, message);
        waiting.bytes = waiting.messages.iter().map(PeerMessage::bytes).sum();
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Waits until a message is queued. Returns `false` if the queue is closed.
    async fn arrived(&self) -> bool {
        loop {
            {
                let waiting = self.waiting.lock();
                if waiting.is_closed {
                    return false;
                }
                if !waiting.messages.is_empty() {
                    return true;
                }
            }
            // A notification that arrived since the check above is stored for this wait.
            self.arrived.notified().await;
        }
    }

    /// Takes the messages for the next frame.
    fn take(&self) -> Vec<PeerMessage> {
        let mut waiting = self.waiting.lock();
        let mut bytes = 0;
        let fits = waiting.messages.iter().take_while(|message| {
            let fits = bytes < FRAME_BYTES;
            bytes += message.bytes();
            fits
        });
        let count = fits.count();
        let taken: Vec<_> = waiting.messages.drain(..count).collect();
        let left = waiting.bytes.saturating_sub(taken.iter().map(PeerMessage::bytes).sum());
        waiting.bytes = left;
        taken
    }

    /// Drops the queued messages, and all that arrive during `pause`.
    async fn back_off(&self, pause: Duration) {
        let set = |is_down: bool| {
            let mut waiting = self.waiting.lock();
            let is_closed = waiting.is_closed;
            *waiting = PendingMessages { is_down, is_closed, ..PendingMessages::default() };
        };
        set(true);
        tokio::time::sleep(pause).await;
        set(false);
    }
}

/// The task that sends the messages of one queue to its node.
struct PeerSender {
    transport: Arc<dyn Transport>,
    clock: Arc<NodeClock>,
    receiver: Option<Weak<PeerReceiver>>,
    node: NodeId,
    lane: Lane,
    queue: Arc<PeerQueue>,
}

impl PeerSender {
    fn new(peers: &Peers, node: NodeId, is_long: bool, queue: &Arc<PeerQueue>) -> Self {
        Self {
            transport: Arc::clone(&peers.transport),
            clock: Arc::clone(&peers.clock),
            receiver: peers.receiver.get().cloned(),
            node,
            lane: if is_long { Lane::Bulk } else { Lane::Control },
            queue: Arc::clone(queue),
        }
    }

    async fn run(self) {
        let mut pauses = PAUSES.build();
        while self.queue.arrived().await {
            let open = Open { method: wire::MESSAGES, header: Bytes::new(), lane: self.lane };
            let opening = self.transport.open(self.node, open);
            match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
                Ok(Ok(duplex)) => {
                    pauses = PAUSES.build();
                    if self.lane == Lane::Control {
                        self.report_loss();
                    }
                    self.send_frames(duplex).await;
                }
                Ok(Err(error)) => {
                    tracing::debug!(node = %self.node, %error, "cannot reach the node")
                }
                Err(_) => tracing::debug!(node = %self.node, "timed out connecting to the node"),
            }
            self.queue.back_off(pauses.next().unwrap_or_default()).await;
            // The loss of short messages is detected quickly, and resending them now would only
            // lose them again.
            if self.lane == Lane::Bulk {
                self.report_loss();
            }
        }
    }

    /// Notifies the replicas that their messages to the node may have been lost.
    fn report_loss(&self) {
        if let Some(receiver) = self.receiver.as_ref().and_then(Weak::upgrade) {
            receiver.on_lost(self.node);
        }
    }

    /// Sends frames until the stream breaks or the queue is closed.
    async fn send_frames(&self, duplex: Duplex) {
        let Duplex { sender, mut receiver } = duplex;
        loop {
            tokio::select! {
                // The other node never sends on this stream, so any result means that it is broken.
                _ = receiver.receive() => return,
                is_open = self.queue.arrived() => if !is_open {
                    return;
                }
            }
            let messages = self.queue.take();
            let mut frame = wire::encode_frame(&messages);
            // The successor's timestamps must follow every horizon that this node has reported.
            if messages.iter().any(|it| matches!(it.message, Message::TakeOver { .. })) {
                frame = self.clock.stamp(frame);
            }
            if sender.send(frame).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_raft::Ballot;

    use super::*;

    #[test]
    fn a_long_message_that_is_needed_for_a_majority_goes_before_all_others() {
        let queue = PeerQueue::default();
        for (shard, is_needed, expected) in [
            (1, false, &[1_u32][..]),
            (2, false, &[1, 2]),
            (3, true, &[3, 1, 2]),
            // In the place of the last one to the same replica.
            (1, false, &[3, 1, 2]),
            (2, true, &[2, 3, 1]),
        ] {
            let replica = ReplicaId::new(1);
            let message = PeerMessage {
                shard: ShardId::new(shard),
                from: replica,
                to: replica,
                message: Message::TakeOver { ballot: Ballot::new(1, replica) },
                proof: None,
                stamp: ReplicaStamp::default(),
            };
            queue.push_long(message, is_needed);
            let waiting = queue.waiting.lock();
            let order: Vec<_> =
                waiting.messages.iter().map(|message| message.shard.get()).collect();
            assert_eq!(order, expected, "{shard} {is_needed}");
        }
    }
}
