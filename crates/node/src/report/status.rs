//! The status and counters of a node and its replicas.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

pub use breccia_replication::SyncTimes;
use breccia_replication::raft::{GroupHealth, GroupStatus, Role};
use breccia_router::RouterMetrics;
use breccia_shard::upgrade::level_of;
pub use breccia_store::WriteStall;
use breccia_store::is_out_of_space;
use breccia_types::{Level, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use crate::handles::ReportsHandle;
use crate::node::{Node, WeakNode};
use crate::storage::local::LocalShard;
use crate::storage::maintenance::{DiskSpace, disk_space};

/// The start of [`ShardStatus::trouble`] for a replica that has a damaged file but is in service.
pub const DAMAGE_PREFIX: &str = "damaged: ";

/// The [`ShardStatus::trouble`] of the replicas on a hung disk.
pub(super) const HUNG: &str = "its disk is hung";

/// The status of a node and its replicas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub node: NodeId,
    /// The node's id, as 40 hexadecimal digits.
    pub id: String,
    /// The number of this run of the node, which increases at every start.
    pub incarnation: u64,
    /// The version of Breccia that the node runs.
    pub version: String,
    /// When the node was opened, in microseconds since 1970.
    pub started_at_micros: i64,
    /// How long the node has been open, in seconds.
    pub uptime_seconds: u64,
    /// The data directory; `None` if the data is in memory.
    pub data_dir: Option<String>,
    /// The fsync policy, which determines when writes are acknowledged.
    pub fsync: String,
    /// Whether the node is ready for reads and writes.
    pub ready: bool,
    /// The reason why the node rejects writes, if it does.
    pub read_only: Option<String>,
    /// The number of tables.
    pub tables: usize,
    /// The node's memory usage.
    pub memory: MemoryStatus,
    /// The node's replicas of data shards, sorted by shard id.
    pub shards: Vec<ShardStatus>,
    /// The node's replica of the meta shard; `None` if it has none yet.
    pub meta: Option<ShardStatus>,
    /// The shards that cannot currently be repaired. Only the leader of the meta shard reports
    /// them.
    #[serde(default)]
    pub stranded: Vec<StrandedShard>,
    /// The highest feature level that the node's version supports.
    pub level_known: Level,
    /// Whether the node keeps the cluster's feature level from rising by itself.
    #[serde(default)]
    pub holds_upgrade: bool,
    /// The correction that the node adds to its wall clock to match the other nodes, in
    /// milliseconds.
    #[serde(default)]
    pub clock_correction_millis: i64,
}

/// A shard that cannot currently be repaired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrandedShard {
    /// The shard's id.
    pub shard: u32,
    /// The reason why the shard cannot be repaired.
    pub reason: String,
}

/// The use of a node's memory budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// The total budget.
    pub budget_bytes: usize,
    /// The memory used by the block cache (including write buffers) and by cached rows.
    pub cache_bytes: u64,
    /// The memory used by write buffers.
    pub write_buffer_bytes: u64,
}

/// The role of a replica in its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShardRole {
    /// The replica orders the shard's writes.
    Leader,
    /// The replica receives the shard's log and votes.
    Follower,
    /// The replica receives the shard's log but does not vote.
    Learner,
    /// The replica is not running.
    Stopped,
}

impl ShardRole {
    /// Returns the role's name in lower case, as it appears in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

/// The status of one replica of a shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard's id.
    pub shard: u32,
    /// The shard's first slot.
    pub slot_first: u16,
    /// The shard's last slot.
    pub slot_last: u16,
    /// The role of this replica.
    pub role: ShardRole,
    /// The shard's leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// The number of replicas that vote.
    pub voters: usize,
    /// The number of replicas that only receive the log.
    pub learners: usize,
    /// The index of the last entry in this replica's log.
    pub last_index: u64,
    /// The index of the last entry that this replica has applied.
    pub applied: u64,
    /// The time since this replica heard from its leader (or, as the leader, from a majority), in
    /// milliseconds.
    pub heard_millis_ago: Option<u64>,
    /// The maximum age of an acknowledged write that this replica has not applied, in milliseconds.
    #[serde(default)]
    pub behind_millis: u64,
    /// The estimated number of rows and versions.
    pub rows_estimate: u64,
    /// The size of the replica's files, in bytes.
    pub disk_bytes: u64,
    /// The approximate part of `disk_bytes` that request ids and their replies take.
    #[serde(default)]
    pub request_id_bytes: u64,
    /// The size of the replica's write buffers, in bytes.
    pub memory_bytes: u64,
    /// The number of commands that are waiting for the log.
    pub waiting: usize,
    /// The reason why the replica is out of service, if it is.
    pub quarantined: Option<String>,
    /// Any other problem with the replica.
    pub trouble: Option<String>,
    /// The shard's feature level.
    #[serde(default)]
    pub level: Level,
    /// Whether the replica's files still hold the rows that a split gave to another shard.
    #[serde(default)]
    pub is_untrimmed: bool,
}

