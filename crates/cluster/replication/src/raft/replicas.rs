//! All replicas of a node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_resources::tasks::TaskMonitor;
use breccia_transport::{Handler, Method, Transport};
use breccia_types::{NodeClock, ReplicaId, ShardId};
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinHandle;

use super::compaction::{LogBudget, LogLimits};
use super::group::RaftGroup;
use super::log::SharedLog;
use super::machine::MachineSource;
use super::opening::{NodeContext, OpenError};
use super::peers::Peers;
use super::pool::ApplyPool;
use super::proposals::ByteBudget;
use super::receive::{PeerReceiver, ReceiverHandler};
use super::retention::LogRetention;
use super::shared::ReplicaShared;
use super::supervise::Supervisor;
use super::ticker;
use super::timing::Timing;
use super::transfer::{SnapshotsSent, Traffic, TrafficLimits};

/// The configuration of a node's replicas.
pub struct ReplicasConfig {
    /// The transport to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The source of the state machines.
    pub machines: Arc<dyn MachineSource>,
    /// The node's clock.
    pub clock: Arc<NodeClock>,
    /// The number of threads that apply entries.
    pub apply_threads: usize,
    /// The timing parameters, which must be the same on all nodes.
    pub timing: Timing,
    /// Limits on snapshot transfers.
    pub traffic: TrafficLimits,
    /// The directory for snapshots in transit, on the same file system as the shards. Its contents
    /// are removed at startup.
    pub snapshots: PathBuf,
    /// Limits on the size of the logs.
    pub log_limits: LogLimits,
}

/// All replicas of a node, at most one of each shard.
pub struct Replicas {
    timing: Timing,
    clock: Arc<NodeClock>,
    context: Arc<NodeContext>,
    receiver: Arc<PeerReceiver>,
    traffic: Arc<Traffic>,
    budget: Arc<ByteBudget>,
    log_budget: Arc<LogBudget>,
    log_retention: Arc<LogRetention>,
    groups: RwLock<BTreeMap<ShardId, Arc<RaftGroup>>>,
    ticker: Mutex<Option<JoinHandle<()>>>,
    monitor: TaskMonitor,
    /// Held while a replica is being opened, removed or closed.
    opening: tokio::sync::Mutex<()>,
}

impl Replicas {
    /// The transport methods that must be routed to [`Replicas::handler`].
    pub const METHODS: std::ops::RangeInclusive<u8> = 1..=5;

    /// Creates an empty set of replicas on the node's shared log. Must be called within a Tokio
    /// runtime.
    ///
    /// # Errors
    /// [`OpenError::Folder`] or [`OpenError::Timing`].
    pub fn new(log: Arc<SharedLog>, config: ReplicasConfig) -> Result<Self, OpenError> {
        Self::with_monitor(log, config, TaskMonitor::default())
    }

    /// Creates an empty set of replicas, whose background tasks report panics to `monitor`.
    ///
    /// # Errors
    /// As [`Replicas::new`].
    pub fn with_monitor(
        log: Arc<SharedLog>,
        config: ReplicasConfig,
        monitor: TaskMonitor,
    ) -> Result<Self, OpenError> {
        if !config.timing.is_possible() {
            return Err(OpenError::Timing);
        }
        let folder = |error: std::io::Error| OpenError::Folder { reason: error.to_string() };
        let outgoing = emptied(&config.snapshots, "outgoing").map_err(folder)?;
        let incoming = emptied(&config.snapshots, "incoming").map_err(folder)?;
        let traffic = Arc::new(Traffic::new(config.traffic));
        let clock = || Arc::clone(&config.clock);
        let receiver = Arc::new(PeerReceiver::new(Arc::clone(&traffic), incoming, clock()));
        let peers = Arc::new(Peers::new(config.transport, clock(), monitor.clone()));
        peers.report_to(&receiver);
        let heartbeat = config.timing.heartbeat;
        let ticking = ticker::run(Arc::downgrade(&receiver), Arc::downgrade(&log), heartbeat);
        let ticker = Mutex::new(Some(tokio::spawn(monitor.watch("raft-ticker", ticking))));
        let context = Arc::new(NodeContext {
            log,
            peers,
            machines: config.machines,
            pool: ApplyPool::start(config.apply_threads).map_err(folder)?,
            traffic: Arc::clone(&traffic),
            outgoing,
        });
        Ok(Self {
            timing: config.timing,
            clock: config.clock,
            context,
            receiver,
            traffic,
            budget: Arc::default(),
            log_budget: LogBudget::new(config.log_limits),
            log_retention: Arc::default(),
            groups: RwLock::default(),
            ticker,
            monitor,
            opening: tokio::sync::Mutex::default(),
        })
    }

