//! Calls to an application's own services. `breccia-build` generates clients from these types.

mod watch;

use std::marker::PhantomData;

use breccia_api::REQUEST_ID_METADATA;
use breccia_types::Trace;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::call::{Attempts, Call as Sending, send_multiplexed, send_until_answered};
use crate::client::Client;
use crate::error::Error;
use crate::node::Node;
use crate::request::{Caller, Operation, ReadOperation, Request, WriteOperation};
use crate::retry::{Repetition, broken_off};

pub use breccia_ring::partition::{Partition, PartitionError};
pub use breccia_types::Slot;

/// Calls a method with a request `Q`, or with a sequence of requests, and returns a reply `A`. `K`
/// is the kind of method, such as [`Reads`] or [`Writes`].
#[derive(Debug, Clone)]
pub struct Call<Q, A, K> {
    path: &'static str,
    slot: Option<Slot>,
    request: Q,
    types: PhantomData<fn(K) -> A>,
}

/// Marks a method that reads rows.
#[derive(Debug, Clone, Copy)]
pub struct Reads;
/// Marks a method that reads rows and returns a stream of replies. The stream ends after an error.
#[derive(Debug, Clone, Copy)]
pub struct ReadsEach;
/// Marks a watch, which returns the reply of a read method and then each change to it.
///
/// The stream may skip states, but never returns to an older one. If its node fails, it continues
/// on another node. It ends after an error: the read method's own, or one that outlasts the
/// request's deadline, which applies to each attempt to connect rather than to the whole stream.
#[derive(Debug, Clone, Copy)]
pub struct Watches;
/// Marks a method that writes rows.
#[derive(Debug, Clone, Copy)]
pub struct Writes;
/// Marks a method that writes rows and takes a stream of requests.
#[derive(Debug, Clone, Copy)]
pub struct WritesEach;
/// Marks a method that has no rows of its own. A call is retried only if it had no effect.
///
/// Of these methods, only a `here` method uses a [request id](Request::request_id), and there is
/// none by default. If the application repeats the call with the same id, the writes that the
/// method has made are not applied again.
#[derive(Debug, Clone, Copy)]
pub struct Asks;
/// Marks a method that has no rows of its own and is always safe to retry.
#[derive(Debug, Clone, Copy)]
pub struct Repeats;

/// Returns the slot of a request, or `None` if the request has no valid key. The node then reports
/// the error.
#[must_use]
pub fn slot<Q>(request: &Q, key: impl Fn(&Q) -> Result<Partition, PartitionError>) -> Option<Slot> {
    key(request).ok().map(|partition| partition.slot())
}

impl<Q, A, K> Call<Q, A, K> {
    /// Creates a call to `/package.Service/Method`. Without a slot, the call goes to any node.
    pub fn new(
        client: &Client,
        path: &'static str,
        slot: Option<Slot>,
        request: Q,
    ) -> Request<Self> {
        client.request(Self { path, slot, request, types: PhantomData })
    }
}

impl<Q, A, K> Request<Call<Q, A, K>> {
    /// Makes the call part of a trace, together with the sends, timers and effects that it causes.
    pub const fn trace(mut self, trace: Trace) -> Self {
        self.caller.trace = Some(trace);
        self
    }
}

impl<Q, A> ReadOperation for Call<Q, A, Reads> {}
impl<Q, A> ReadOperation for Call<Q, A, ReadsEach> {}
impl<Q, A> WriteOperation for Call<Q, A, Writes> {}
impl<Q, A> WriteOperation for Call<Q, A, WritesEach> {}
impl<Q, A> WriteOperation for Call<Q, A, Asks> {}

/// Marks a method that has no rows of its own and makes an idempotent change, so that a retry has
/// no further effect.
#[derive(Debug, Clone, Copy)]
pub struct Sets;

/// A kind of method that has one request and one reply.
pub trait Kind: Send + 'static {
    #[doc(hidden)]
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending;
}

impl Kind for Reads {
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending {
        caller.reading(slot)
    }
}

impl Kind for Writes {
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending {
        caller.writing_by_name(slot)
    }
}

impl Kind for Asks {
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending {
        let call = caller.asking(slot, Repetition::Harmful);
        let name = caller.request_id.and_then(|id| id.to_string().parse().ok());
        Sending { metadata: name.map(|name| (REQUEST_ID_METADATA, name)), ..call }
    }
}

impl Kind for Repeats {
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending {
        caller.asking(slot, Repetition::Harmless)
    }
}

impl Kind for Sets {
    fn sending(caller: &Caller, slot: Option<Slot>) -> Sending {
        caller.asking(slot, Repetition::Recognised { request_id: None })
    }
}

impl<Q, A, K: Kind> Operation for Call<Q, A, K>
where
    Q: Message + Clone + 'static,
    A: Message + Default + 'static,
{
    type Answer = A;

    async fn run(self, caller: Caller) -> Result<A, Error> {
        let path = self.path;
        let sending = K::sending(&caller, self.slot);
        // Methods without a key can run for a long time, and only a unary call can be canceled.
        if self.slot.is_some() {
            return send_multiplexed(&caller.cluster, &sending, path, self.request).await;
        }
        let send = |node: Node, request| async move { node.unary(path, request).await };
        send_until_answered(&caller.cluster, &sending, self.request, send).await
    }
}

impl<I, Q, A> Operation for Call<I, A, WritesEach>
where
    I: IntoIterator<Item = Q> + Clone + Send + 'static,
    I::IntoIter: Send,
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    type Answer = A;

    async fn run(self, caller: Caller) -> Result<A, Error> {
        let path = self.path;
        let send = |node: Node, requests: tonic::Request<I>| async move {
            let codec = ProstCodec::<Q, A>::default();
            let requests = requests.map(stream::iter);
            let path = PathAndQuery::from_static(path);
            node.any().await?.client_streaming(requests, path, codec).await
        };
        let sending = caller.writing_by_name(self.slot);
        send_until_answered(&caller.cluster, &sending, self.request, send).await
    }
}

impl<Q, A> Operation for Call<Q, A, ReadsEach>
where
    Q: Message + Clone + 'static,
    A: Message + Default + 'static,
{
    type Answer = BoxStream<'static, Result<A, Error>>;

    async fn run(self, caller: Caller) -> Result<Self::Answer, Error> {
        let call = caller.reading(self.slot);
        let mut attempts = Attempts::new(&caller.cluster, &call);
        loop {
            let node = attempts.node()?;
            // No deadline is sent, because a node would apply it to the whole stream.
            let request = call.request(self.request.clone());
            let beginning = async {
                let codec = ProstCodec::<Q, A>::default();
                let path = PathAndQuery::from_static(self.path);
                node.any().await?.server_streaming(request, path, codec).await
            };
            match attempts.within(&node, beginning).await {
                Ok(replies) => return Ok(replies.into_inner().map_err(broken_off).boxed()),
                Err(failure) => attempts.failed(&node, failure).await?,
            }
        }
    }
}