/// Reports the node's status to other nodes, once the node is open.
#[derive(Default)]
pub(crate) struct Reporter(OnceLock<WeakNode>);

impl Reporter {
    pub(crate) fn set(&self, node: WeakNode) {
        // This is called only once, when the node is open.
        let _ = self.0.set(node);
    }

    /// Returns the node's status, or `None` if the node is not open. May block on the disk.
    pub(crate) fn status(&self) -> Option<NodeStatus> {
        self.node().map(|node| node.reports().status())
    }

    /// Returns the node, or `None` if it is not open.
    pub(crate) fn node(&self) -> Option<Node> {
        self.0.get()?.upgrade().map(Node::of)
    }
}

/// The node's counters since it was opened.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct NodeMetrics {
    /// Log entries written.
    pub entries: u64,
    /// Commands applied.
    pub commands: u64,
    /// Bytes written to the log.
    pub bytes: u64,
    /// Batches written.
    pub writes: u64,
    /// Fsyncs of the log.
    pub fsyncs: u64,
    /// The time that the log writer was busy, in microseconds.
    pub writer_busy_micros: u64,
    /// Snapshot transfers to other nodes that were started.
    pub snapshots_sent: u64,
    /// Bytes of snapshot files that were sent.
    pub snapshot_bytes_sent: u64,
    /// Shards that have been split in the whole cluster, since it was bootstrapped or restored.
    pub splits: u64,
}

