//! The interface through which a node's front ends call services.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_activity::trace;
use breccia_node::{Consistency, Node};
use breccia_ring::partition::Partition;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::reduce::Scope;
use breccia_types::{Actor, RequestError, RequestId, Slot, Trace};
use bytes::Bytes;
use futures::stream;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use crate::called_by::CalledBy;
use crate::identity::Identity;
use crate::lanes::Lanes;
use crate::limits::CALL_TIME_MAX;
use crate::memory::{self, Memories};
use crate::metrics::Metrics;
use crate::reads;
use crate::reduction::REDUCTION_ID;
use crate::registry::{AnyService, Method, Opened, Place, Registry, Shape};
use crate::wire::{Answer, Call, decode_answers};

/// A handle for calling the services of a cluster from one of its nodes. Cheap to clone.
#[derive(Clone)]
pub struct Calls {
    node: Node,
    registry: Arc<Registry>,
    pub(crate) by: CalledBy,
    pub(crate) trace: Option<Trace>,
}

/// An encoded request.
pub(crate) struct Encoded {
    pub(crate) request: Bytes,
    pub(crate) identity: Identity,
}

/// The options that a caller sends with its request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Caller {
    /// The request ID, which ensures that the call is applied once even if it is sent repeatedly.
    pub id: Option<RequestId>,
    /// The caller's timeout; `REQUEST_DEADLINE_DEFAULT` if `None`.
    pub within: Option<Duration>,
    /// The consistency of a read. If `None`, the read sees all previously acknowledged writes.
    pub consistency: Option<Consistency>,
}

