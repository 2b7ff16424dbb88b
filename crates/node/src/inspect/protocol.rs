//! The control messages with which nodes ask each other for statistics and compactions.

use breccia_activity::{BusyKey, Period, SlowRequest, Span, Stages};
use breccia_store::RangeStats;
use breccia_types::{IndexId, ShardId, TableId};
use serde::{Deserialize, Serialize};

use super::AuditRecord;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InspectRequest {
    Slow {
        limit: usize,
    },
    Busy {
        table: Option<String>,
    },
    Traffic {
        span: Span,
    },
    TokenUses,
    Audit {
        limit: usize,
    },
    Stats {
        shard: ShardId,
        tables: Vec<TableId>,
        is_exact: bool,
    },
    /// Compacts a replica once it has applied the timestamp `after_micros`, if that happens soon.
    Compact {
        shard: ShardId,
        table: TableId,
        prefix: Vec<u8>,
        after_micros: i64,
    },
    Indexes {
        shard: ShardId,
        indexes: Vec<IndexId>,
    },
    /// Asks whether the node's disk is near its reserve.
    DiskReserve,
    PausedPasses,
    /// Asks for the size of each table, and for that of its largest slot if it may be this large.
    Skew {
        shard: ShardId,
        tables: Vec<(TableId, u64)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InspectResponse {
    Slow {
        requests: Vec<SlowRequest>,
        forwarded: Vec<(u64, Stages)>,
    },
    Busy(Vec<BusyKey>),
    Traffic(Vec<Period>),
    /// The id of each token, and its last use in microseconds since 1970.
    TokenUses(Vec<(String, i64)>),
    Audit(Vec<AuditRecord>),
    /// The figures of the requested tables, in order.
    Stats(Vec<RangeStats>),
    Compacted {
        before_bytes: u64,
        after_bytes: u64,
    },
    Indexes(ReplicaIndexes),
    DiskReserve {
        is_near: bool,
    },
    PausedPasses(Vec<PausedPhase>),
    /// The figures of those of the requested tables that the node knows.
    Skew(Vec<(TableId, TableSkew)>),
}

/// The approximate sizes of a table in the files of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableSkew {
    pub(crate) bytes: u64,
    /// The size of the largest slot, or zero if no slot is large enough to be measured.
    pub(crate) slot_bytes: u64,
}

/// The reason why a shard's leader cannot continue a phase of a pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PausedPhase {
    pub(crate) phase: u64,
    pub(crate) reason: String,
}

/// Those of the requested indexes that a replica has installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaIndexes {
    pub(crate) indexes: Vec<ReplicaIndex>,
    /// The reason why the shard's builds are paused. Only the leader knows it.
    pub(crate) obstacle: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaIndex {
    pub(crate) id: IndexId,
    pub(crate) is_built: bool,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}
