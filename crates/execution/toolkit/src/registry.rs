//! The type-erased services of a node, which are looked up by name.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breccia_ring::partition::Partition;
use bytes::Bytes;
use futures::future::BoxFuture;
use prost_reflect::DescriptorPool;

use crate::Result;
use crate::effect::{Effect, EffectPolicy};
use crate::here::{Cluster, Running};
use crate::isolation::Isolation;
use crate::maps::Maps;
use crate::memory::Memory;
use crate::metrics::Counters;
use crate::snapshot::Snapshot;
use crate::table::{Catalog, Tables};
use crate::transaction::Transaction;
use crate::watches::Watchers;

/// The interval between checks of whether the node's services are open.
const OPEN_CHECKED_EVERY: Duration = Duration::from_millis(20);
/// The number of checks after which a request is left to another node or another attempt.
const OPEN_CHECKS_MAX: usize = 100;

/// A [`Service`](crate::Service) of any type.
pub trait AnyService: Send + Sync + 'static {
    /// The full name of the service.
    fn name(&self) -> &'static str;

    /// The compiled `.proto` files of the service.
    #[doc(hidden)]
    fn descriptors(&self) -> &'static [u8];

    /// The names of the service's methods.
    #[doc(hidden)]
    fn methods(&self) -> Vec<&'static str>;

    /// Where a call runs; `None` if there is no such method.
    #[doc(hidden)]
    fn place(&self, method: &str, request: &Bytes) -> Option<Result<Place>>;

    /// The shape of a method; `None` if there is no such method.
    #[doc(hidden)]
    fn shape(&self, method: &str) -> Option<Shape>;

    /// The options of a method; `None` if there is no such method.
    #[doc(hidden)]
    fn traits(&self, method: &str) -> Option<Traits> {
        self.shape(method).map(|_| Traits::default())
    }

    /// The current name of the method that was formerly called `old_name`.
    ///
    /// Every lookup by name accepts a former name, so that stored calls and calls from nodes with
    /// an older release reach the successor. Only [`AnyService::methods`] omits former names.
    #[doc(hidden)]
    fn successor(&self, _old_name: &str) -> Option<&'static str> {
        None
    }

    /// The former names of all methods.
    #[doc(hidden)]
    fn former_names(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// The Rust type of the response of a write method or an effect.
    #[doc(hidden)]
    fn response_type(&self, _method: &str) -> Option<&'static str> {
        None
    }

    /// Splits a request into the requests of its calls.
    #[doc(hidden)]
    fn divide(&self, method: &str, request: Bytes) -> Result<Vec<Bytes>>;

    /// Combines the responses of several calls.
    #[doc(hidden)]
    fn join(&self, method: &str, replies: Vec<Bytes>) -> Result<Bytes>;

    /// Opens the service for one node.
    #[doc(hidden)]
    fn open(&self, tables: &mut Tables) -> Arc<dyn Opened>;
}

/// The properties of a method that determine how it is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// Whether the method is a write method.
    pub writes: bool,
    /// Whether the method only reads rows.
    pub reads: bool,
    /// Whether the method accepts a stream of requests.
    pub takes_stream: bool,
    /// Whether a request is split by key.
    pub is_divided: bool,
    /// Whether the method returns a stream of responses.
    pub gives_stream: bool,
}

/// The options that a method was declared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Traits {
    /// Whether only the program's own functions can call the method. Every effect is internal.
    pub is_internal: bool,
    /// Whether the response is delayed until the call's sends have ended.
    pub waits: bool,
    /// Whether the method is an effect.
    pub is_effect: bool,
    /// If the method is a watch, the read method whose response it streams.
    pub watched: Option<&'static str>,
    /// The key of the method, if it was declared with [`Service::keyed`](crate::Service::keyed).
    pub keyed: Option<Keyed>,
    /// The timeout, retries and concurrency of an effect.
    pub(crate) effect_policy: EffectPolicy,
}

/// How a method derives the partition key from its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Keyed {
    /// The Rust type of each part of the key, such as `String` or `u64`.
    pub key_types: &'static [&'static str],
    /// The number of buckets; 0 if each key is its own partition.
    pub buckets: u32,
}

/// Where a call runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// On the leader of the key, with write access.
    Write(Partition),
    /// On a replica of the key.
    Read(Partition),
    /// On the leader of the key, with a stream of responses.
    Stream(Partition),
    /// On every shard.
    Everywhere,
    /// On the leader of the key, from in-memory state.
    Route {
        /// The key.
        partition: Partition,
        /// Whether the request is safe to retry.
        is_repeatable: bool,
    },
    /// On the node that received the request.
    Here,
    /// On the leader of the sender, after the sender's commit.
    Effect,
    /// On the leader of the key, again after each commit to that key.
    Watch(Partition),
}

/// A service on one node.
pub trait Opened: Send + Sync {
    /// Looks up a method by its current or former name. A watch has no function of its own.
    fn method(&self, name: &str) -> Option<Method<'_>>;
}

