//! Here methods, which run on the node that received the request and call other methods.
//!
//! The function runs in a task of its own, so it continues if its caller disconnects. If the caller
//! gave a request ID, the IDs of the inner calls are derived from it. A retry then runs the
//! function again, and each write that was already applied returns its original response.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::id::digest;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::{RequestError, RequestId, ShardId};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

use crate::Result;
use crate::called_by::CalledBy;
use crate::calls::{CallError, Caller, Calls, Encoded};
use crate::identity::{Identity, numbered};
use crate::limits::{CALL_TIME_MAX, HERE_BYTES_MAX, HERE_CALLS_MAX};
use crate::memory::caught;
use crate::registry::{Method, Place};
use crate::wire::{Answer, Call};

/// The interval at which a running function checks whether its node is closing.
const CLOSING_CHECKED_EVERY: Duration = Duration::from_millis(250);

/// A handle through which a `here` method calls the services of the cluster.
///
/// For each service with `here` methods, `breccia-build` generates a trait such as `StockCalls`,
/// which adds the service's methods to this type.
#[derive(Clone)]
pub struct Cluster {
    calls: Calls,
    caller: Caller,
    /// The runtime of the node, on which the inner calls run.
    runtime: Handle,
    /// Absent if the outer call has no request ID.
    outer: Option<Arc<Outer>>,
}

/// A call to a `here` method that has a request ID.
struct Outer {
    /// The request ID, made specific to the method and the user.
    id: RequestId,
    /// The identity of the outer request. An inner request may differ in a retry, for example
    /// because it contains the time.
    identity: Identity,
    /// The inner calls so far, by the ID that stands for their method and key.
    ordinals: Mutex<HashMap<RequestId, Ordinals>>,
}

/// Numbers the inner calls that have the same method and key.
#[derive(Default)]
struct Ordinals {
    next: u64,
    /// The request digest and the number of the last call, if it returned an error. A function that
    /// repeats this call must reuse the number, or a retry of the outer call would find the number
    /// unused and apply the write a second time.
    failed: Option<([u8; 16], u64)>,
}

/// Limits the `here` functions that run on a node. It has one permit for each byte of a request.
pub(crate) struct Running(Arc<Semaphore>);

impl Default for Running {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(HERE_BYTES_MAX)))
    }
}

impl Cluster {
    /// Calls a method by its name. The method can be internal.
    ///
    /// If the outer call has a request ID, a write is identified by its method, its key and its
    /// position among the calls with that method and key. Make such calls in the same order in
    /// every attempt. With `buckets`, the bucket counts as the key, and the elements of a split
    /// request must keep their order too.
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
        let reply = Box::pin(self.call_encoded((service, method), request)).await?;
        A::decode(reply).map_err(|error| Status::internal(error.to_string()))
    }

    async fn call_encoded(&self, method: (&str, &str), request: Bytes) -> Result<Bytes> {
        let named = |outer| Some((outer, self.written_key(method, &request)?));
        let Some((outer, key)) = self.outer.as_deref().and_then(named) else {
            let identity = self.calls.identity_of(method, &request, self.caller);
            return Ok(self.answer(method, Encoded { request, identity }, self.caller).await?);
        };
        let target = self.calls.scoped(outer.id, method, &key);
        let content = digest(self.calls.sorted(method, &request).as_ref().unwrap_or(&request));
        let number = outer.ordinals.lock().entry(target).or_default().take(content);
        let caller = Caller { id: Some(numbered(target, number)), ..self.caller };
        let encoded = Encoded { request, identity: outer.identity.clone() };
        let reply = self.answer(method, encoded, caller).await;
        if reply.is_err() {
            outer.ordinals.lock().entry(target).or_default().failed = Some((content, number));
        }
        Ok(reply?)
    }

    /// Makes a call on the node's runtime. The call may start tasks that other requests depend on,
    /// which the function must not be able to block.
    async fn answer(
        &self,
        (service, method): (&str, &str),
        request: Encoded,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let (calls, service, method) = (self.calls.clone(), service.to_owned(), method.to_owned());
        // Dropping the set cancels the call.
        let mut task = JoinSet::new();
        let calling = async move { calls.answer((&service, &method), request, caller).await };
        task.spawn_on(calling, &self.runtime);
        let unknown = RequestError::OutcomeUnknown { shard: ShardId::default() };
        task.join_next().await.and_then(Result::ok).ok_or(unknown)?
    }

    /// The key of a call that may write, which is empty unless the call has exactly one.
    fn written_key(&self, (service, method): (&str, &str), request: &Bytes) -> Option<Vec<u8>> {
        let known = self.calls.registry().services.get(service)?;
        if known.shape(method)?.is_divided {
            return Some(Vec::new());
        }
        match known.place(method, request)?.ok()? {
            Place::Write(partition) => Some(partition.as_bytes().to_vec()),
            Place::Here => Some(Vec::new()),
            _ => None,
        }
    }
}

impl Ordinals {
    fn take(&mut self, content: [u8; 16]) -> u64 {
        match self.failed.take() {
            Some((failed, number)) if failed == content => number,
            _ => {
                self.next += 1;
                self.next
            }
        }
    }
}

impl Calls {
    /// Runs a `here` method. Dropping the future does not stop a function that has started.
    pub(crate) async fn run_here(
        &self,
        call: Call,
        identity: &Identity,
        caller: Caller,
    ) -> Result<Bytes, RequestError> {
        let opened = Arc::clone(self.opened(&call.service).await?);
        let bytes = call.request.len().clamp(HERE_BYTES_MAX / HERE_CALLS_MAX, HERE_BYTES_MAX);
        let running = Arc::clone(&self.registry().running.0);
        let room = running.try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        let room = room.map_err(|_| RequestError::Busy { shard: ShardId::default() })?;
        let (cluster, node) = (self.cluster_for(&call, identity, caller), self.node().clone());
        let (service, method) = (call.service.clone(), call.method.clone());
        let registry = Arc::clone(self.registry());
        let function = registry.observe((&service, &method), call.trace).run_async(async move {
            let Some(Method::Here { run }) = opened.method(&call.method) else {
                return Answer::Failed("the method is not a `here` method".to_owned());
            };
            caught(call.by.run_async(run(cluster, call.request))).await
        });
        let task = tokio::spawn(async move {
            let _room = room;
            let work =
                registry.isolation.run_async((&service, &method), &[], CALL_TIME_MAX, function);
            // The task holds the node, whose files stay open until every handle is dropped.
            let closing = async {
                while !node.is_closing() {
                    sleep(CLOSING_CHECKED_EVERY).await;
                }
            };
            tokio::select! {
                biased;
                answer = work => Ok(answer.or_else(|why| why.into_answer(CALL_TIME_MAX))?.encode()),
                () = closing => Err(RequestError::OutcomeUnknown { shard: ShardId::default() }),
            }
        });
        task.await.map_err(RequestError::internal)?
    }

    fn cluster_for(&self, call: &Call, identity: &Identity, caller: Caller) -> Cluster {
        let outer = caller.id.map(|id| Outer {
            id: self.scoped(id, (&call.service, &call.method), &[]),
            identity: identity.hashed(),
            ordinals: Mutex::default(),
        });
        // The caller's timeout can give the inner calls more time, but must not cut them short.
        let within = Some(caller.within().max(REQUEST_DEADLINE_DEFAULT));
        let caller = Caller { id: None, within, ..caller };
        Cluster {
            calls: self.by(CalledBy::Service),
            caller,
            runtime: Handle::current(),
            outer: outer.map(Arc::new),
        }
    }
}
