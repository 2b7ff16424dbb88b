//! The requests of a cut, and how a node serves them.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use breccia_replication::raft::{CutError, Leadership};
use breccia_store::StoreError;
use breccia_types::{LogIndex, NodeId, ReplicaId, ShardId, Timestamp};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::hold::HOLD_LIMIT_MAX;
use super::{CutId, Cuts};
use crate::base::digest::{TableDigest, TableLayout};
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;
use crate::storage::space::Disk;

/// A step of a cut or a check, for the shards that it concerns on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CutRequest {
    /// Report the leaders of the replicas, after flushing them if `flush` is set.
    Prepare { shards: Vec<ShardId>, flush: bool },
    /// Hold back proposals for at most `limit`.
    Close { cut: CutId, shards: Vec<ShardId>, limit: Duration },
    /// Run the action at the end of each log.
    Pin { cut: CutId, ends: Vec<LogEnd>, action: Action },
    /// Confirm and end the holds.
    Open { cut: CutId, ends: Vec<LogEnd> },
    /// Wait until the actions have captured the states.
    Settle { cut: CutId, shards: Vec<ShardId> },
    /// Wait briefly for the digests of a shard. They are computed only while this is repeated.
    Collect { cut: CutId, shard: ShardId },
    /// End the cut's holds, pins and actions, and discard their results.
    Abandon { cut: CutId },
    /// Take a replica out of service, so that it is rebuilt.
    Quarantine { shard: ShardId, replica: ReplicaId },
}

/// The response to a [`CutRequest`]. Each list has one result per shard, in the request's order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CutResponse {
    /// The response to `Prepare`.
    Prepared(Vec<Result<Prepared, Failure>>),
    /// The response to `Close`.
    Closed(Vec<Result<LogEnd, Failure>>),
    /// The response to `Pin`, `Open` and `Settle`, and, without results, to `Abandon` and
    /// `Quarantine`. `None` means success.
    Done(Vec<Option<Failure>>),
    /// The response to `Collect` while the digests are being computed.
    Pending,
    /// The final response to `Collect`.
    Collected(Result<Vec<TableDigest>, Failure>),
}

/// What a pinned replica does at the cut.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Export the shard's files.
    Export,
    /// Compute the digests of these tables.
    Digest { tables: Vec<TableLayout> },
}

/// A replica that can take part in a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prepared {
    pub(super) term: u64,
    /// The node of the leader in that term, if the replica knows it.
    pub(super) leader: Option<NodeId>,
}

/// The end of a shard's log while its leader holds back proposals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(super) shard: ShardId,
    pub(super) term: u64,
    pub(super) index: LogIndex,
    pub(super) timestamp: Timestamp,
}

/// The reason why a replica did not complete a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) reason: String,
}

/// What a [`Failure`] says about the replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureKind {
    /// Nothing: the cut collided with another cut, an election or a change of the log.
    Conflict,
    /// The replica is unreachable, stopped or too slow.
    Unavailable,
    /// The replica's data is corrupt.
    Damaged,
}

impl Failure {
    pub(crate) fn unavailable(reason: impl ToString) -> Self {
        Self { kind: FailureKind::Unavailable, reason: reason.to_string() }
    }
}

impl From<CutError> for Failure {
    fn from(error: CutError) -> Self {
        let kind = match error {
            CutError::Stopped | CutError::PinExpired | CutError::Installing => {
                FailureKind::Unavailable
            }
            _ => FailureKind::Conflict,
        };
        Self { kind, reason: error.to_string() }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let kind = match error {
            StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. } => FailureKind::Damaged,
            _ => FailureKind::Unavailable,
        };
        Self { kind, reason: error.to_string() }
    }
}

/// This node's part in cuts.
#[derive(Clone)]
pub(crate) struct CutParticipant {
    pub(crate) node: NodeId,
    pub(crate) shards: ShardMap,
    pub(crate) cuts: Cuts,
    pub(crate) exports_directory: PathBuf,
    pub(crate) disk: Disk,
    /// The limit of the rate at which exports read, in bytes per second.
    pub(crate) read_rate: Option<NonZeroU64>,
    /// Canceled when the node stops.
    pub(crate) stop: CancellationToken,
}

