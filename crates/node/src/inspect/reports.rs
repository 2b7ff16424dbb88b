//! The results of inspections.

use std::sync::Arc;

use breccia_activity::SlowRequest;
use breccia_store::RangeStats;
use breccia_types::{ShardId, Table};
use serde::{Deserialize, Serialize};

/// The contents of a table, on one replica of each shard.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TableStats {
    /// The table.
    pub table: Arc<Table>,
    /// The sum over the shards. Its largest rows are those whose keys the caller may read.
    pub total: RangeStats,
    /// The figures of each shard, without the largest rows.
    pub shards: Vec<(ShardId, RangeStats)>,
}

/// The result of compacting one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompactedReplica {
    /// The shard.
    pub shard: ShardId,
    /// The peer address of the replica's node.
    pub node: String,
    /// The approximate size of the compacted keys on disk before the compaction.
    pub before_bytes: u64,
    /// Their approximate size on disk afterward.
    pub after_bytes: u64,
}

/// A slow request, and the node that received it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlowEntry {
    /// The address at which that node serves gRPC and REST.
    pub node: String,
    /// The request. Its stages include those on the node to which it was forwarded.
    pub request: SlowRequest,
}

/// A line of a node's audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditRecord {
    /// The time, in the format of RFC 3339.
    pub time: String,
    /// The address at which the node serves gRPC and REST.
    #[serde(default)]
    pub node: String,
    /// The user who made the request.
    pub user: String,
    /// The client's IP address, if it is known.
    pub from: Option<String>,
    /// What was requested.
    pub action: String,
    /// `done`, `refused` or `unknown`.
    pub outcome: String,
}
