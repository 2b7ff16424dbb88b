//! Functions that answer from memory, at the leader of their key, and those that run on the node that was asked.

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

/// What a service keeps in memory for a shard.
pub(crate) type Memory = Arc<dyn Any + Send + Sync>;

/// What the services of a node keep for a shard that it leads.
pub(crate) struct Memories {
    registry: Arc<Registry>,
    kept: Mutex<BTreeMap<String, Memory>>,
}

/// The first byte of a request that may be answered twice.
const REPEATABLE: u8 = 1;

/// A call with whether it may be answered twice.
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
            return Ok(Answer::Failed("the leader has no such method".to_owned()).encode());
        };
        let memory = Arc::clone(self.kept.lock().entry(call.service).or_insert_with(|| begin()));
        Ok(caught(call.by.run_async(run(memory, call.request))).await.encode())
    }

    fn may_repeat(request: &[u8]) -> bool {
        request.first() == Some(&REPEATABLE)
    }
}

/// Waits for a function of users. A panic is its answer, and harms nobody else.
pub(crate) async fn caught(running: impl Future<Output = Result<Bytes>>) -> Answer {
    match AssertUnwindSafe(running).catch_unwind().await {
        Ok(Ok(reply)) => Answer::Reply(reply),
        Ok(Err(status)) => Answer::Refused(status),
        Err(panic) => panicked(panic.as_ref()),
    }
}

/// The services of the cluster, as functions that run on the node that was asked call them.
///
/// `breccia-build` writes a trait for each service with such functions, `StockCalls`, with its methods.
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
    /// What the function returned, or what the cluster tells.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        service: &str,
        method: &str,
        request: Q,
    ) -> Result<A> {
        let request = request.encode_to_vec().into();
        // The id names the call that this one is part of.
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
