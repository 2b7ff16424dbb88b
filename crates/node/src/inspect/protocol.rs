//! The control messages with which nodes ask each other for statistics and compactions.

use std::cmp::Reverse;
use std::time::Duration;

use breccia_activity::{BusyKey, Period, SlowRequest, Span, Stages};
use breccia_store::RangeStats;
use breccia_types::{Member, NodeId, ShardId, TableId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::{AuditRecord, Gathered, Missing};
use crate::cluster::control::{Answer, Ask};
use crate::node::Node;

/// How long a node may take to report what it has in memory.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// The number of busy keys that each node reports.
const BUSY_KEYS_MAX: usize = 200;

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

impl Node {
    /// Sends a request to every member.
    pub(super) async fn inspect_all(
        &self,
        request: InspectRequest,
    ) -> Gathered<(Member, InspectResponse)> {
        self.inspect_members(self.members(), request).await
    }

    /// Sends a request to some members.
    pub(super) async fn inspect_members(
        &self,
        members: Vec<Member>,
        request: InspectRequest,
    ) -> Gathered<(Member, InspectResponse)> {
        let asked =
            members.iter().map(|it| self.inspect(it.node, request.clone(), REPORTED_WITHIN));
        let responses = join_all(asked).await;
        let mut gathered = Gathered { items: Vec::new(), missing: Vec::new() };
        for (member, response) in members.into_iter().zip(responses) {
            match response {
                Ok(response) => gathered.items.push((member, response)),
                Err(reason) => gathered.missing.push(Missing { part: member.peer, reason }),
            }
        }
        gathered
    }

    pub(super) async fn inspect(
        &self,
        node: NodeId,
        request: InspectRequest,
        within: Duration,
    ) -> Result<InspectResponse, String> {
        match self.ask_node(node, Ask::Inspect { request }, within).await {
            Ok(Answer::Inspect { response }) => Ok(response),
            Ok(_) => Err("unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(crate) async fn serve_inspection(
        &self,
        request: InspectRequest,
    ) -> Result<InspectResponse, String> {
        let activity = self.activity();
        Ok(match request {
            InspectRequest::Slow { limit } => {
                let mut requests = activity.slow.requests();
                requests.truncate(limit);
                InspectResponse::Slow { requests, forwarded: activity.slow.forwarded() }
            }
            InspectRequest::Busy { table } => {
                let mut keys = activity.sampler.busy_keys();
                keys.retain(|key| table.as_ref().is_none_or(|table| *table == key.table));
                keys.sort_unstable_by_key(|key| Reverse(key.reads + key.writes));
                keys.truncate(BUSY_KEYS_MAX);
                InspectResponse::Busy(keys)
            }
            InspectRequest::Traffic { span } => {
                InspectResponse::Traffic(activity.sampler.traffic(span))
            }
            InspectRequest::TokenUses => {
                InspectResponse::TokenUses(self.inner.cluster.token_uses.list())
            }
            InspectRequest::Audit { limit } => {
                InspectResponse::Audit(self.audit_tail(limit).await?)
            }
            InspectRequest::Stats { shard, tables, is_exact } => {
                InspectResponse::Stats(self.count_replica(shard, &tables, is_exact).await?)
            }
            InspectRequest::Compact { shard, table, prefix, after_micros } => {
                self.compact_replica(shard, table, &prefix, after_micros).await?
            }
        })
    }
}
