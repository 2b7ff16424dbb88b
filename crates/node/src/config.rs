//! The configuration of an embedded node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use breccia_activity::SLOW_THRESHOLD_DEFAULT;
use breccia_replication::FsyncPolicy;
use breccia_ring::Weight;
use breccia_shard::{Reductions, Service};
use breccia_types::limits::{
    COPY_BYTES_PER_SECOND_DEFAULT, MEMORY_BYTES_DEFAULT, QUERY_DISK_BYTES_DEFAULT, SHARDS_DEFAULT,
};
use breccia_types::time::{Clock, JumpGuard, SystemClock};

use crate::backup::BackupConfig;
use crate::base::lease::since_boot;
use crate::cluster::discovery::Discovery;
use crate::requests::route::Routes;
use crate::restore::ClusterRestore;

/// The default for [`NodeConfig::replace_after`].
pub const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(10 * 60);

/// Where a node keeps its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Storage {
    /// In this directory, which is created if it does not exist.
    Disk(PathBuf),
    /// In memory only. All data is lost when the node stops.
    Memory,
}

impl Storage {
    pub(crate) fn data_dir(&self) -> Option<&Path> {
        match self {
            Self::Disk(path) => Some(path),
            Self::Memory => None,
        }
    }
}

/// How a node finds the other nodes of its cluster, and how they reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peering {
    /// The address to listen on, as `host:port`. Port 0 selects any free port.
    pub listen: String,
    /// The host that other nodes connect to, if it differs from the host in `listen`.
    pub advertise: Option<String>,
    /// The cluster to join: the `host:port` addresses of its nodes, or a join token. If the list is
    /// empty, a new node bootstraps a cluster.
    pub join: Vec<String>,
    /// The node's failure domain, such as a rack or a data center; empty if it has none. The
    /// replicas of a shard are placed in different zones, as long as there are enough zones.
    pub zone: String,
    /// How the node detects which other nodes are alive.
    pub membership: MembershipKind,
}

/// How a node detects which other nodes are alive. All nodes of a cluster should use the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MembershipKind {
    /// Nodes gossip over UDP, on the port of [`Peering::listen`]. Gossip also spreads their
    /// addresses, so they find each other even if all of them have moved at once.
    #[default]
    Gossip,
    /// A node uses the member list in the meta shard and the state of its own connections.
    Static,
}

/// How a node runs reductions.
#[derive(Clone, Default)]
pub struct ReduceConfig {
    /// The reductions that the node can run. All nodes of a cluster should have the same ones.
    pub reductions: Reductions,
    /// The maximum number of threads that read rows for reductions at a time. Defaults to
    /// [`NodeConfig::threads`].
    pub threads: Option<usize>,
    /// The maximum number of other nodes that the node queries at once. Defaults to
    /// `REDUCE_FAN_IN`.
    pub fan_in: Option<usize>,
}

