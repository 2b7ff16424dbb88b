//! The front end: from a client's bytes to its replies.
//!
//! A `connection` reads its socket and runs the parser. Its `pipeline` executes the commands: it
//! passes writes to the node, reads rows, and delegates everything else to the command's family.
//! `replies` restores the order of the replies. The node is accessed through [`Backend`].

mod backend;
mod connection;
pub(crate) mod emptied;
mod endpoint;
pub mod metrics;
mod pipeline;
mod ranges;
pub(crate) mod read;
mod read_size;
pub(crate) mod replies;
mod socket;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use breccia_activity::{Activity, trace};
use breccia_resources::memory::MemoryPool;
use breccia_types::limits::RESP_CURSORS_MAX;
use breccia_types::redis::Database;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::connection::Connection;
use self::metrics::Metrics;
use self::ranges::RangeCache;
use crate::connection::clients::Client;
use crate::keys::cursors::Cursors;
use crate::messages::Hub;
use crate::messages::events::KeyspaceEvents;
use crate::server::key_count::KeyCounts;
use crate::server::sentinel::MASTER_NAMES;
use crate::server::settings::Settings;

pub use self::backend::{Backend, Call, Databases, InFlight, Merge, Pending, Status, Topology};
pub(crate) use self::endpoint::Endpoint;
pub use self::socket::Stream;

/// The settings of a front end.
#[derive(Debug, Clone)]
pub struct Options {
    /// The node's fsync policy, as the node's settings spell it.
    pub fsync: String,
    /// Whether clients must use this node's advertised address, not the one that they connected to.
    pub is_advertised: bool,
    /// The keys that SCAN, KEYS and DBSIZE cover.
    pub keys_of: KeysOf,
}

/// The keys that a node reports in SCAN, KEYS and DBSIZE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeysOf {
    /// All keys of the cluster, except in the counts for a client that has requested the slot map.
    #[default]
    Cluster,
    /// The keys in the shards that the node leads, for libraries that query every master and
    /// combine the results. A node that leads slots is then never listed as a replica.
    Node,
}

/// The front end of one node. Each connection has a clone, with a node handle for its client.
#[derive(Clone)]
pub struct Front {
    pub(crate) shared: Arc<FrontState>,
    pub(crate) node: Arc<dyn Backend>,
    pub(crate) endpoint: Endpoint,
    /// The names that SENTINEL MASTERS reports.
    pub(crate) master_names: Arc<[String]>,
}

/// The state that all connections of a front end share.
pub(crate) struct FrontState {
    pub(crate) options: Options,
    pub(crate) cursors: Cursors,
    pub(crate) key_counts: KeyCounts,
    pub(crate) hub: Arc<Hub>,
    pub(crate) metrics: Metrics,
    pub(crate) activity: Arc<Activity>,
    /// The id of the first slow request after the last LATENCY RESET.
    pub(crate) latency_first_id: AtomicU64,
    ranges: RangeCache,
    pub(crate) settings: Settings,
    /// Allows only one LCS to run at a time.
    pub(crate) lcs: Semaphore,
    /// The node's memory for requests and replies.
    pub(crate) memory: MemoryPool,
}

impl Front {
    /// Creates a front end. `node` is the handle for clients that have not signed in.
    #[must_use]
    pub fn new(node: Arc<dyn Backend>, options: Options) -> Self {
        let shared = Arc::new(FrontState {
            cursors: Cursors::new(RESP_CURSORS_MAX),
            key_counts: KeyCounts::default(),
            hub: node.databases().hub(),
            metrics: Metrics::default(),
            activity: node.activity(),
            latency_first_id: AtomicU64::new(0),
            ranges: RangeCache::new(),
            settings: Settings::new(&options.fsync),
            lcs: Semaphore::new(1),
            memory: node.request_memory(),
            options,
        });
        let master_names = MASTER_NAMES.map(str::to_owned).into();
        Self { shared, node, endpoint: Endpoint::Cluster, master_names }
    }

    /// Adds names under which Sentinel clients find their master.
    #[must_use]
    pub fn with_master_names(self, names: &[String]) -> Self {
        let added = names.iter().filter(|name| !self.master_names.contains(name));
        Self { master_names: self.master_names.iter().chain(added).cloned().collect(), ..self }
    }

    /// Returns the front end of the node's standalone endpoint, which shares the clients and the
    /// counters of this one. `advertised` is the `host:port` at which clients reach it.
    #[must_use]
    pub fn standalone(&self, advertised: String) -> Self {
        let node = self.node.databases().peek(Database::STANDALONE);
        *self.shared.hub.standalone_address.lock() = advertised;
        Self { node, endpoint: Endpoint::Standalone, ..self.clone() }
    }

    /// Serves a client until it disconnects or `stop` is canceled. `addresses` are the client's
    /// address and the local address.
    pub fn serve(
        &self,
        stream: Box<dyn Stream>,
        addresses: (SocketAddr, SocketAddr),
        stop: &CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let now = self.node.clock().now();
        let clients = &self.shared.hub.clients;
        let registration = clients.register(self.endpoint, addresses, now, stop.child_token());
        Box::pin(trace::scope(Box::pin(Connection::new(self.clone(), stream, registration).run())))
    }

    /// The node's support for everything beyond the strings of database 0.
    pub(crate) fn databases(&self) -> &dyn Databases {
        self.node.databases()
    }

    /// The keys that DBSIZE and INFO count for a client. One that has the slot map adds up the counts
    /// of the nodes.
    pub(crate) fn counted_for(&self, client: &Client) -> KeysOf {
        if client.follows_slots() { KeysOf::Node } else { self.shared.options.keys_of }
    }

    /// The keyspace notifications that are enabled in the cluster.
    pub(crate) fn keyspace_events(&self) -> KeyspaceEvents {
        self.databases().keyspace_events()
    }

    /// The front end's counters.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}
