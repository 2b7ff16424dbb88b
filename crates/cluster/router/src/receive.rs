//! Serves requests that other nodes forward to this node.

use std::pin::pin;

use breccia_activity::{Trace, trace};
use breccia_transport::{Duplex, Handler, Method, Peer, Refusal};
use breccia_types::RequestError;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::attempt::{AttemptResult, Obstacle, ShardResponse};
use crate::route::{Journey, serves};
use crate::router::{Router, RouterState, ShardRequest};
use crate::wire::{ForwardedReply, ForwardedRequest};

/// The transport method for forwarded requests.
pub const METHOD: Method = Method(0x40);

impl Handler for Router {
    fn on_call(
        &self,
        from: Peer,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let router = self.clone();
        async move {
            if method != METHOD {
                let text = format!("the router does not serve method {}", method.0);
                return Err(Refusal(text.into()));
            }
            let body = router.0.received(body);
            let mut request = ForwardedRequest::decode(body.clone())
                .map_err(|error| Refusal(error.to_string().into()))?;
            if !request.visited.contains(&from.node) {
                request.visited.push(from.node);
            }
            let began = Instant::now();
            let reply = trace::scope(pin!(router.0.answer(request, began))).await;
            trace::finish(|trace| {
                if trace.has_waited() {
                    router.0.record_if_slow(&body, began, trace);
                }
            });
            Ok(router.0.stamped(reply.encode()))
        }
        .boxed()
    }

    fn on_open(&self, _: Peer, _: Method, _: Bytes, _: Duplex) -> BoxFuture<'static, ()> {
        // The router serves no streams. Dropping the stream closes it.
        futures::future::ready(()).boxed()
    }
}

impl RouterState {
    /// Keeps the stages of a slow request, which complete the sender's record of it.
    fn record_if_slow(&self, request: &[u8], began: Instant, trace: &Trace) {
        let took = began.elapsed();
        if let Some(activity) = self.activity.get()
            && activity.slow.is_slow(took)
        {
            activity.slow.record_forwarded(trace::fingerprint(request), trace.stages(took));
        }
    }

    async fn answer(&self, request: ForwardedRequest, now: Instant) -> ForwardedReply {
        let ForwardedRequest { shard, hops_left, visited, time_left, body, .. } = request;
        let deadline = now.checked_add(time_left).unwrap_or(now + REQUEST_DEADLINE_DEFAULT);
        let request = ShardRequest::new(shard, body, deadline);
        // Requests that run locally are bounded by the log's own queue.
        let waiting = match serves(self.local.role(shard), request.body.consistency()) {
            true => None,
            false => match self.admit(&request.body) {
                None => return ForwardedReply::Failed(RequestError::Busy { shard }),
                waiting => waiting,
            },
        };
        // Only one round: the originating node retries, and relaying nodes do not.
        let attempt = self.round(&request, &Journey::Forwarded { hops_left, visited }).await;
        drop(waiting);
        match attempt {
            AttemptResult::Answered { by, answer: ShardResponse::Outcomes(outcomes) } => {
                ForwardedReply::Outcomes { by, outcomes }
            }
            AttemptResult::Answered { by, answer: ShardResponse::Bytes(bytes) } => {
                ForwardedReply::Bytes { by, bytes }
            }
            // Only this node is shutting down, so the sender can still try other nodes.
            AttemptResult::Failed(error @ RequestError::ShuttingDown) => {
                ForwardedReply::NotNow { reason: error.to_string() }
            }
            AttemptResult::Failed(error) => ForwardedReply::Failed(error),
            AttemptResult::Unknown => ForwardedReply::Unknown,
            AttemptResult::NotDone(Obstacle::NotNow { node, reason }) if node == self.node => {
                ForwardedReply::NotNow { reason }
            }
            AttemptResult::NotDone(obstacle @ Obstacle::NotNow { .. }) => {
                ForwardedReply::NotNow { reason: obstacle.to_string() }
            }
            AttemptResult::NotDone(_) => self.view(shard, &[], |view| {
                let leader = view.believed_leaders().next();
                ForwardedReply::WrongOwner { leader, epoch: view.epoch }
            }),
        }
    }
}
