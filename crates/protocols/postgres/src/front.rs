//! The entry point of the protocol, and the state that all connections of a node share.

use std::net::SocketAddr;
use std::sync::Arc;

use breccia_resources::memory::{Account, MemoryPool};
use breccia_types::connection::{self, Signal};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::backend::{Backend, Stream};
use crate::cancel::{CancelKey, CancelRegistry};
use crate::connection::Connection;
use crate::interrupts::Interrupts;
use crate::limits::{ALLOWANCE_BYTES, PLAN_CACHE_BYTES_MAX, PLAN_CACHE_BYTES_MIN};
use crate::metrics::Metrics;
use crate::plans::PlanCache;
use crate::socket::Socket;
use crate::startup;
use crate::statistics::Statistics;
use crate::workers::Workers;

/// The message for a client that connects while too many connections are open: SQLSTATE 53300.
pub const TOO_MANY_CONNECTIONS: &[u8] =
    b"E\0\0\0\x39SFATAL\0VFATAL\0C53300\0Mtoo many connections are open\0\0";

/// The PostgreSQL front end of one node. Clones share their state.
#[derive(Clone)]
pub struct Front(Arc<Shared>);

/// The state that all connections of a node share.
pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) metrics: Metrics,
    pub(crate) cancels: CancelRegistry,
    pub(crate) workers: Arc<Workers>,
    pub(crate) plans: Arc<PlanCache>,
    pub(crate) statistics: Arc<Statistics>,
    memory: MemoryPool,
}

impl Front {
    /// Creates a front end whose connections draw on this pool.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, memory: MemoryPool) -> Self {
        let plan_bytes =
            (memory.usage().capacity_bytes / 4).clamp(PLAN_CACHE_BYTES_MIN, PLAN_CACHE_BYTES_MAX);
        Self(Arc::new(Shared {
            backend,
            metrics: Metrics::default(),
            cancels: CancelRegistry::default(),
            workers: Arc::new(Workers::new()),
            plans: Arc::new(PlanCache::new(plan_bytes)),
            statistics: Arc::default(),
            memory,
        }))
    }

    /// Serves a client until it disconnects. Once `stop` is canceled, the connection may finish its
    /// transaction for a few seconds, and then ends with SQLSTATE 57P01.
    pub fn serve(
        &self,
        stream: Box<dyn Stream>,
        peer: SocketAddr,
        stop: &CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.0);
        let account = Account::new(&shared.memory, ALLOWANCE_BYTES);
        let stop = stop.child_token();
        Box::pin(async move {
            let interrupts =
                Interrupts::new(shared.cancels.register(shared.backend.node_id()), stop);
            let mut socket = Socket::new(stream, &account, shared.metrics.clone(), interrupts);
            let _open = shared.metrics.on_connect();
            let result = match startup::admit(&shared, &mut socket, peer).await {
                Ok(Some(client)) => Connection::new(&shared, &mut socket, client).run(peer).await,
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = &result {
                tracing::debug!(%peer, %error, "closing a connection");
            }
            socket.close(result.err()).await;
        })
    }

    /// Cancels the current statement of the connection to this node that has the key. Returns
    /// whether there is such a connection.
    pub fn cancel(&self, key: CancelKey) -> bool {
        self.0.cancels.cancel(key)
    }

    /// Returns the connections to this node, or the one with a process id.
    #[must_use]
    pub fn connections(&self, process_id: Option<i32>) -> Vec<connection::Connection> {
        self.0.cancels.list(process_id)
    }

    /// Interrupts a connection to this node, if it exists.
    pub fn signal(&self, process_id: i32, signal: Signal) {
        self.0.cancels.signal(process_id, signal);
    }

    /// The counters of all connections.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }
}
