//! The request builder, and the options that all operations share.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use breccia_api::{CONSISTENCY_METADATA, FUTURE_VERSIONS_METADATA, REQUEST_ID_METADATA};
use breccia_types::{RequestId, Slot, Trace};
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Response, Status};

use crate::call::{Call, send_multiplexed, send_until_answered};
use crate::cluster::Cluster;
use crate::consistency::Consistency;
use crate::error::Error;
use crate::node::Node;
use crate::retry::Repetition;
use crate::topology::Target;

/// A request builder. Set its options, and then await it to send it.
///
/// Dropping the future of a request stops its retries, but does not undo an attempt that was
/// already sent. A write may therefore still be applied.
#[derive(Debug, Clone)]
#[must_use = "nothing is sent until the request is awaited"]
pub struct Request<O> {
    pub(crate) caller: Caller,
    pub(crate) operation: O,
}

/// The operation that a [`Request`] performs. Only this crate implements operations.
pub trait Operation: Send + 'static {
    /// The result of the operation.
    type Answer: Send + 'static;

    #[doc(hidden)]
    fn run(self, caller: Caller) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

/// An operation that reads rows, or the descriptions of tables.
pub trait ReadOperation {}

/// An operation that writes rows, and carries a request id.
pub trait WriteOperation {}

impl<O> Request<O> {
    pub(crate) const fn new(cluster: Arc<Cluster>, operation: O) -> Self {
        Self { caller: Caller::new(cluster), operation }
    }

    /// Sets the time limit for all attempts of the request together. The default is set with
    /// [`ClientBuilder::deadline`](crate::ClientBuilder::deadline). For a scan, the limit applies
    /// to each page. The limit is capped at five minutes for a write and one day for a read.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.caller.deadline = Some(deadline);
        self
    }
}

impl<O: ReadOperation> Request<O> {
    /// Sets the consistency of the read. The default is [`Consistency::Linearizable`].
    pub const fn consistency(mut self, consistency: Consistency) -> Self {
        self.caller.consistency = consistency;
        self
    }
}

impl<O: WriteOperation> Request<O> {
    /// Sets the request id of the write, which is random by default. A shard applies a write with a
    /// given id only once within 15 minutes, and returns the original reply to each retry. An
    /// application can therefore retry a write whose outcome is unknown, even after a restart.
    /// For calls of the kind [`Asks`](crate::service::Asks), see there.
    pub const fn request_id(mut self, id: RequestId) -> Self {
        self.caller.request_id = Some(id);
        self
    }

    /// Accepts versions that are more than 366 days in the future, which nodes reject by default.
    /// Later writes of such a key get timestamps after that version.
    pub const fn allow_future_versions(mut self) -> Self {
        self.caller.allows_future_versions = true;
        self
    }
}

impl<O: Operation> IntoFuture for Request<O> {
    type Output = Result<O::Answer, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.operation.run(self.caller))
    }
}

/// Sends the messages of an operation, with the options of its request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub(crate) cluster: Arc<Cluster>,
    deadline: Option<Duration>,
    consistency: Consistency,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) allows_future_versions: bool,
    pub(crate) trace: Option<Trace>,
}

impl Caller {
    const fn new(cluster: Arc<Cluster>) -> Self {
        let consistency = Consistency::Linearizable;
        Self {
            cluster,
            deadline: None,
            consistency,
            request_id: None,
            allows_future_versions: false,
            trace: None,
        }
    }

    /// The deadline that was set on the request, if any.
    pub(crate) const fn given_deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Returns a copy for another attempt, with the remaining time as its deadline.
    pub(crate) fn within(&self, left: Duration) -> Self {
        Self { deadline: Some(left), ..self.clone() }
    }

    /// The options for reading the rows of one slot, or of all slots.
    pub(crate) fn reading(&self, slot: Option<Slot>) -> Call {
        let target = match (slot, self.consistency) {
            (None, _) => Target::Anyone,
            (Some(slot), Consistency::Stale { .. }) => Target::Replica(slot),
            (Some(slot), _) => Target::Leader(slot),
        };
        self.call(target, Repetition::Harmless)
    }

    /// Sends a read for one slot, or for all slots.
    pub(crate) async fn read<M, T, F>(
        &self,
        slot: Option<Slot>,
        message: M,
        send: impl Fn(Node, tonic::Request<M>) -> F,
    ) -> Result<T, Error>
    where
        M: Clone,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        send_until_answered(&self.cluster, &self.reading(slot), message, send).await
    }

    /// Sends a write for a slot to the method with this path. `message` builds the message from the
    /// bytes of the request id.
    pub(crate) async fn write<Q: Message + Clone + 'static, A: Message + Default + 'static>(
        &self,
        slot: Option<Slot>,
        path: &'static str,
        message: impl FnOnce(Bytes) -> Q,
    ) -> Result<A, Error> {
        let (id, call) = self.writing(slot);
        let message = message(Bytes::copy_from_slice(id.as_bytes()));
        send_multiplexed(&self.cluster, &call, path, message).await
    }

    /// The options for calling a service function that writes. The request id is sent as metadata.
    pub(crate) fn writing_by_name(&self, slot: Option<Slot>) -> Call {
        let (id, call) = self.writing(slot);
        let metadata = id.to_string().parse().ok().map(|name| (REQUEST_ID_METADATA, name));
        Call { metadata, ..call }
    }

    /// The request id and the options for writing the rows of one slot, or of several.
    pub(crate) fn writing(&self, slot: Option<Slot>) -> (RequestId, Call) {
        let id = self.request_id.unwrap_or_else(new_request_id);
        let target = slot.map_or(Target::Anyone, Target::Leader);
        (id, self.call(target, Repetition::Recognised { request_id: Some(id) }))
    }

    /// The options for a request that neither reads nor writes rows.
    pub(crate) fn asking(&self, slot: Option<Slot>, repetition: Repetition) -> Call {
        self.call(slot.map_or(Target::Anyone, Target::Leader), repetition)
    }

    /// Sends a request that neither reads nor writes rows.
    pub(crate) async fn ask<M, T, F>(
        &self,
        repetition: Repetition,
        message: M,
        send: impl Fn(Node, tonic::Request<M>) -> F,
    ) -> Result<T, Error>
    where
        M: Clone,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        send_until_answered(&self.cluster, &self.asking(None, repetition), message, send).await
    }

    fn call(&self, target: Target, repetition: Repetition) -> Call {
        let deadline = self.deadline.unwrap_or(self.cluster.config.deadline);
        let metadata = self.consistency.metadata().map(|asked| (CONSISTENCY_METADATA, asked));
        let allow = || (FUTURE_VERSIONS_METADATA, AsciiMetadataValue::from_static("allow"));
        let metadata = metadata.or_else(|| self.allows_future_versions.then(allow));
        Call { target, repetition, deadline, metadata, trace: self.trace }
    }
}

/// Returns the current time in milliseconds, followed by 80 random bits. Shards store ids in key
/// order, and inserting adjacent keys is cheaper than inserting scattered ones.
fn new_request_id() -> RequestId {
    const RANDOM_BITS: u32 = 80;
    let millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let random = rand::random::<u128>() >> (u128::BITS - RANDOM_BITS);
    RequestId::new((millis << RANDOM_BITS | random).to_be_bytes())
}
