//! The interface through which a node's front ends call services.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Consistency, Node};
use breccia_ring::partition::Partition;
use breccia_service::commit::CallName;
use breccia_types::id::digest;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::reduce::Scope;
use breccia_types::wire::Writer;
use breccia_types::{RequestError, RequestId, Slot};
use bytes::Bytes;
use futures::stream;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::called_by::CalledBy;
use crate::lanes::Lanes;
use crate::limits::{BRIEF_CALL_TIME_MAX, CALL_TIME_MAX};
use crate::memory::{self, Cluster, Memories};
use crate::metrics::Metrics;
use crate::reads;
use crate::reduction::REDUCTION_ID;
use crate::registry::{Method, Opened, Place, Registry, Shape};
use crate::wire::{Answer, Call, decode_answers};

/// A handle for calling the services of a cluster from one of its nodes. Cheap to clone.
#[derive(Clone)]
pub struct Calls {
    node: Node,
    registry: Arc<Registry>,
    pub(crate) by: CalledBy,
}

/// The interval between checks of whether the node's services are open.
const LOOKED_EVERY: Duration = Duration::from_millis(20);

/// An encoded request.
pub(crate) struct Encoded {
    pub(crate) request: Bytes,
    /// The request as it was received. These bytes distinguish it from other requests.
    pub(crate) identity: Bytes,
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

async fn in_time(
    deadline: Instant,
    answering: impl Future<Output = Result<Bytes, RequestError>>,
) -> Result<Bytes, RequestError> {
    timeout_at(deadline, answering).await.map_err(|_| RequestError::DeadlineExceeded)?
}

impl Calls {
    pub(crate) const fn new(node: Node, registry: Arc<Registry>) -> Self {
        Self { node, registry, by: CalledBy::Anonymous }
    }

    /// Returns a handle whose calls functions attribute to this [`caller`](crate::caller). No
    /// permissions are checked.
    #[must_use]
    pub fn by(&self, by: CalledBy) -> Self {
        Self { by, ..self.clone() }
    }

    /// The name under which the shard remembers a call. The same request ID with a different key,
    /// method or user results in a different name.
    pub(crate) fn name_of(
        &self,
        (service, method): (&str, &str),
        partition: &Partition,
        caller: Caller,
        identity: &[u8],
    ) -> CallName {
        let Some(id) = caller.id else {
            // A retry after a failover must find the first attempt. The ID starts with the time,
            // because rows with ascending keys are written faster.
            let now = self.node.clock().now().as_micros().cast_unsigned();
            let id = u128::from(now) << 64 | u128::from(rand::random::<u64>());
            let name = CallName::new(RequestId::new(id.to_be_bytes()), identity);
            return if caller.within() <= BRIEF_CALL_TIME_MAX { name.briefly() } else { name };
        };
        let mut whole = id.as_bytes().to_vec();
        let mut to = Writer::new(&mut whole);
        to.put_bytes(service.as_bytes());
        to.put_bytes(method.as_bytes());
        to.put_bytes(partition.as_bytes());
        self.by.user().into_iter().for_each(|user| to.put_bytes(user.as_bytes()));
        CallName::new(RequestId::new(digest(&whole)), identity)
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
        let encoded = Encoded { request: request.clone(), identity: request };
        self.answer(method, encoded, caller).await
    }

    pub(crate) async fn answer(
        &self,
        (service, method): (&str, &str),
        Encoded { request, identity }: Encoded,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + caller.within();
        let known = self.registry.services.get(service);
        if self.shape((service, method)).is_divided {
            let whole = stream::iter([Ok(Encoded { request, identity })]);
            let answering = self.answer_each((service, method), whole, caller);
            let answer = timeout_at(deadline, answering).await;
            return answer.map_err(|_| RequestError::DeadlineExceeded)?;
        }
        let placed = known.and_then(|known| known.place(method, &request));
        let placed = placed.ok_or_else(|| CallError::Unknown {
            service: service.to_owned(),
            method: method.to_owned(),
        })?;
        let place = placed.map_err(CallError::Refused)?;
        let (of, method_name) = (service.to_owned(), method.to_owned());
        let call =
            Call { service: of, method: method_name, request, name: None, by: self.by.clone() };
        let answer = match place {
            Place::Write(partition) => {
                let name = self.name_of((service, method), &partition, caller, &identity);
                let calls = [Call { name: Some(name), ..call }];
                let mut answers = self.write(partition.slot(), &calls, deadline).await?;
                Ok(answers.pop().unwrap_or_default())
            }
            Place::Read(partition) => self.ask(partition.slot(), &call, caller, deadline).await,
            Place::Everywhere => in_time(deadline, self.reduce(&call, caller)).await,
            Place::Route { partition, is_repeatable } => {
                let asked = memory::encode(&call, is_repeatable);
                self.node.route_until::<Memories>(partition.slot(), asked, deadline).await
            }
            Place::Here => in_time(deadline, self.help(call, caller)).await,
            Place::Stream(_) => Err(RequestError::InvalidArgument {
                argument: "method",
                reason: format!("{service}/{method} returns a stream of responses"),
            }),
        };
        reply_of(answer?, (service, method))
    }

    /// Runs a method on this node.
    async fn help(&self, call: Call, caller: Caller) -> Result<Bytes, RequestError> {
        let opened = Arc::clone(self.opened(&call.service).await?);
        let cluster = Cluster::new(self.by(CalledBy::service_at(&self.node)), caller);
        Ok(match opened.method(&call.method) {
            Some(Method::Here { run }) => {
                memory::caught(call.by.run_async(run(cluster, call.request))).await.encode()
            }
            _ => Answer::Failed("the method is not a `here` method".to_owned()).encode(),
        })
    }

    /// Waits until the node's services are open, and returns one of them.
    async fn opened(&self, service: &str) -> Result<&Arc<dyn Opened>, RequestError> {
        while !self.registry.is_open() {
            tokio::time::sleep(LOOKED_EVERY).await;
        }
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
        let call = Call { service: of, method: name, request, name: None, by: self.by.clone() };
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

    /// Runs write calls on the leader of a slot's shard, and returns their encoded answers.
    pub(crate) async fn write(
        &self,
        slot: Slot,
        calls: &[Call],
        deadline: Instant,
    ) -> Result<Vec<Bytes>, RequestError> {
        let asked = Call::encode_all(calls);
        let answers = self.node.route_until::<Lanes>(slot, asked, deadline).await?;
        let answers = decode_answers(answers);
        answers.map_err(RequestError::internal)
    }

    /// The names of the services and their methods.
    pub fn methods(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let services = self.registry.services.iter();
        services.flat_map(|(name, service)| service.methods().into_iter().map(|of| (*name, of)))
    }

    /// The [`Shape`] of a method, or the default shape if the method does not exist.
    #[must_use]
    pub fn shape(&self, (service, method): (&str, &str)) -> Shape {
        let service = self.registry.services.get(service);
        service.and_then(|service| service.shape(method)).unwrap_or_default()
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
        let reduced = node.reduce_encoded(&table, asked, &scope, &Arc::default()).await?;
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
        // User code may block.
        let answered = tokio::task::spawn_blocking(move || by.run(answering)).await;
        Ok(answered.map_err(|error| internal(error.to_string()))?.encode())
    }

    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    /// The registry, which has the services' `.proto` files and message names that JSON needs.
    pub(crate) const fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }
}