/// The settings for [`Node::open`](crate::Node::open).
pub struct NodeConfig {
    /// Where the node keeps its data.
    pub storage: Storage,
    /// The number of shards of a new cluster. Defaults to `shards_default`. An existing data
    /// directory keeps its shards. Until one of them is split, it is rejected if a different number
    /// is given.
    pub shards: Option<u32>,
    /// The number of shards of a new cluster if `shards` is `None`. Defaults to `SHARDS_DEFAULT`.
    pub shards_default: u32,
    /// How other nodes reach this node; `None` for a standalone node.
    pub peering: Option<Peering>,
    /// How a new node that has [`NodeConfig::peering`] but nothing to join finds its cluster.
    pub discovery: Discovery,
    /// The backup from which a new cluster is formed. Every node needs the same value and a data
    /// directory, and fetches its shards during [`Node::wait_until_formed`](crate::Node::wait_until_formed),
    /// before which it must serve no requests.
    pub restore: Option<ClusterRestore>,
    /// Where the node sends its part of each backup. An unreachable store does not keep the node
    /// from starting.
    pub backups: Option<BackupConfig>,
    /// The node's share of replicas and leaders, relative to the weights of the other nodes.
    pub weight: Weight,
    /// Whether nodes must authenticate each other. If so, a cluster that this node bootstraps has a
    /// CA, and the node does not join a cluster without one. A cluster also gets a CA when it
    /// leaves `open` mode.
    pub is_secured: bool,
    /// Additional host names and IP addresses for the certificate that is presented to clients.
    pub tls_names: Vec<String>,
    /// The number of replicas of each shard in a new cluster, as far as there are enough nodes.
    /// Defaults to `REPLICAS_DEFAULT`. An existing cluster keeps its number.
    pub replicas: Option<u8>,
    /// How long a node may be silent before its replicas are rebuilt on other nodes, if there are
    /// any.
    pub replace_after: Duration,
    /// Whether the cluster keeps its feature level after every node has been upgraded, until
    /// `breccia upgrade finish`. It is held for as long as any node has this setting.
    pub holds_upgrade: bool,
    /// The memory budget for the block cache, the write buffers and everything else, in bytes.
    pub memory_bytes: usize,
    /// The number of threads of each kind: for applying writes, for compactions and for reductions.
    /// Requests are served on the caller's runtime.
    pub threads: usize,
    /// When writes are acknowledged.
    pub fsync: FsyncPolicy,
    /// The free disk space below which writes are rejected, in bytes. The default depends on the
    /// size of the disk.
    pub disk_reserve_bytes: Option<u64>,
    /// A further limit on the log entries that are retained for replicas that are behind, in bytes.
    /// By default, only the disk space and the memory budget limit them.
    pub retained_log_bytes_max: u64,
    /// The disk space that queries may use for cached columns and for rows that do not fit in
    /// memory, in bytes. With 0, or with [`Storage::Memory`], queries use only memory.
    pub query_disk_bytes: u64,
    /// The rate at which the node sends copies of shards to other nodes, in bytes per second.
    pub copy_bytes_per_second: u64,
    /// Services in addition to the built-in ones. All nodes of a cluster should have the same ones.
    /// Service ids below 1,000 are reserved for Breccia.
    pub services: Vec<Arc<dyn Service>>,
    /// How reductions run.
    pub reduce: ReduceConfig,
    /// The route methods that the node serves from memory, for the shards that it leads.
    pub routes: Routes,
    /// The duration from which a request is recorded as slow; `None` records no request.
    pub slow_threshold: Option<Duration>,
    /// The source of wall-clock time.
    pub clock: Box<dyn Clock>,
}

impl NodeConfig {
    /// Returns the default settings, with the data in `data_dir`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self::with_storage(Storage::Disk(data_dir.into()))
    }

    /// Returns the default settings, with the data in memory.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::with_storage(Storage::Memory)
    }

    fn with_storage(storage: Storage) -> Self {
        Self {
            storage,
            shards: None,
            shards_default: SHARDS_DEFAULT,
            peering: None,
            discovery: Discovery::default(),
            restore: None,
            backups: None,
            weight: Weight::default(),
            is_secured: false,
            tls_names: Vec::new(),
            replicas: None,
            replace_after: REPLACE_AFTER_DEFAULT,
            holds_upgrade: false,
            memory_bytes: MEMORY_BYTES_DEFAULT,
            threads: cores(),
            fsync: FsyncPolicy::Always,
            disk_reserve_bytes: None,
            retained_log_bytes_max: u64::MAX,
            query_disk_bytes: QUERY_DISK_BYTES_DEFAULT,
            copy_bytes_per_second: COPY_BYTES_PER_SECOND_DEFAULT,
            services: Vec::new(),
            reduce: ReduceConfig::default(),
            routes: Routes::default(),
            slow_threshold: Some(SLOW_THRESHOLD_DEFAULT),
            clock: Box::new(JumpGuard::new(SystemClock, since_boot)),
        }
    }
}

/// Returns the number of processor cores that this process may use, which is the default for
/// [`NodeConfig::threads`].
#[must_use]
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from)
}