impl CutParticipant {
    /// Serves a request from the coordinator of a cut, which may be this node.
    pub(crate) fn serve(&self, request: CutRequest) -> BoxFuture<'_, Result<CutResponse, String>> {
        Box::pin(async move {
            let cuts = &self.cuts;
            Ok(match request {
                CutRequest::Prepare { shards, flush } => {
                    CutResponse::Prepared(self.prepare_replicas(&shards, flush).await)
                }
                CutRequest::Close { cut, shards, limit } => {
                    let limit = limit.min(HOLD_LIMIT_MAX);
                    let closing = shards.into_iter().map(|shard| self.close_log(cut, shard, limit));
                    CutResponse::Closed(join_all(closing).await)
                }
                CutRequest::Pin { cut, ends, action } => done(self.start_jobs(cut, &ends, &action)),
                CutRequest::Open { cut, ends } => {
                    done(join_all(ends.into_iter().map(|end| self.open_log(cut, end))).await)
                }
                CutRequest::Settle { cut, shards } => {
                    done(join_all(shards.into_iter().map(|shard| cuts.settled(cut, shard))).await)
                }
                CutRequest::Collect { cut, shard } => {
                    let collected = cuts.collect(cut, shard).await.transpose();
                    collected.map_or(CutResponse::Pending, CutResponse::Collected)
                }
                CutRequest::Abandon { cut } => {
                    cuts.cancel(cut);
                    let shards = self.shards.load();
                    shards.values().for_each(|local| local.group.abandon_cut(cut.token()));
                    done([])
                }
                CutRequest::Quarantine { shard, replica } => {
                    self.quarantine_replica(shard, replica)?;
                    done([])
                }
            })
        })
    }

    async fn prepare_replicas(
        &self,
        shards: &[ShardId],
        flush: bool,
    ) -> Vec<Result<Prepared, Failure>> {
        let mut ready = Vec::with_capacity(shards.len());
        for shard in shards {
            ready.push(match self.replica_in_service(*shard) {
                Ok(local) if flush => flushed(local).await,
                found => found,
            });
        }
        // Leaders may have changed during the flushes.
        let describe = |local: LocalShard| {
            let leader = match local.group.leadership() {
                Leadership::Own => Some(self.node),
                Leadership::Other(hint) => hint.map(|hint| hint.node),
                Leadership::Stopped => return Err(CutError::Stopped.into()),
            };
            let term = local.group.group_status().term;
            Ok(Prepared { term, leader })
        };
        ready.into_iter().map(|local| local.and_then(describe)).collect()
    }

    async fn close_log(
        &self,
        cut: CutId,
        shard: ShardId,
        limit: Duration,
    ) -> Result<LogEnd, Failure> {
        let local = self.local_replica(shard)?;
        let held = local.group.hold_for(cut.token(), limit).await?;
        // Its children may already have later writes than the other shards of the cut.
        if local.data.is_sealed() {
            let reason = "the shard is being split".to_owned();
            return Err(Failure { kind: FailureKind::Conflict, reason });
        }
        Ok(LogEnd { shard, term: held.term, index: held.index, timestamp: held.timestamp })
    }

    async fn open_log(&self, cut: CutId, end: LogEnd) -> Result<(), Failure> {
        let group = self.local_replica(end.shard)?.group;
        Ok(group.confirm_hold(cut.token(), end.term, end.index).await?)
    }

    fn quarantine_replica(&self, shard: ShardId, replica: ReplicaId) -> Result<(), String> {
        // A late request must not hit the replica that has replaced the one that was checked.
        let local = self.local_replica(shard).ok().filter(|it| it.group.replica() == replica);
        let local = local.ok_or_else(|| "the replica has already been removed".to_owned())?;
        let reason = "a check found that this replica differs from the majority".to_owned();
        local.data.health.quarantine(shard, reason);
        Ok(())
    }

    /// This node's replica of a shard, unless it is quarantined.
    pub(super) fn replica_in_service(&self, shard: ShardId) -> Result<LocalShard, Failure> {
        let local = self.local_replica(shard)?;
        if local.group.is_diverged() {
            return Err(Failure::unavailable("it has a conflicting history; see `breccia doctor`"));
        }
        match local.data.health.quarantined() {
            Some(reason) => Err(Failure::unavailable(format!("it is out of service: {reason}"))),
            None => Ok(local),
        }
    }

    fn local_replica(&self, shard: ShardId) -> Result<LocalShard, Failure> {
        let found = self.shards.load().get(&shard).cloned();
        found.ok_or_else(|| Failure::unavailable("the node has no replica of the shard"))
    }
}

async fn flushed(local: LocalShard) -> Result<LocalShard, Failure> {
    let engine = local.data.engine();
    tokio::task::spawn_blocking(move || engine.flush()).await.map_err(Failure::unavailable)??;
    Ok(local)
}

fn done(results: impl IntoIterator<Item = Result<(), Failure>>) -> CutResponse {
    CutResponse::Done(results.into_iter().map(Result::err).collect())
}
