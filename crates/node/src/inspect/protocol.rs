//! The control messages with which nodes ask each other for statistics and compactions.

use breccia_activity::{BusyKey, Period, SlowRequest, Span, Stages};
use breccia_store::RangeStats;
use breccia_types::{ShardId, TableId};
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
}
