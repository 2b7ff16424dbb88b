//! Watches, which stream the response of a read method whenever it changes.
//!
//! The node that received the request long-polls the leader of the key, in rounds. Each round
//! carries the digest of the last response. The leader reads again after each commit to the key,
//! and responds as soon as the response differs or the round is over. Every read is linearizable,
//! so a watch never returns to an older state. Nothing is stored and no thread waits, so a change
//! of leader needs no more than another round.

mod leader;
mod round;
mod watchers;

use std::time::Duration;

use breccia_types::{Actor, RequestError, Slot};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::calls::{CallError, Caller, Calls, reply_of};
use crate::limits::{WATCH_OUTAGE_MAX, WATCH_REQUEST_BYTES_MAX, WATCH_ROUND_MAX};
use crate::wire::Call;
pub(crate) use leader::Watches;
use round::{Outcome, Round};
pub(crate) use watchers::Watchers;

/// The time that a round has for routing and reading, in addition to its wait.
const ROUND_MARGIN: Duration = Duration::from_secs(10);
/// The delay before a round that failed is repeated.
const RETRIED_AFTER: Duration = Duration::from_millis(250);

/// An open watch, on the node that received its request.
struct Watch {
    calls: Calls,
    slot: Slot,
    /// The name of the watch, for errors.
    method: String,
    /// The next round.
    round: Round,
}

impl Calls {
    /// Opens a watch. The first item of the stream is the current response.
    pub(crate) async fn watch(
        &self,
        asked @ (service, method): (&str, &str),
        slot: Slot,
        request: Bytes,
        caller: Caller,
    ) -> Result<BoxStream<'static, Result<Bytes, CallError>>, CallError> {
        let read = self.registry().traits(asked).and_then(|traits| traits.watched);
        let read = read.ok_or_else(|| CallError::unknown(asked))?;
        if request.len() > WATCH_REQUEST_BYTES_MAX {
            let (bytes, most) = (request.len(), WATCH_REQUEST_BYTES_MAX);
            let reason = format!("it has {bytes} bytes; at most {most} are allowed for a watch");
            return Err(RequestError::InvalidArgument { argument: "request", reason }.into());
        }
        let shard = self.node().placement().shard_of(slot);
        let place = self.registry().watchers.admit().ok_or(RequestError::Busy { shard })?;
        // The request is copied, because it may keep a much larger network buffer alive.
        let (request, by) = (Bytes::copy_from_slice(&request), self.by.clone());
        let call = Call {
            service: service.to_owned(),
            method: read.to_owned(),
            request,
            name: None,
            by,
            trace: self.trace,
        };
        let round = Round { call, seen: None };
        let mut watch = Watch { calls: self.clone(), slot, method: method.to_owned(), round };
        let deadline = Instant::now() + caller.within();
        let first = watch.ask(deadline).await?.unwrap_or_default();
        // The rounds run in a task, so that an unpolled stream holds nothing on the leader.
        let (to, mut replies) = mpsc::channel(1);
        tokio::spawn(async move {
            let _place = place;
            tokio::select! {
                () = to.closed() => {}
                () = watch.follow(&to) => {}
            }
        });
        let later = stream::poll_fn(move |context| replies.poll_recv(context));
        Ok(stream::iter([Ok(first)]).chain(later).boxed())
    }
}

impl Watch {
    /// Sends each changed response, until an error ends the watch. A round starts only when the
    /// client has taken the previous response, so a slow client skips states.
    async fn follow(&mut self, to: &mpsc::Sender<Result<Bytes, CallError>>) {
        while let Ok(room) = to.reserve().await {
            let reply = self.next().await;
            let is_last = reply.is_err();
            room.send(reply);
            if is_last {
                return;
            }
        }
    }

    /// Waits for a response that differs from the last one.
    async fn next(&mut self) -> Result<Bytes, CallError> {
        let mut failing_since = None;
        loop {
            match self.ask(Instant::now() + WATCH_ROUND_MAX + ROUND_MARGIN).await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => failing_since = None,
                Err(CallError::Node(error)) if self.may_pass(&error) => {
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= WATCH_OUTAGE_MAX {
                        return Err(error.into());
                    }
                    sleep(RETRIED_AFTER).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn may_pass(&self, error: &RequestError) -> bool {
        error.actor() == Actor::Retry && !self.calls.node().is_closing()
    }

    /// Runs one round. Returns `None` if the response has not changed, which the first round never
    /// does.
    async fn ask(&mut self, deadline: Instant) -> Result<Option<Bytes>, CallError> {
        let node = self.calls.node();
        let outcome = node.route_until::<Watches>(self.slot, self.round.encode(), deadline).await?;
        let Outcome { seen, answer } = Outcome::decode(outcome).map_err(RequestError::internal)?;
        self.round.seen = Some(seen);
        answer.map(|answer| reply_of(answer, (&self.round.call.service, &self.method))).transpose()
    }
}
