//! Carries messages and wake-ups to the Redis clients of other nodes.
//!
//! At most one call to each node is in flight, and it carries all requests that have accumulated.
//! Requests therefore arrive in order. They are not retried, so each arrives at most once.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use breccia_redis::messages::{Hub, Peers};
use breccia_transport::{Call, Duplex, Handler, Method, Peer, Refusal, Transport};
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::StringReply;
use breccia_types::wire::{Reader, Writer};
use breccia_types::{NodeId, RequestError};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all, ready};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::node::Node;

/// The transport method. The request and the response are each a list of the hub's messages.
pub(crate) const METHOD: Method = Method(0x42);

/// How long a client waits for the responses of other nodes.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// The time limit for one call.
const CALL_WITHIN: Duration = Duration::from_secs(3);
/// The pause after a failed call.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// The size at which a call takes no more requests, in bytes.
const CALL_BYTES_MAX: usize = 4 << 20;
/// The size of the requests that may wait for one node, in bytes. Further ones are dropped.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The memory that a waiting request takes apart from its content, in bytes.
const REQUEST_BYTES: usize = 128;

/// The hub of this node, and the requests that wait for other nodes.
#[derive(Default)]
pub(crate) struct Messenger {
    pub(super) hub: Arc<Hub>,
    queues: Mutex<BTreeMap<NodeId, Queue>>,
    /// The sorted sets whose rank indexes this node is building.
    pub(super) ranking: Mutex<HashSet<(Database, Bytes)>>,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<(Bytes, oneshot::Sender<Bytes>)>,
    bytes: usize,
    /// Whether a task is sending the requests.
    is_sending: bool,
    /// Whether the last call failed. Clients do not wait for such a node.
    is_failing: bool,
}

impl Peers for Node {
    fn ask(&self, request: Bytes) -> BoxFuture<'static, Vec<Bytes>> {
        let shared = &self.inner.shared;
        let state = shared.view.present();
        let others = state.iter().flat_map(|it| it.members.keys()).filter(|id| **id != shared.id);
        let send = |to: &NodeId| shared.messenger.send(&shared.transport, *to, request.clone());
        let responses: Vec<_> = others.filter_map(send).collect();
        let waiting = async {
            let in_time = responses.into_iter().map(|it| tokio::time::timeout(ANSWERED_WITHIN, it));
            join_all(in_time).await.into_iter().flatten().flatten().collect()
        };
        waiting.boxed()
    }

    fn build_ranks(&self, database: Database, key: Bytes) {
        super::upkeep::build_ranks(self, database, key);
    }

    fn read(&self, list: CommandList) -> BoxFuture<'static, Result<StringReply, RequestError>> {
        let node = Self::of(Arc::clone(&self.inner));
        async move { node.redis().read_commands(list).await }.boxed()
    }
}

impl Messenger {
    /// Queues a request for a node. Returns the receiver of the response if it is worth waiting for.
    fn send(
        self: &Arc<Self>,
        transport: &Arc<dyn Transport>,
        to: NodeId,
        request: Bytes,
    ) -> Option<oneshot::Receiver<Bytes>> {
        let mut queues = self.queues.lock();
        let queue =
            Some(queues.entry(to).or_default()).filter(|it| it.bytes < WAITING_BYTES_MAX)?;
        let (sender, receiver) = oneshot::channel();
        queue.bytes += request.len() + REQUEST_BYTES;
        queue.requests.push_back((request, sender));
        if !std::mem::replace(&mut queue.is_sending, true) {
            tokio::spawn(Arc::clone(self).drain(Arc::clone(transport), to));
        }
        (!queue.is_failing).then_some(receiver)
    }

    /// Sends the requests for a node until none is left.
    async fn drain(self: Arc<Self>, transport: Arc<dyn Transport>, to: NodeId) {
        while let Some((requests, senders)) = self.take_call(to) {
            let call = Call { method: METHOD, body: encode(&requests), timeout: CALL_WITHIN };
            let response = transport.call(to, call).await;
            self.queues.lock().entry(to).or_default().is_failing = response.is_err();
            match response {
                Ok(body) => {
                    senders.into_iter().zip(decode(body)).for_each(|(to, it)| drop(to.send(it)))
                }
                Err(error) => {
                    tracing::debug!(node = %to, %error, "cannot pass on Redis messages");
                    drop(senders);
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Removes the requests for the next call to a node, and the senders of their responses.
    fn take_call(&self, to: NodeId) -> Option<(Vec<Bytes>, Vec<oneshot::Sender<Bytes>>)> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&to)?;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = queue
            .requests
            .pop_front_if(|(request, _)| bytes == 0 || bytes + request.len() < CALL_BYTES_MAX)
        {
            bytes += next.0.len() + REQUEST_BYTES;
            taken.push(next);
        }
        queue.bytes -= bytes;
        queue.is_sending = !taken.is_empty();
        queue.is_sending.then(|| taken.into_iter().unzip())
    }
}

impl Handler for Messenger {
    fn on_call(
        &self,
        _: Peer,
        _: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let responses: Vec<_> = decode(body).into_iter().map(|it| self.hub.answer(it)).collect();
        ready(Ok(encode(&responses))).boxed()
    }

    fn on_open(&self, _: Peer, _: Method, _: Bytes, _: Duplex) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

fn encode(messages: &[Bytes]) -> Bytes {
    let mut body = Vec::new();
    Writer::new(&mut body).put_many(messages, |to, message| to.put_bytes(message));
    body.into()
}

fn decode(body: Bytes) -> Vec<Bytes> {
    Reader::new(body).take_many(1, Reader::take_bytes).unwrap_or_default()
}
