//! The state that the components of a node share.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use breccia_activity::Activity;
use breccia_resources::memory::MemoryPool;
use breccia_resources::tasks::TaskMonitor;
use breccia_transport::{TcpTransport, Transport};
use breccia_types::{NodeClock, NodeId};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::base::view::ClusterView;
use crate::cluster::alone::Alone;
use crate::cluster::connections::LocalConnections;
use crate::redis::messenger::Messenger;
use crate::report::certificates::Certificates;
use crate::report::methods::MethodMonitor;
use crate::storage;
use crate::storage::health::NodeHealth;
use crate::storage::replicas::ShardMap;

/// The state that `storage`, `requests` and `cluster` all use.
pub(crate) struct NodeShared {
    pub(crate) id: NodeId,
    pub(crate) clock: Arc<NodeClock>,
    /// The cluster state, as far as this node has applied the meta shard's log.
    pub(crate) view: Arc<ClusterView>,
    /// The replicas on this node, including that of the meta shard.
    pub(crate) shards: ShardMap,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The TCP transport; `None` for a standalone node.
    pub(crate) network: Option<TcpTransport>,
    pub(crate) tasks: Tasks,
    /// The subscribers and blocked clients of the Redis protocol, and the way to those of others.
    pub(crate) messenger: Arc<Messenger>,
    /// The memory for the requests and responses of clients.
    pub(crate) request_memory: MemoryPool,
    /// The slow requests and busy keys of this node's clients.
    pub(crate) activity: Arc<Activity>,
    pub(crate) certificates: Certificates,
    /// Set if the node runs services.
    pub(crate) method_monitor: OnceLock<MethodMonitor>,
    /// Set if the node serves the PostgreSQL protocol.
    pub(crate) connections: parking_lot::Mutex<Option<Weak<dyn LocalConnections>>>,
}

impl NodeShared {
    pub(crate) fn new(
        id: NodeId,
        clock: NodeClock,
        view: Arc<ClusterView>,
        network: Option<TcpTransport>,
        request_memory: MemoryPool,
    ) -> Self {
        let transport: Arc<dyn Transport> = match &network {
            Some(network) => Arc::new(network.clone()),
            None => Arc::new(Alone),
        };
        let health = Arc::new(NodeHealth::default());
        let tasks = Tasks {
            stop: CancellationToken::new(),
            running: parking_lot::Mutex::default(),
            monitor: health.tasks.clone(),
            network: network.clone(),
        };
        Self {
            id,
            clock: Arc::new(clock),
            view,
            shards: ShardMap::default(),
            health,
            transport,
            network,
            tasks,
            messenger: Arc::default(),
            request_memory,
            activity: Arc::default(),
            certificates: Certificates::default(),
            method_monitor: OnceLock::new(),
            connections: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn for_storage(&self) -> storage::Dependencies {
        storage::Dependencies {
            id: self.id,
            clock: Arc::clone(&self.clock),
            view: Arc::clone(&self.view),
            shards: Arc::clone(&self.shards),
            health: Arc::clone(&self.health),
            transport: Arc::clone(&self.transport),
        }
    }
}

impl crate::Node {
    /// The pool that front ends charge their clients' requests and responses to.
    #[doc(hidden)]
    #[must_use]
    pub fn request_memory(&self) -> &MemoryPool {
        &self.inner.shared.request_memory
    }

    /// The records to which front ends add their clients' requests.
    #[doc(hidden)]
    #[must_use]
    pub fn activity(&self) -> &Arc<Activity> {
        &self.inner.shared.activity
    }
}

/// The node's background tasks. They run until the node stops or fails to open.
pub(crate) struct Tasks {
    pub(crate) stop: CancellationToken,
    running: parking_lot::Mutex<Vec<JoinHandle<()>>>,
    monitor: TaskMonitor,
    /// The transport that other nodes are connected to; `None` for a standalone node.
    network: Option<TcpTransport>,
}

impl Tasks {
    /// Spawns a task, which must exit on its own once `stop` is canceled. If it panics, the node
    /// becomes unhealthy and reports `name`.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.running.lock().push(tokio::spawn(self.monitor.watch(name, task)));
    }

    pub(crate) async fn end(&self) {
        self.stop.cancel();
        let running = std::mem::take(&mut *self.running.lock());
        for task in running {
            // The monitor has caught any panic, so an error means that the runtime is stopping.
            let _ = task.await;
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop.cancel();
        // Open connections would keep their request handlers alive.
        if let (Some(network), Ok(runtime)) =
            (self.network.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { network.shutdown(Duration::ZERO).await });
        }
    }
}
