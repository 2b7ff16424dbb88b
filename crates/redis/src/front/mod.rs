//! The front end: from a client's bytes to its replies.
//!
//! A `connection` reads its socket and has the parser find commands. Its `pipeline` executes them: it hands
//! writes to the node, reads rows, and leaves the rest to the command's family. `replies` restores their order.
//! The node is behind [`Backend`].

mod backend;
mod connection;
pub mod metrics;
mod pipeline;
pub(crate) mod read;
mod replies;
mod socket;

use std::net::SocketAddr;
use std::sync::Arc;

use breccia_resources::memory::MemoryPool;
use breccia_types::limits::RESP_CURSORS_MAX;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::connection::Connection;
use self::metrics::Metrics;
use crate::connection::clients::Clients;
use crate::keys::cursors::Cursors;
use crate::server::key_count::KeyCount;
use crate::server::settings::Settings;

pub use self::backend::{Backend, Call, InFlight, Merge, Pending, Status, Topology};
pub use self::socket::Stream;

/// What a front end is started with.
#[derive(Debug, Clone)]
pub struct Options {
    /// The node's fsync policy, in its own words.
    pub fsync: String,
    /// Whether clients reach this node only where the cluster says.
    pub is_advertised: bool,
    /// Of which keys SCAN, KEYS and DBSIZE tell.
    pub keys_of: KeysOf,
}

/// Of which keys a node tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeysOf {
    /// All: whichever node is asked, the answer is the same.
    #[default]
    Cluster,
    /// Those in shards that the node leads, for libraries that ask every master and join the answers. For
    /// them a node that leads slots is nobody's replica.
    Node,
}

/// The front end of one node. Each connection has a clone, with the node as its client may use it.
#[derive(Clone)]
pub struct Front {
    pub(crate) shared: Arc<Shared>,
    pub(crate) node: Arc<dyn Backend>,
}

/// What all connections share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) clients: Arc<Clients>,
    pub(crate) cursors: Cursors,
    pub(crate) key_count: KeyCount,
    pub(crate) metrics: Metrics,
    pub(crate) settings: Settings,
    /// Held by the one LCS that runs.
    pub(crate) lcs: Semaphore,
    /// The node's memory for requests and replies.
    pub(crate) memory: MemoryPool,
}

impl Front {
    /// For a node as clients may use it that have not signed in.
    #[must_use]
    pub fn new(node: Arc<dyn Backend>, options: Options) -> Self {
        let shared = Arc::new(Shared {
            clients: Arc::default(),
            cursors: Cursors::new(RESP_CURSORS_MAX),
            key_count: KeyCount::default(),
            metrics: Metrics::default(),
            settings: Settings::new(&options.fsync),
            lcs: Semaphore::new(1),
            memory: node.request_memory(),
            options,
        });
        Self { shared, node }
    }

    /// Serves a client that connected from one address to another, until it leaves or `stop` is cancelled.
    #[must_use]
    pub fn serve(
        &self,
        stream: Box<dyn Stream>,
        addresses: (SocketAddr, SocketAddr),
        stop: &CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let now = self.node.clock().now();
        let registration = self.shared.clients.register(addresses, now, stop.child_token());
        Box::pin(Connection::new(self.clone(), stream, registration).run())
    }

    /// What it has done.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}