type Placing<'m> = Box<dyn Fn(&Bytes) -> Result<Partition> + Send + Sync + 'm>;
type Writing<'m> = Box<dyn Fn(&mut Transaction<'_>, Bytes) -> Result<Bytes> + Send + Sync + 'm>;
type Reading<'m> = Box<dyn Fn(&Snapshot<'_>, Bytes) -> Result<Bytes> + Send + Sync + 'm>;
type Joining<'m> = Box<dyn Fn(Bytes, Bytes) -> Result<Bytes> + Send + Sync + 'm>;
type Streaming<'m> = Box<dyn Fn(&Snapshot<'_>, Bytes, Take<'_>) -> Result<()> + Send + Sync + 'm>;
type Beginning<'m> = Box<dyn Fn() -> Memory + Send + Sync + 'm>;
type Routing<'m> = Box<dyn Fn(Memory, Bytes) -> BoxFuture<'m, Result<Bytes>> + Send + Sync + 'm>;
type Helping<'m> = Box<dyn Fn(Cluster, Bytes) -> BoxFuture<'m, Result<Bytes>> + Send + Sync + 'm>;
type Acting<'m> = Box<dyn Fn(Effect, Bytes) -> BoxFuture<'m, Result<Bytes>> + Send + Sync + 'm>;
type Answering<'m> = Box<dyn Fn(Bytes) -> Result<Bytes> + Send + Sync + 'm>;

/// Accepts one encoded response of a stream, and returns whether more are wanted.
pub(crate) type Take<'t> = &'t mut dyn FnMut(Bytes) -> bool;

/// A method of a service on this node, over encoded messages.
pub enum Method<'m> {
    /// A write method.
    Write {
        /// The key of a request.
        place: Placing<'m>,
        /// The function.
        run: Writing<'m>,
    },
    /// A read method.
    Read {
        /// The function.
        run: Reading<'m>,
    },
    /// A read method that returns a stream.
    Stream {
        /// The function.
        run: Streaming<'m>,
    },
    /// A route method, which responds from in-memory state.
    Route {
        /// Creates the initial state for a shard.
        begin: Beginning<'m>,
        /// The function.
        run: Routing<'m>,
    },
    /// A here method, which runs on the node that received the request.
    Here {
        /// The function.
        run: Helping<'m>,
    },
    /// An effect, which runs after the commit that sent it.
    Effect {
        /// The function.
        run: Acting<'m>,
    },
    /// A reduce method.
    Reduce {
        /// The function of one shard.
        run: Reading<'m>,
        /// Combines two partials.
        join: Joining<'m>,
        /// Converts the combined result into the response.
        answer: Answering<'m>,
    },
}

/// The services of a node.
#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) services: BTreeMap<&'static str, Arc<dyn AnyService>>,
    /// Set once the node is open and the tables exist.
    opened: OnceLock<BTreeMap<&'static str, Arc<dyn Opened>>>,
    /// The services' `.proto` files, read when they are first needed.
    pools: OnceLock<BTreeMap<&'static str, DescriptorPool>>,
    /// The messages that contain maps, for each service that has `.proto` files.
    maps: OnceLock<BTreeMap<&'static str, Maps>>,
    pub(crate) counters: Counters,
    /// The `here` functions that are running.
    pub(crate) running: Running,
    /// The tables of the services. Set just before the services are open.
    pub(crate) catalog: OnceLock<Catalog>,
    /// The watches that wait for commits to the shards that this node leads.
    pub(crate) watchers: Watchers,
    pub(crate) isolation: Isolation,
}

impl Registry {
    pub(crate) fn new(services: impl IntoIterator<Item = Arc<dyn AnyService>>) -> Self {
        let services = services.into_iter().map(|service| (service.name(), service)).collect();
        Self { services, ..Self::default() }
    }

    pub(crate) fn set(&self, opened: BTreeMap<&'static str, Arc<dyn Opened>>) {
        // It is set once, when the node is open.
        let _ = self.opened.set(opened);
    }

    /// Whether the services are open, which implies that their tables exist.
    pub(crate) fn is_open(&self) -> bool {
        self.opened.get().is_some()
    }

    /// Waits briefly until the services are open, and returns whether they are.
    pub(crate) async fn opens_soon(&self) -> bool {
        for _ in 0..OPEN_CHECKS_MAX {
            if self.is_open() {
                break;
            }
            tokio::time::sleep(OPEN_CHECKED_EVERY).await;
        }
        self.is_open()
    }

    /// Waits until the services are open. The deadline of the request bounds the wait.
    pub(crate) async fn wait_until_open(&self) {
        while !self.opens_soon().await {}
    }

    /// A service of this node, once it is open.
    pub(crate) fn opened(&self, name: &str) -> Option<&Arc<dyn Opened>> {
        self.opened.get()?.get(name)
    }

    /// The options of a method; `None` if there is no such method.
    pub(crate) fn traits(&self, (service, method): (&str, &str)) -> Option<Traits> {
        self.services.get(service)?.traits(method)
    }

    /// The messages of a service that contain maps, if it was created with its `.proto` files.
    pub(crate) fn maps(&self, name: &str) -> Option<&Maps> {
        let read = |name: &&'static str| Some((*name, Maps::of(self.pool(name)?, name)));
        self.maps.get_or_init(|| self.services.keys().filter_map(read).collect()).get(name)
    }

    /// The `.proto` files of a service, if it was created with them.
    pub(crate) fn pool(&self, name: &str) -> Option<&DescriptorPool> {
        let read = |service: &Arc<dyn AnyService>| DescriptorPool::decode(service.descriptors());
        let all = || {
            let pools = self
                .services
                .iter()
                .filter_map(|(name, service)| read(service).ok().map(|pool| (*name, pool)));
            pools.collect()
        };
        self.pools.get_or_init(all).get(name)
    }
}
