//! Watches, which continue on another node if their node fails.

use std::time::Duration;

use breccia_types::{Actor, Slot};
use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::{Call, Watches};
use crate::call::Attempts;
use crate::error::Error;
use crate::failure::Failure;
use crate::node::{Node, WatchPlace};
use crate::request::{Caller, Operation};
use crate::retry::broken_off;

/// The longest delay before a watch reconnects. The delay is random, so that the watches of a
/// failed node do not all arrive at once.
const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(250);

/// The request of a watch, which is sent again to reconnect.
struct Watch<Q> {
    caller: Caller,
    path: &'static str,
    slot: Option<Slot>,
    request: Q,
}

/// The stream of a watch from one node.
struct Opened<A> {
    node: Node,
    replies: Streaming<A>,
    _place: WatchPlace,
}

impl<Q, A> Operation for Call<Q, A, Watches>
where
    Q: Message + Clone + 'static,
    A: Message + Default + Clone + PartialEq + 'static,
{
    type Answer = BoxStream<'static, Result<A, Error>>;

    async fn run(self, caller: Caller) -> Result<Self::Answer, Error> {
        let watch = Watch { caller, path: self.path, slot: self.slot, request: self.request };
        let (opened, first) = watch.open::<A>().await?;
        let later = stream::try_unfold(
            (watch, opened, first.clone()),
            |(watch, mut opened, last)| async move {
                let reply = watch.next(&mut opened, &last).await?;
                Ok(Some((reply.clone(), (watch, opened, reply))))
            },
        );
        Ok(stream::iter([Ok(first)]).chain(later).boxed())
    }
}

impl<Q: Message + Clone + 'static> Watch<Q> {
    /// Opens the watch on a node, and returns its current reply.
    async fn open<A: Message + Default + 'static>(&self) -> Result<(Opened<A>, A), Error> {
        let call = self.caller.reading(self.slot);
        let mut attempts = Attempts::new(&self.caller.cluster, &call);
        loop {
            let node = attempts.node()?;
            // No deadline is sent, because a node would apply it to the whole stream.
            let request = call.request(self.request.clone());
            let opening = async {
                let (mut grpc, place) = node.watching().await?;
                let (path, codec) = (PathAndQuery::from_static(self.path), ProstCodec::default());
                let mut replies = grpc.server_streaming(request, path, codec).await?.into_inner();
                let first: A = replies.message().await?.ok_or_else(ended)?;
                Ok((Opened { node: node.clone(), replies, _place: place }, first))
            };
            match attempts.within(&node, opening).await {
                Ok(opened) => return Ok(opened),
                Err(failure) => attempts.failed(&node, failure).await?,
            }
        }
    }

    /// Waits for the reply after `last`, and reconnects if necessary.
    async fn next<A>(&self, opened: &mut Opened<A>, last: &A) -> Result<A, Error>
    where
        A: Message + Default + PartialEq + 'static,
    {
        loop {
            let status = match opened.replies.message().await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => ended(),
                Err(status) => status,
            };
            let failure = Failure::of(status.clone());
            if matches!(failure, Failure::Refused { actor, .. } if actor != Actor::Retry) {
                return Err(broken_off(status));
            }
            self.caller.cluster.note(&opened.node, &failure);
            tokio::time::sleep(RECONNECT_DELAY_MAX.mul_f64(rand::random())).await;
            let (reopened, current) = self.open().await?;
            *opened = reopened;
            if current != *last {
                return Ok(current);
            }
        }
    }
}

/// A watch has no regular end, so a stream that ends is treated as a lost connection.
fn ended() -> Status {
    Status::unavailable("the node closed the watch")
}
