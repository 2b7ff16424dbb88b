//! Route methods, which respond from memory on the leader of their key, and here methods, which run
//! on the node that received the request.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use breccia_service::Route;
use breccia_types::{Actor, RequestError};
use bytes::Bytes;
use futures::future::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Status};

use crate::Result;
use crate::calls::{CallError, Caller, Calls};
use crate::reads::panicked;
use crate::registry::{Method, Registry};
use crate::wire::{Answer, Call};

/// A service's in-memory state for one shard.
pub(crate) type Memory = Arc<dyn Any + Send + Sync>;

/// The in-memory state of all services for a shard that this node leads.
pub(crate) struct Memories {
    registry: Arc<Registry>,
    kept: Mutex<BTreeMap<String, Memory>>,
}

/// The first byte of a request that is safe to retry.
const REPEATABLE: u8 = 1;

/// Encodes a call, prefixed with whether it is safe to retry.
pub(crate) fn encode(call: &Call, is_repeatable: bool) -> Bytes {
    [&[u8::from(is_repeatable)], &call.encode()[..]].concat().into()
}

impl Memories {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self { registry, kept: Mutex::default() }
    }
}

impl Route for Memories {
    const NAME: &'static str = "service-memory";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        if !self.registry.is_open() {
            return Err(RequestError::ShuttingDown);
        }
        let internal =
            |error: &dyn std::fmt::Display| RequestError::Internal { reason: error.to_string() };
        let call = Call::decode(request.slice(1.min(request.len())..));
        let call = call.map_err(|error| internal(&error))?;
        let opened = self.registry.opened(&call.service);
        let method = opened.and_then(|opened| opened.method(&call.method));
        let Some(Method::Route { begin, run }) = method else {
            return Ok(Answer::Failed("the leader does not have this method".to_owned()).encode());
        };
        let memory = Arc::clone(self.kept.lock().entry(call.service).or_insert_with(|| begin()));
        Ok(caught(call.by.run_async(run(memory, call.request))).await.encode())
    }

    fn may_repeat(request: &[u8]) -> bool {
        request.first() == Some(&REPEATABLE)
    }
}

/// Awaits a user's function. A panic fails only this call.
pub(crate) async fn caught(running: impl Future<Output = Result<Bytes>>) -> Answer {
    match AssertUnwindSafe(running).catch_unwind().await {
        Ok(Ok(reply)) => Answer::Reply(reply),
        Ok(Err(status)) => Answer::Refused(status),
        Err(panic) => panicked(panic.as_ref()),
    }
}

/// A handle through which a `here` method calls the services of the cluster.
///
/// For each service with `here` methods, `breccia-build` generates a trait such as `StockCalls`,
/// which adds the service's methods to this type.
#[derive(Clone)]
pub struct Cluster {
    calls: Calls,
    caller: Caller,
}

impl Cluster {
    pub(crate) const fn new(calls: Calls, caller: Caller) -> Self {
        Self { calls, caller }
    }

    /// Calls a method by its name.
    ///
    /// # Errors
    /// The error that the function returned, or the error that the cluster reports.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        service: &str,
        method: &str,
        request: Q,
    ) -> Result<A> {
        let request = request.encode_to_vec().into();
        // The request ID belongs to the outer call.
        let caller = Caller { id: None, ..self.caller };
        let reply = Box::pin(self.calls.call((service, method), request, caller)).await?;
        A::decode(reply).map_err(|error| Status::internal(error.to_string()))
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        let code = match &error {
            CallError::Refused(status) => return status.clone(),
            CallError::Failed { .. } => Code::Internal,
            CallError::Unknown { .. } => Code::Unimplemented,
            CallError::Node(RequestError::Busy { .. }) => Code::ResourceExhausted,
            CallError::Node(RequestError::DeadlineExceeded) => Code::DeadlineExceeded,
            CallError::Node(RequestError::OutcomeUnknown { .. }) => Code::Unknown,
            CallError::Node(error) if error.actor() == Actor::Fix => Code::InvalidArgument,
            CallError::Node(_) => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}