    /// The handler for messages from replicas on other nodes.
    #[must_use]
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::new(ReceiverHandler(Arc::clone(&self.receiver)))
    }

    /// The directory for exported files. It is on the file system of the shards, and is emptied at
    /// startup.
    #[must_use]
    pub fn exports_directory(&self) -> &Path {
        &self.context.outgoing
    }

    /// Statistics on the snapshots sent to other nodes.
    #[must_use]
    pub fn snapshots_sent(&self) -> SnapshotsSent {
        self.traffic.sent()
    }

    /// Whether a snapshot for this node's replica of a shard is being received or installed.
    #[must_use]
    pub fn is_receiving_snapshot(&self, shard: ShardId) -> bool {
        self.receiver.is_receiving(shard)
    }

    /// Sets whether any node is offline. While one is, idle logs keep the entries that it may need.
    pub fn set_one_away(&self, is_one_away: bool) {
        self.log_budget.set_one_away(is_one_away);
    }

    /// The space that the logs use for replicas that are behind.
    #[must_use]
    pub fn log_retention(&self) -> Arc<LogRetention> {
        Arc::clone(&self.log_retention)
    }

    /// Whether [`Replicas::handler`] handles this method.
    #[must_use]
    pub fn takes(method: Method) -> bool {
        Self::METHODS.contains(&method.0)
    }

    /// Opens a replica, or creates an empty one for its leader to fill. A replica that fails to
    /// open is retried in the background, and its status reports the failure.
    ///
    /// # Errors
    /// [`OpenError::Occupied`] if this node already has another replica of the shard.
    pub async fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<Arc<RaftGroup>, OpenError> {
        let _opening = self.opening.lock().await;
        if let Some(group) = self.get(shard) {
            let present = group.replica();
            let occupied = OpenError::Occupied { replica: present };
            return if present == replica { Ok(group) } else { Err(occupied) };
        }
        let shared = Arc::new(ReplicaShared::new(
            shard,
            replica,
            self.timing,
            Arc::clone(&self.clock),
            Arc::clone(&self.budget),
        ));
        let supervisor = Supervisor {
            shared,
            context: Arc::clone(&self.context),
            receiver: Arc::clone(&self.receiver),
            log_budget: Arc::clone(&self.log_budget),
            log_retention: self.log_retention(),
        };
        let (group, opened) = RaftGroup::start(supervisor, &self.monitor).await;
        if let Err(error) = opened {
            tracing::error!(%shard, %replica, %error, "cannot open a replica");
        }
        let group = Arc::new(group);
        self.groups.write().insert(shard, Arc::clone(&group));
        Ok(group)
    }

    /// The node's replica of a shard.
    #[must_use]
    pub fn get(&self, shard: ShardId) -> Option<Arc<RaftGroup>> {
        self.groups.read().get(&shard).cloned()
    }

    /// All replicas, by shard.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<RaftGroup>> {
        self.groups.read().values().cloned().collect()
    }

    /// Closes a shard's replica and removes its log. The caller must remove the replica's data, and
    /// must never reuse its id.
    ///
    /// # Errors
    /// [`OpenError::Log`] if the log cannot be removed. The replica is closed regardless.
    pub async fn remove(&self, shard: ShardId) -> Result<(), OpenError> {
        let _opening = self.opening.lock().await;
        let removed = self.groups.write().remove(&shard);
        let Some(group) = removed else { return Ok(()) };
        group.close().await;
        let destroyed = self.context.destroy(shard, group.replica()).await;
        destroyed.map_err(|error| OpenError::Log { reason: error.to_string() })
    }

    /// Closes all replicas.
    pub async fn close(&self) {
        let _opening = self.opening.lock().await;
        let groups = std::mem::take(&mut *self.groups.write());
        futures::future::join_all(groups.values().map(|group| group.close())).await;
        self.context.peers.close();
        let ticker = self.ticker.lock().take();
        if let Some(ticker) = ticker {
            ticker.abort();
            // Once the task has been canceled or has finished, it holds no replica and no log.
            let _ = ticker.await;
        }
    }
}

/// Creates a directory, removing anything that an earlier run left in it.
fn emptied(root: &Path, name: &str) -> std::io::Result<PathBuf> {
    let folder = root.join(name);
    match std::fs::remove_dir_all(&folder) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}
