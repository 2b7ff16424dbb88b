//! Calls that a test makes by method name, and that are routed as on a node.

use std::time::Duration;

use breccia_ring::partition::Partition;
use breccia_shard::commit::{self, CallName, Remembered};
use breccia_types::RequestId;
use bytes::Bytes;
use prost::Message;
use tonic::Status;

use super::Alone;
use crate::Result;
use crate::called_by::{CalledBy, caller};
use crate::calls::{CallError, is_callable};
use crate::registry::{AnyService, Method, Opened, Place};
use crate::sends::status_of;
use crate::view::Scope;

impl<S: Send + Sync + 'static> Alone<S> {
    /// Calls a write, read or reduce method by its name in the `.proto` file, as a client would.
    /// Prefer [`Alone::client`], which checks the types of the messages.
    ///
    /// The request is split and routed as on a node, so the function can access only the rows of
    /// its key. Internal methods are unknown, unless the call is made within
    /// [`CalledBy::Service.run`](CalledBy::run). Sends and effects that are due run before the call
    /// returns.
    ///
    /// # Errors
    /// The function's own error, or the error that a cluster would report. A method with `wait`
    /// returns the first rejection of its sends, or `DEADLINE_EXCEEDED` if a send has failed and
    /// waits for its retry.
    ///
    /// # Panics
    /// As [`Alone::advance`].
    pub fn call<A: Message + Default>(&mut self, method: &str, request: impl Message) -> Result<A> {
        if !is_callable(&self.service, method, caller() == CalledBy::Service) {
            return Err(CallError::unknown((self.service.name(), method)).into());
        }
        self.advance(Duration::ZERO);
        let parts = AnyService::divide(&self.service, method, request.encode_to_vec().into())?;
        let replies = parts.into_iter().map(|part| self.call_part(method, part));
        let mut replies = replies.collect::<Result<Vec<_>>>()?;
        let reply = match self.service.shape(method).is_some_and(|shape| shape.is_divided) {
            true => self.service.join(method, replies)?,
            false => replies.pop().unwrap_or_default(),
        };
        let misfit =
            |error| format!("cannot decode the response of {method} as this type: {error}");
        A::decode(reply).map_err(|error| Status::internal(misfit(error)))
    }

    fn call_part(&mut self, method: &str, request: Bytes) -> Result<Bytes> {
        let place = self.service.place(method, &request).transpose()?;
        if let Some(Place::Write(partition)) = &place {
            return self.call_write(method, partition, request);
        }
        match (place, self.open.method(method)) {
            (Some(Place::Read(partition)), Some(Method::Read { run })) => {
                let scope = Scope::Partition(partition.as_bytes().to_vec());
                self.view(scope, |view| run(view, request))
            }
            (_, Some(Method::Reduce { run, answer, .. })) => {
                answer(self.view(Scope::Shard, |view| run(view, request))?)
            }
            _ => Err(Status::unimplemented(format!(
                "{method} is not a write, read or reduce method with a single response: test it \
                 with `breccia::testing::Cluster`"
            ))),
        }
    }

    fn call_write(&mut self, method: &str, partition: &Partition, request: Bytes) -> Result<Bytes> {
        self.now = self.now.next();
        let scope = Scope::Partition(partition.as_bytes().to_vec());
        let (reply, changes) = self.run(scope, None, |open, tx| match open.method(method) {
            Some(Method::Write { run, .. }) => run(tx, request),
            _ => Err(Status::unimplemented("the method is not a write method")),
        })??;
        self.check_workflows(method, &changes)?;
        let waits = self.service.traits(method).is_some_and(|traits| traits.waits);
        let name = waits.then(|| CallName::new(RequestId::new(rand::random()), &[]));
        self.commit(commit::Call { name, waits, reply: reply.clone(), ..changes })?;
        self.advance(Duration::ZERO);
        let Some(name) = name else { return Ok(reply) };
        match self.records(|work| name.find_reply(work))? {
            Some(Ok(Remembered::Rejected(rejection))) => Err(status_of(rejection)),
            Some(Ok(Remembered::Waiting)) => Err(Status::deadline_exceeded(format!(
                "{method} waits for a send that has failed: advance the clock to retry it"
            ))),
            Some(Ok(Remembered::Reply(reply))) => Ok(reply),
            _ => Ok(reply),
        }
    }
}
