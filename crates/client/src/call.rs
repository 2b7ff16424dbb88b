//! Sends a request to a node, and retries on other nodes until one responds or `retry` gives up.

use std::sync::Arc;
use std::time::Duration;

use breccia_api::{CONSISTENCY_METADATA, TRACE_METADATA, v1};
use breccia_types::Trace;
use bytes::Bytes;
use prost::Message;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status};

use crate::cluster::Cluster;
use crate::code::Code;
use crate::error::Error;
use crate::failure::Failure;
use crate::multiplex;
use crate::node::Node;
use crate::retry::{Repetition, Tries, broken_off};
use crate::topology::{Address, Target};

/// The options for sending a request.
#[derive(Debug, Clone)]
pub struct Call {
    pub(crate) target: Target,
    pub(crate) repetition: Repetition,
    /// The time limit for all attempts together.
    pub(crate) deadline: Duration,
    /// The metadata to send: the consistency of a read, or an option of a write.
    pub(crate) metadata: Option<(&'static str, AsciiMetadataValue)>,
    pub(crate) trace: Option<Trace>,
}

impl Call {
    pub(crate) fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        for (name, value) in self.entries() {
            request.metadata_mut().insert(name, value);
        }
        request
    }

    fn multiplexed(&self, path: &str, request: Bytes, timeout: Duration) -> v1::MultiplexedCall {
        let metadata = self.entries().map(|(name, value)| v1::MetadataEntry {
            name: name.to_owned(),
            value: value.to_str().unwrap_or_default().to_owned(),
        });
        v1::MultiplexedCall {
            id: 0,
            method: path.to_owned(),
            request,
            // A timeout of zero would select the default.
            timeout_micros: u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX).max(1),
            metadata: metadata.collect(),
        }
    }

    fn entries(&self) -> impl Iterator<Item = (&'static str, AsciiMetadataValue)> {
        let trace = self.trace.and_then(|trace| trace.to_string().parse().ok());
        self.metadata.clone().into_iter().chain(trace.map(|value| (TRACE_METADATA, value)))
    }

    fn is_stale_read(&self) -> bool {
        self.metadata.as_ref().is_some_and(|(name, value)| {
            *name == CONSISTENCY_METADATA && value.as_bytes().starts_with(b"stale:")
        })
    }
}

/// Sends a request, and retries it until it succeeds or must not be retried again.
pub(crate) async fn send_until_answered<M, T, F>(
    cluster: &Arc<Cluster>,
    call: &Call,
    message: M,
    send: impl Fn(Node, Request<M>) -> F,
) -> Result<T, Error>
where
    M: Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut attempts = Attempts::new(cluster, call);
    loop {
        let node = attempts.node()?;
        let mut request = call.request(message.clone());
        request.set_timeout(attempts.left());
        match attempts.within(&node, send(node.clone(), request)).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(failure) => attempts.failed(&node, failure).await?,
        }
    }
}

/// Like [`send_until_answered`], for a method that nodes also accept on a stream of calls.
pub(crate) async fn send_multiplexed<Q, A>(
    cluster: &Arc<Cluster>,
    call: &Call,
    path: &'static str,
    message: Q,
) -> Result<A, Error>
where
    Q: Message + Clone + 'static,
    A: Message + Default + 'static,
{
    let is_small = message.encoded_len() <= multiplex::REQUEST_BYTES_MAX;
    let encoded = is_small.then(|| Bytes::from(message.encode_to_vec()));
    let mut attempts = Attempts::new(cluster, call);
    loop {
        let node = attempts.node()?;
        let attempt = async {
            if let Some(encoded) = &encoded
                && let multiplexed = call.multiplexed(path, encoded.clone(), attempts.left())
                && let Some(response) = node.multiplexer.call(multiplexed).await
            {
                return A::decode(response?).map_err(|error| Status::internal(error.to_string()));
            }
            let mut request = call.request(message.clone());
            request.set_timeout(attempts.left());
            // Boxed, so that calls on the stream do not carry its large state.
            let response = Box::pin(node.unary(path, request)).await?;
            if is_small {
                node.multiplexer.on_unary_call();
            }
            Ok(response.into_inner())
        };
        match attempts.within(&node, attempt).await {
            Ok(response) => return Ok(response),
            Err(failure) => attempts.failed(&node, failure).await?,
        }
    }
}

/// The attempts at one request. Decides where and when to send the next one.
pub(crate) struct Attempts<'a> {
    cluster: &'a Arc<Cluster>,
    target: Target,
    tries: Tries,
    deadline: Instant,
    avoid: Option<Address>,
    is_stale_read: bool,
    /// Why no replica could serve a stale read, as a node last explained it.
    too_stale: Option<Box<Status>>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(cluster: &'a Arc<Cluster>, call: &Call) -> Self {
        let tries = Tries::new(call.repetition, call.deadline, cluster.config.tries_max);
        let deadline = Instant::now() + tries.deadline();
        let (target, is_stale_read) = (call.target, call.is_stale_read());
        Self { cluster, target, tries, deadline, avoid: None, is_stale_read, too_stale: None }
    }

    /// Chooses the node for the next attempt.
    pub(crate) fn node(&self) -> Result<Node, Error> {
        self.cluster.node_for(self.target, self.avoid.as_ref())
    }

    /// The time until the deadline.
    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Waits for a node's response, until the deadline at the latest.
    pub(crate) async fn within<T>(
        &self,
        node: &Node,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Failure> {
        match timeout_at(self.deadline, answer).await {
            Ok(Ok(answered)) => {
                self.cluster.trust(node);
                Ok(answered)
            }
            Ok(Err(status)) => Err(Failure::of(status)),
            Err(_) => Err(Failure::TimedOut),
        }
    }

    /// Records a failed attempt, and waits until it is time for the next one.
    ///
    /// # Errors
    /// The request's final error, if there will be no further attempt.
    pub(crate) async fn failed(&mut self, node: &Node, failure: Failure) -> Result<(), Error> {
        if let Failure::Refused { code: Code::ShardUnavailable, status, .. } = &failure
            && self.is_stale_read
        {
            self.too_stale = Some(Box::new(status.clone()));
        }
        let waited = self.wait_after(node, failure).await;
        waited.map_err(|error| match (error, self.too_stale.take()) {
            (Error::DeadlineExceeded { .. }, Some(status)) => broken_off(*status),
            (error, _) => error,
        })
    }

    async fn wait_after(&mut self, node: &Node, failure: Failure) -> Result<(), Error> {
        self.cluster.note(node, &failure);
        self.avoid = (!failure.is_busy()).then(|| Arc::clone(&node.address));
        let wait = self.tries.after(failure)?;
        let next = Instant::now() + wait;
        if next >= self.deadline {
            return Err(self.tries.out_of_time());
        }
        sleep_until(next).await;
        Ok(())
    }
}
