//! The calls and streams that this node is serving for a connection's peer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::transport::{Access, Handler, Method, Refusal};

use super::connection::Connection;
use super::frame::{Frame, Verdict};
use super::handshake::Standing;
use super::limits::{
    CALL_BYTES_CHARGED_MIN, CALL_BYTES_PER_PEER_MAX, FRAME_BODY_BYTES_MAX,
    REPLY_BYTES_UNCOUNTED_MAX, REPLY_BYTES_WAITING_MAX, STREAMS_PER_CONNECTION_MAX,
};
use super::streams::ProtocolViolation;

pub(crate) struct ServedRequests {
    /// `None` once the connection is closed.
    running: Mutex<Option<HashMap<u64, AbortHandle>>>,
    /// The remaining capacity for the bodies of calls, in bytes.
    room: Arc<Semaphore>,
    /// The remaining capacity for large replies that are waiting to be queued, in bytes.
    reply_room: Semaphore,
}

/// The charge of a call against its peer's budget, in bytes.
pub(crate) fn call_charge(body_bytes: usize) -> u32 {
    u32::try_from(body_bytes.max(CALL_BYTES_CHARGED_MIN)).unwrap_or(u32::MAX)
}

impl Default for ServedRequests {
    fn default() -> Self {
        Self {
            running: Mutex::new(Some(HashMap::new())),
            room: Arc::new(Semaphore::new(CALL_BYTES_PER_PEER_MAX)),
            reply_room: Semaphore::new(REPLY_BYTES_WAITING_MAX),
        }
    }
}

impl ServedRequests {
    /// Stops serving a call that the peer has canceled.
    pub(crate) fn drop_call(&self, id: u64) {
        if let Some(task) = self.remove(id) {
            task.abort();
        }
    }

    /// Stops serving all calls and streams, and prevents new ones from starting.
    pub(crate) fn drop_all(&self) {
        let running = self.running.lock().take();
        for task in running.into_iter().flat_map(HashMap::into_values) {
            task.abort();
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.running.lock().as_ref().map_or(0, HashMap::len)
    }

    fn spawn(&self, id: u64, task: impl Future<Output = ()> + Send + 'static) {
        let mut running = self.running.lock();
        // Spawn under the lock, so that the task cannot finish before it is registered.
        if let Some(running) = running.as_mut() {
            running.insert(id, tokio::spawn(task).abort_handle());
        }
    }

    fn remove(&self, id: u64) -> Option<AbortHandle> {
        self.running.lock().as_mut()?.remove(&id)
    }
}

impl Connection {
    pub(crate) fn on_call(
        self: &Arc<Self>,
        id: u64,
        handler: &Arc<dyn Handler>,
        method: Method,
        (body, timeout): (Bytes, Duration),
    ) {
        self.metrics().calls_received.increment();
        let refuse = |verdict| self.outbox.push(Frame::Reply { id, verdict, body: Bytes::new() });
        if let Err(verdict) = self.admit(handler.as_ref(), method) {
            return refuse(verdict);
        }
        let room = Arc::clone(&self.served.room).try_acquire_many_owned(call_charge(body.len()));
        let Ok(room) = room else { return refuse(Verdict::Busy) };
        let (connection, handler) = (Arc::clone(self), Arc::clone(handler));
        let working = self.working();
        self.served.spawn(id, async move {
            let _working = working;
            // Created inside the task: a runtime that is shutting down drops the task during
            // `spawn`, which holds the lock that the guard's destructor takes.
            let unanswered = UnansweredCallGuard { connection: Arc::clone(&connection), id };
            let answering = async {
                let reply = handler.on_call(connection.peer, method, body).await;
                connection.reply(id, reply).await;
                drop(room);
            };
            // After the timeout the caller is no longer waiting, so no reply is sent.
            if tokio::time::timeout(timeout, answering).await.is_err() {
                connection.served.remove(id);
            }
            drop(unanswered);
        });
    }

    async fn reply(&self, id: u64, reply: Result<Bytes, Refusal>) {
        let (verdict, body) = match reply {
            Ok(body) => (Verdict::Done, body),
            Err(Refusal(body)) => (Verdict::Refused, body),
        };
        let (mut verdict, mut body) = if body.len() > FRAME_BODY_BYTES_MAX {
            (Verdict::TooLarge, Bytes::new())
        } else {
            (verdict, body)
        };
        let mut waiting = None;
        if body.len() > REPLY_BYTES_UNCOUNTED_MAX {
            let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
            waiting = self.served.reply_room.try_acquire_many(bytes).ok();
            if waiting.is_none() {
                // The caller sees an unknown outcome, and retries if the call was a read.
                (verdict, body) = (Verdict::Failed, Bytes::new());
            }
        }
        if let Some(room) = self.outbox.room(body.len()).await
            && self.served.remove(id).is_some()
        {
            self.outbox.push_into(room, Frame::Reply { id, verdict, body });
        }
        drop(waiting);
    }

    pub(crate) fn on_open(
        self: &Arc<Self>,
        id: u64,
        handler: &Arc<dyn Handler>,
        method: Method,
        header: Bytes,
    ) -> Result<(), ProtocolViolation> {
        let admitted = self.admit(handler.as_ref(), method).and_then(|()| {
            let is_full = self.streams.count() >= STREAMS_PER_CONNECTION_MAX;
            if is_full { Err(Verdict::Busy) } else { Ok(()) }
        });
        if let Err(verdict) = admitted {
            self.outbox.push(Frame::Reset { id, verdict });
            return Ok(());
        }
        let duplex = self.accept_stream(id, method)?;
        let (connection, handler) = (Arc::clone(self), Arc::clone(handler));
        self.served.spawn(id, async move {
            // The guard is dropped even if the handler panics or is aborted.
            let ended = StreamTaskGuard { connection, id };
            handler.on_open(ended.connection.peer, method, header, duplex).await;
        });
        Ok(())
    }

    fn admit(&self, handler: &dyn Handler, method: Method) -> Result<(), Verdict> {
        if self.is_closing() {
            return Err(Verdict::Closing);
        }
        match (handler.access(method), self.standing) {
            (Access::Nobody, _) => Err(Verdict::NotServed),
            (Access::Guests, _) if self.evidence.is_private => Ok(()),
            (Access::Guests, _) => Err(Verdict::NotAMember),
            // A peer without a certificate was admitted only to present a join token.
            _ if self.evidence.is_private && self.evidence.chain.is_empty() => {
                Err(Verdict::NotAMember)
            }
            (Access::Members, Standing::Strangers) => Err(Verdict::NotAMember),
            (Access::Members, Standing::Members) | (Access::Anyone, _) => Ok(()),
        }
    }
}

/// Replies with `Failed` when dropped, if the handler panicked before it replied.
struct UnansweredCallGuard {
    connection: Arc<Connection>,
    id: u64,
}

impl Drop for UnansweredCallGuard {
    fn drop(&mut self) {
        let Self { connection, id } = self;
        if connection.served.remove(*id).is_some() {
            let failed = Frame::Reply { id: *id, verdict: Verdict::Failed, body: Bytes::new() };
            connection.outbox.push(failed);
        }
    }
}

/// Unregisters a stream's task when dropped.
struct StreamTaskGuard {
    connection: Arc<Connection>,
    id: u64,
}

impl Drop for StreamTaskGuard {
    fn drop(&mut self) {
        self.connection.served.remove(self.id);
    }
}