/// An error from a call to a service.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The function returned an error. Nothing was written.
    #[error("{}", .0.message())]
    Refused(Status),
    /// The function panicked, took too long or accessed the rows of another key. Nothing was
    /// written.
    #[error("{service}/{method} failed: {reason}")]
    Failed {
        /// The name of the service.
        service: String,
        /// The name of the method.
        method: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The service or the method does not exist.
    #[error("the service {service} has no method {method}")]
    Unknown {
        /// The name of the service.
        service: String,
        /// The name of the method.
        method: String,
    },
    /// The cluster could not complete the call.
    #[error(transparent)]
    Node(#[from] RequestError),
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

impl CallError {
    pub(crate) fn unknown((service, method): (&str, &str)) -> Self {
        Self::Unknown { service: service.to_owned(), method: method.to_owned() }
    }
}

impl Caller {
    pub(crate) fn within(&self) -> Duration {
        self.within.unwrap_or(REQUEST_DEADLINE_DEFAULT).min(CALL_TIME_MAX)
    }
}

/// Decodes an [`Answer`] into the response or the error that the caller receives.
pub(crate) fn reply_of(answer: Bytes, (service, method): (&str, &str)) -> Result<Bytes, CallError> {
    match Answer::decode(answer) {
        Ok(Answer::Reply(reply)) => Ok(reply),
        Ok(Answer::Refused(status)) => Err(CallError::Refused(status)),
        Ok(Answer::Failed(reason)) => {
            let (service, method) = (service.to_owned(), method.to_owned());
            Err(CallError::Failed { service, method, reason })
        }
        Err(error) => Err(RequestError::Internal { reason: error.to_string() }.into()),
    }
}

/// Whether a method can be called directly, by a client or, if `is_internal`, by a function.
pub(crate) fn is_callable(service: &dyn AnyService, method: &str, is_internal: bool) -> bool {
    let traits = service.traits(method).filter(|_| service.successor(method).is_none());
    traits.is_some_and(|traits| !traits.is_effect && (is_internal || !traits.is_internal))
}

async fn in_time(
    deadline: Instant,
    answering: impl Future<Output = Result<Bytes, RequestError>>,
) -> Result<Bytes, RequestError> {
    timeout_at(deadline, answering).await.map_err(|_| RequestError::DeadlineExceeded)?
}

impl Calls {
    pub(crate) const fn new(node: Node, registry: Arc<Registry>) -> Self {
        Self { node, registry, by: CalledBy::Anonymous, trace: None }
    }

    /// Returns a handle whose calls functions attribute to this [`caller`](crate::caller). No
    /// permissions are checked. Only [`CalledBy::Service`] can call internal methods.
    #[must_use]
    pub fn by(&self, by: CalledBy) -> Self {
        Self { by, ..self.clone() }
    }

    /// Returns a handle for the calls of the client that `client` acts for. Its errors hide the
    /// reasons for failures unless that client may see them. No other permissions are checked.
    #[must_use]
    pub fn for_client(&self, client: &Node) -> Self {
        let user = client.identity().user().map(str::to_owned);
        Self {
            node: client.access().reporting_for(&self.node),
            registry: Arc::clone(&self.registry),
            by: user.map_or(CalledBy::Anonymous, CalledBy::User),
            trace: self.trace,
        }
    }

    /// Returns the service of a method that this handle can call. Effects, former names and, for
    /// clients, internal methods are indistinguishable from methods that do not exist.
    pub(crate) fn callable(
        &self,
        asked @ (service, method): (&str, &str),
    ) -> Result<&Arc<dyn AnyService>, CallError> {
        let known = self.registry.services.get(service);
        let is_internal = self.by == CalledBy::Service;
        let known = known.filter(|known| is_callable(known.as_ref(), method, is_internal));
        known.ok_or_else(|| CallError::unknown(asked))
    }

    /// The node's counters for its services.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.registry.counters.read()
    }

    /// Calls a method with an encoded request, and returns the encoded response.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call(
        &self,
        method: (&str, &str),
        request: Bytes,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let identity = self.identity_of(method, &request, caller);
        self.answer(method, Encoded { request, identity }, caller).await
    }

    pub(crate) async fn answer(
        &self,
        (service, method): (&str, &str),
        Encoded { request, identity }: Encoded,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + caller.within();
        let known = self.callable((service, method))?;
        if known.shape(method).is_some_and(|shape| shape.is_divided) {
            trace::name(service, None, self.shape((service, method)).writes);
            let whole = stream::iter([Ok(Encoded { request, identity })]);
            let answering = self.answer_each((service, method), whole, caller);
            let answer = timeout_at(deadline, answering).await;
            return answer.map_err(|_| RequestError::DeadlineExceeded)?;
        }
        let unknown = || CallError::unknown((service, method));
        let placed = known.place(method, &request).ok_or_else(unknown)?;
        let place = placed.map_err(CallError::Refused)?;
        let key = match &place {
            Place::Write(partition) | Place::Read(partition) | Place::Route { partition, .. } => {
                Some(partition.as_bytes())
            }
            _ => None,
        };
        trace::name(service, key, matches!(place, Place::Write(_)));
        let (of, method_name) = (service.to_owned(), method.to_owned());
        let call = Call {
            service: of,
            method: method_name,
            request,
            name: None,
            by: self.by.clone(),
            trace: self.trace,
        };
        let answer = match place {
            Place::Write(partition) => {
                let names = self.names_of((service, method), &partition, caller, &identity);
                let (calls, accepted) =
                    ([Call { name: Some(names.stored), ..call }], [names.accepted]);
                let mut answers =
                    self.write_named(&[partition.slot()], (&calls, &accepted), deadline).await?;
                Ok(answers.pop().unwrap_or_default())
            }
            Place::Read(partition) => self.ask(partition.slot(), &call, caller, deadline).await,
            Place::Everywhere => {
                in_time(deadline, self.when_indexed(deadline, || self.reduce(&call, caller))).await
            }
            Place::Route { partition, is_repeatable } => {
                let asked = memory::encode(&call, is_repeatable);
                self.node.route_until::<Memories>(partition.slot(), asked, deadline).await
            }
            Place::Here => in_time(deadline, self.run_here(call, &identity, caller)).await,
            Place::Effect => return Err(unknown()),
            Place::Stream(_) | Place::Watch(_) => Err(RequestError::InvalidArgument {
                argument: "method",
                reason: format!("{service}/{method} returns a stream of responses"),
            }),
        };
        reply_of(answer?, (service, method))
    }

    /// Waits until the node's services are open, and returns one of them.
    pub(crate) async fn opened(&self, service: &str) -> Result<&Arc<dyn Opened>, RequestError> {
        self.registry.wait_until_open().await;
        self.registry.opened(service).ok_or_else(|| RequestError::Internal {
            reason: format!("the service {service} was not opened"),
        })
    }

    /// Reads the rows of one key.
    pub(crate) async fn read(
        &self,
        (service, method): (&str, &str),
        partition: Partition,
        request: Bytes,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let (of, name) = (service.to_owned(), method.to_owned());
        let call = Call {
            service: of,
            method: name,
            request,
            name: None,
            by: self.by.clone(),
            trace: self.trace,
        };
        let deadline = Instant::now() + caller.within();
        reply_of(self.ask(partition.slot(), &call, caller, deadline).await?, (service, method))
    }

    async fn ask(
        &self,
        slot: Slot,
        call: &Call,
        caller: Caller,
        deadline: Instant,
    ) -> Result<Bytes, RequestError> {
        let node = self.node.reading(caller.consistency.unwrap_or(Consistency::Linearizable));
        node.ask_until(slot, reads::SERVICE_ID, call.encode(), deadline).await
    }

    /// Runs named write calls on the leader of their shard, and returns their encoded answers.
    /// `slots` has the slot of each call. If the shard is split meanwhile, the calls are sent again
    /// to the new shards, which recognize their names.
    pub(crate) async fn write(
        &self,
        slots: &[Slot],
        calls: &[Call],
        deadline: Instant,
    ) -> Result<Vec<Bytes>, RequestError> {
        let Some(first) = slots.first() else { return Ok(Vec::new()) };
        // The node counts the first slot, by which it routes the calls.
        slots.iter().skip(1).for_each(|slot| self.node.activity().slots.on_request(slot.get()));
        let error =
            match self.node.route_until::<Lanes>(*first, Call::encode_all(calls), deadline).await {
                Ok(answers) => return decode_answers(answers).map_err(RequestError::internal),
                Err(error) => error,
            };
        let (placement, mut shards) = (self.node.placement(), BTreeMap::new());
        for (at, (slot, call)) in slots.iter().zip(calls).enumerate() {
            let (positions, slots, calls): &mut (Vec<_>, Vec<_>, Vec<_>) =
                shards.entry(placement.shard_of(*slot)).or_default();
            positions.push(at);
            slots.push(*slot);
            calls.push(call.clone());
        }
        if shards.len() == 1 {
            return Err(error);
        }
        let mut answers = BTreeMap::new();
        for (positions, slots, calls) in shards.into_values() {
            let some = Box::pin(self.write(&slots, &calls, deadline)).await;
            // The first attempt, or the calls to another shard, may have taken effect.
            let unknown = RequestError::OutcomeUnknown { shard: placement.shard_of(*first) };
            let some = some.map_err(|it| if it.actor() == Actor::Retry { unknown } else { it })?;
            answers.extend(positions.into_iter().zip(some));
        }
        Ok(answers.into_values().collect())
    }

    /// The names of the services and their methods, including internal methods and effects.
    pub fn methods(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let services = self.registry.services.iter();
        services.flat_map(|(name, service)| service.methods().into_iter().map(|of| (*name, of)))
    }

    /// The [`Shape`] of a method, or the default shape if this handle cannot call the method.
    #[must_use]
    pub fn shape(&self, asked @ (_, method): (&str, &str)) -> Shape {
        self.callable(asked).ok().and_then(|service| service.shape(method)).unwrap_or_default()
    }

    /// Whether a method exists but is hidden from clients, as internal methods and effects are.
    #[must_use]
    pub fn is_internal(&self, method: (&str, &str)) -> bool {
        self.registry.traits(method).is_some_and(|traits| traits.is_internal)
    }

    /// Whether a method is a watch, whose stream of responses has no end.
    #[must_use]
    pub fn is_watch(&self, method: (&str, &str)) -> bool {
        self.registry.traits(method).is_some_and(|traits| traits.watched.is_some())
    }

    /// The compiled `.proto` files of the services, for server reflection.
    pub fn descriptors(&self) -> impl Iterator<Item = &'static [u8]> {
        let all = self.registry.services.values().map(|service| service.descriptors());
        all.filter(|descriptors| !descriptors.is_empty())
    }

    /// Runs a reduce method on every shard, and converts the combined result into the response on
    /// this node.
    async fn reduce(&self, call: &Call, caller: Caller) -> Result<Bytes, RequestError> {
        let opening = || RequestError::ShardUnavailable {
            shard: breccia_types::ShardId::default(),
            reason: "this node has only just started; try again".to_owned(),
        };
        let opened = self.opened(&call.service).await?;
        let within = caller.within.unwrap_or(REQUEST_DEADLINE_DEFAULT);
        let scope = Scope { within, ..Scope::default() };
        let node = self.node.reading(caller.consistency.unwrap_or(Consistency::Linearizable));
        // The table does not matter, because the method knows its own tables.
        let table = Arc::clone(node.redis_table());
        let asked = (REDUCTION_ID, call.encode());
        let reduced =
            node.reductions().reduce_encoded(&table, asked, &scope, &Arc::default()).await?;
        let whole = reduced.partial.ok_or_else(opening)?;
        let internal = |reason: String| RequestError::Internal { reason };
        let Answer::Reply(whole) =
            Answer::decode(whole.clone()).map_err(|error| internal(error.to_string()))?
        else {
            return Ok(whole);
        };
        let (opened, method, by) = (Arc::clone(opened), call.method.clone(), call.by.clone());
        let answering = move || match opened.method(&method) {
            Some(Method::Reduce { answer, .. }) => reads::caught(|| answer(whole)),
            _ => Answer::Failed("the method is not a reduce method".to_owned()),
        };
        let name = (call.service.as_str(), call.method.as_str());
        Ok(self.registry.isolation.run_combine(name, move || by.run(answering)).await?.encode())
    }

    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    /// The registry, which has the services' `.proto` files and message names that JSON needs.
    pub(crate) const fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }
}