impl ReportsHandle {
    /// Returns the node's status. May block on the disk.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let inner = &self.node.inner;
        let memory = inner.storage.engine.memory();
        let shards = inner.shared.shards.load_full();
        NodeStatus {
            node: inner.shared.id,
            id: inner.shared.id.to_cluster_name(),
            incarnation: inner.cluster.member.borrow().incarnation,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at_micros: inner.started_at.as_micros(),
            uptime_seconds: inner.started.elapsed().as_secs(),
            data_dir: inner
                .storage
                .options
                .data_dir
                .as_ref()
                .map(|path| path.display().to_string()),
            fsync: inner.storage.options.fsync.to_string(),
            ready: self.node.is_ready(),
            read_only: inner.shared.health.read_only(),
            tables: inner.shared.view.tables().len(),
            memory: MemoryStatus {
                budget_bytes: inner.storage.options.memory_bytes,
                cache_bytes: memory.cache,
                write_buffer_bytes: memory.write_buffers,
            },
            meta: shards.get(&ShardId::META).map(|meta| self.shard_status(meta)),
            shards: self.node.shards().iter().map(|shard| self.shard_status(shard)).collect(),
            stranded: self.stranded(),
            level_known: Level::KNOWN,
            holds_upgrade: self.node.cluster().holds_upgrade(),
            clock_correction_millis: inner.shared.clock.correction_micros() / 1_000,
        }
    }

    fn stranded(&self) -> Vec<StrandedShard> {
        let stuck = self.node.inner.cluster.stuck_shards.lock();
        let stuck = stuck.iter();
        let told = |(shard, stuck): (&ShardId, &breccia_ring::Stuck)| StrandedShard {
            shard: shard.get(),
            reason: stuck.to_string(),
        };
        stuck.map(told).collect()
    }

    fn shard_status(&self, shard: &LocalShard) -> ShardStatus {
        let usage = shard.data.engine().usage();
        let group = shard.group.group_status();
        let slots = self.node.inner.shared.view.placement().slots_ever(shard.id()).unwrap_or(0..=0);
        let millis = |age: std::time::Duration| u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let damage =
            shard.data.health.damage().filter(|_| shard.data.health.quarantined().is_none());
        ShardStatus {
            shard: shard.id().get(),
            slot_first: *slots.start(),
            slot_last: *slots.end(),
            role: role_of(&group),
            leader: group.leader.map(|leader| leader.node),
            term: group.term,
            voters: group.members.voters.len(),
            learners: group.members.learners.len(),
            last_index: group.last_index.get(),
            applied: group.applied.get(),
            heard_millis_ago: group.since_contact.map(millis),
            behind_millis: millis(group.behind),
            rows_estimate: usage.keys_estimate,
            disk_bytes: usage.disk_bytes,
            request_id_bytes: shard.data.request_id_bytes(),
            memory_bytes: usage.memory_bytes,
            waiting: group.waiting,
            quarantined: match &group.health {
                GroupHealth::Quarantined { reason } | GroupHealth::Diverged { reason } => {
                    Some(reason.clone())
                }
                _ => shard.data.health.quarantined(),
            },
            trouble: self
                .is_disk_hung()
                .then(|| HUNG.to_owned())
                .or_else(|| trouble_of(&group.health))
                .or_else(|| Some(format!("{DAMAGE_PREFIX}{}", damage?))),
            level: level_of(shard.data.engine().as_ref()).unwrap_or_default(),
            is_untrimmed: !shard.data.is_trimmed(),
        }
    }

    /// Returns the node's counters since it was opened.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        let counters = self.node.inner.storage.log.counters();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let snapshots = self.node.inner.storage.replicas.groups.snapshots_sent();
        NodeMetrics {
            entries: read(&counters.entries),
            commands: read(&self.node.inner.storage.commands_applied),
            bytes: read(&counters.bytes),
            writes: read(&counters.writes),
            fsyncs: read(&counters.fsyncs),
            writer_busy_micros: read(&counters.busy_micros),
            snapshots_sent: snapshots.count,
            snapshot_bytes_sent: snapshots.bytes,
            splits: self.node.placement().split_count() as u64,
        }
    }

    /// Returns the size and free space of the disk that holds the data directory; `None` if the
    /// data is in memory or the file system cannot be queried.
    #[must_use]
    pub fn disk_space(&self) -> Option<DiskSpace> {
        disk_space(self.node.inner.storage.options.data_dir.as_ref()?).ok()
    }

    /// Whether a write or sync has been waiting for this node's disk for two seconds or more.
    #[must_use]
    pub fn is_disk_hung(&self) -> bool {
        self.node.inner.shared.health.disk.report().is_hung
    }

    /// Returns the durations of the log's syncs since the node was opened.
    #[must_use]
    pub fn sync_times(&self) -> SyncTimes {
        self.node.inner.storage.log.sync_times()
    }

    /// The bytes of log entries that the node retains for replicas that are behind.
    #[must_use]
    pub fn retained_log_bytes(&self) -> u64 {
        self.node.inner.shared.health.retained_log_bytes()
    }

    /// Whether RocksDB is holding writes back, for each of the databases `data` and `log`.
    #[must_use]
    pub fn write_stalls(&self) -> [(&'static str, WriteStall); 2] {
        let storage = &self.node.inner.storage;
        [("data", storage.engine.write_stall()), ("log", storage.log.write_stall())]
    }

    /// Returns counters of where the node's requests have run since it was opened.
    #[must_use]
    pub fn router_metrics(&self) -> RouterMetrics {
        self.node.inner.requests.router.metrics()
    }
}

fn role_of(group: &GroupStatus) -> ShardRole {
    match group.role {
        Role::Leader => ShardRole::Leader,
        Role::Follower | Role::Candidate => ShardRole::Follower,
        Role::Learner => ShardRole::Learner,
        Role::Stopped => ShardRole::Stopped,
    }
}

/// Describes the problem of a replica, if it has one.
fn trouble_of(health: &GroupHealth) -> Option<String> {
    match health {
        GroupHealth::Running | GroupHealth::Closed => None,
        GroupHealth::DiskFull { reason } if is_out_of_space(reason) => {
            Some(format!("waiting for disk space: {reason}"))
        }
        GroupHealth::DiskFull { reason } => Some(format!("waiting for storage: {reason}")),
        GroupHealth::Stalled => Some("committed entries are not being applied".to_owned()),
        GroupHealth::Restarting { reason, failures } => {
            Some(format!("restarting after {failures} failures: {reason}"))
        }
        GroupHealth::Quarantined { reason } => Some(format!("quarantined: {reason}")),
        GroupHealth::Diverged { reason } => Some(format!("conflicting history: {reason}")),
        other => Some(format!("{other:?}")),
    }
}
