//! Reductions, which compute one value from the rows of a table on the nodes that store them.

use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::reduce_request::Input;
use bytes::Bytes;
use futures::future::TryFutureExt;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::events::until_last;
use crate::request::{Caller, Operation, ReadOperation, Request};

pub use breccia_api::v1::reduce_response::Event as ReduceEvent;
pub use breccia_api::v1::{ReduceProgress, ReduceResult};

/// How long to wait before retrying a reduction.
const PAUSE: Duration = Duration::from_millis(100);

/// Reduces the rows of a table to one value. Returns the value, and the shards and rows that it
/// covers.
#[derive(Debug, Clone)]
pub struct Reduce {
    pub(crate) message: v1::ReduceRequest,
}

impl ReadOperation for Reduce {}

impl Operation for Reduce {
    type Answer = ReduceResult;

    async fn run(self, caller: Caller) -> Result<ReduceResult, Error> {
        let (begun, deadline) = (Instant::now(), caller.reading(None).deadline);
        // A node starts its response immediately, so it can still fail after a successful call.
        let mut tries = 1;
        loop {
            let left = deadline.saturating_sub(begun.elapsed());
            let again = Request { caller: caller.within(left), operation: self.clone() };
            match again.result().await {
                Err(error)
                    if error.is_retryable()
                        && tries < caller.cluster.config.tries_max
                        && deadline.saturating_sub(begun.elapsed()) > PAUSE =>
                {
                    sleep(PAUSE).await;
                    tries += 1;
                }
                ended => return ended,
            }
        }
    }
}

impl Request<Reduce> {
    /// Makes one attempt, and waits for its result.
    async fn result(self) -> Result<ReduceResult, Error> {
        let mut events = self.events();
        while let Some(event) = events.try_next().await? {
            if let ReduceEvent::Result(result) = event {
                return Ok(result);
            }
        }
        Err(Error::Unreadable { what: "a reduction without a result" })
    }

    /// Uses a scalar field of each row's JSON value as the monoid's input. The path is either
    /// dot-separated names (`address.city`) or a JSON pointer (`/a.b/0`).
    pub fn field(self, path: impl Into<String>) -> Self {
        self.input(Input::Field(path.into()))
    }

    /// Uses the key of each row, as text, as the monoid's input.
    pub fn keys(self) -> Self {
        self.input(Input::Key(true))
    }

    /// Uses the whole value of each row, as text, as the monoid's input.
    pub fn values(self) -> Self {
        self.input(Input::Value(true))
    }

    /// Sets the argument that is passed to a reduce function in addition to the rows.
    pub fn argument(mut self, argument: impl Into<Bytes>) -> Self {
        self.operation.message.argument = argument.into();
        self
    }

    /// Restricts the reduction to keys with this prefix.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.operation.message.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Sets the start of the key range (inclusive). By default, there is no bound.
    pub fn from(mut self, key: impl AsRef<[u8]>) -> Self {
        self.operation.message.from = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Sets the end of the key range (exclusive). By default, there is no bound.
    pub fn to(mut self, key: impl AsRef<[u8]>) -> Self {
        self.operation.message.to = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Leaves out and counts the rows whose input has the wrong type, or on which the function
    /// fails. By default, such a row fails the reduction. A null or missing field never does.
    pub const fn skip_unfit_rows(mut self) -> Self {
        self.operation.message.skip_unfit_rows = true;
        self
    }

    /// Allows a result without the shards that cannot be read before the deadline. The result lists
    /// those shards.
    pub const fn allow_partial(mut self) -> Self {
        self.operation.message.allow_partial = true;
        self
    }

    /// Streams the progress of the reduction, followed by its result.
    ///
    /// # Errors
    /// Any [`Error`] except [`Error::OutcomeUnknown`].
    pub fn events(self) -> BoxStream<'static, Result<ReduceEvent, Error>> {
        let (caller, message) = (self.caller, self.operation.message);
        let answer = async move {
            let begun = caller.read(None, message, |node, request| async move {
                node.key_value().reduce(request).await
            });
            let is_last = |event: &ReduceEvent| matches!(event, ReduceEvent::Result(_));
            Ok(until_last(begun.await?, |message| message.event, is_last))
        };
        answer.try_flatten_stream().boxed()
    }

    fn input(mut self, input: Input) -> Self {
        self.operation.message.input = Some(input);
        self
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::time::timeout;

    use super::*;
    use crate::client::Client;

    #[tokio::test]
    async fn a_reduction_that_a_silent_node_holds_up_ends_with_its_time_and_not_before() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("listens");
        let address = silent.local_addr().expect("an address").to_string();
        let client = Client::builder().connect_to(&address).await.expect("connects");
        let reduce = || client.request(Reduce { message: v1::ReduceRequest::default() });
        let within = Duration::from_millis(300);
        let late = reduce().deadline(within).await;
        assert!(
            matches!(late, Err(Error::DeadlineExceeded { deadline, .. }) if deadline > within / 2),
            "{late:?}"
        );
        assert!(timeout(PAUSE, reduce().deadline(Duration::MAX).into_future()).await.is_err());
    }
}
