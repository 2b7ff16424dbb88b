//! The requests that the coordinator of a recovery sends to the surviving nodes, and their handlers.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_replication::raft::{Ballot, ForcedMembership, GroupHealth, LogId, LogSummary};
use breccia_shard::applied::read_applied;
use breccia_transport::TcpTransport;
use breccia_types::{
    Level, LogIndex, Member, NodeClock, NodeId, ReplicaId, ShardId, TableId, Timestamp,
};
use serde::{Deserialize, Serialize};

use super::tables::TableSurvey;
use super::transactions::{OwedPart, owed_parts};
use crate::storage::local::LocalShard;
use crate::storage::replicas::LocalReplicas;
use crate::transactions::Resolver;

/// A request to a surviving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum RecoveryRequest {
    /// Report the node's replicas and its view of the cluster.
    Survey,
    /// Ban nodes, durably.
    Ban { nodes: Vec<NodeId> },
    /// Make a replica the only voter of its shard.
    Force(Force),
    /// Report how the tables of the shards that the node leads differ from the catalog.
    Tables { catalog: BTreeSet<TableId> },
    /// Resolve the abandoned transactions in the shards that the node leads.
    Transactions,
}

/// The response to a [`RecoveryRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum RecoveryResponse {
    Survey(NodeSurvey),
    Tables(TableSurvey),
    Transactions { aborted: Vec<String> },
    Done,
}

/// The replica that becomes the only voter of a shard; see [`ForcedMembership`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Force {
    pub(super) shard: ShardId,
    pub(super) node: NodeId,
    pub(super) replica: ReplicaId,
    pub(super) last: EntryId,
    pub(super) term_seen: u64,
    pub(super) survivors: Vec<(ReplicaId, NodeId)>,
}

/// A surviving node's replicas, and its view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeSurvey {
    /// The last entry of the meta shard that the view reflects.
    pub(super) applied: LogIndex,
    /// Read only by a coordinator of version 0.4.0.
    pub(super) level: Level,
    /// The members, and the nodes that the meta shard records as banned.
    pub(super) members: Vec<Member>,
    /// The nodes that the meta shard records as banned.
    pub(super) recorded_bans: BTreeSet<NodeId>,
    /// The nodes that this node rejects.
    pub(super) bans: BTreeSet<NodeId>,
    /// The encoded placement of the data shards.
    pub(super) placement: Vec<u8>,
    pub(super) replicas: Vec<ReplicaSurvey>,
    /// The participants of the open decisions in those replicas.
    #[serde(default)]
    pub(super) owed_parts: Vec<OwedPart>,
}

/// The state of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaSurvey {
    pub(super) shard: ShardId,
    pub(super) replica: ReplicaId,
    pub(super) is_damaged: bool,
    /// Whether the replica is the leader, and has applied everything that is committed.
    pub(super) is_serving: bool,
    /// Whether a snapshot may be about to replace the log.
    pub(super) is_receiving: bool,
    /// The replica has every write that was acknowledged before this time.
    pub(super) complete_until: Option<Timestamp>,
    /// `None` if the replica is not running.
    pub(super) log: Option<LogSurvey>,
}

/// A [`LogSummary`] as it is sent between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogSurvey {
    pub(super) term: u64,
    pub(super) is_leader: bool,
    pub(super) base: EntryId,
    pub(super) run_ends: Vec<EntryId>,
    pub(super) committed: EntryId,
    pub(super) voter_sets: Vec<BTreeSet<ReplicaId>>,
}

/// A [`LogId`] as it is sent between nodes. The order is the same: a greater id is more up to date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct EntryId {
    pub(super) term: u64,
    pub(super) leader: ReplicaId,
    pub(super) index: LogIndex,
}

impl LogSurvey {
    /// The last entry of the log.
    pub(super) fn last(&self) -> EntryId {
        self.run_ends.last().copied().unwrap_or(self.base)
    }

    /// Whether the replica has never received a snapshot or an entry.
    pub(super) fn is_empty(&self) -> bool {
        self.last() == EntryId::default()
    }

    /// Whether the log contains an entry that is known to be committed.
    pub(super) fn contains(&self, committed: EntryId) -> bool {
        let run = self.run_ends.iter().find(|end| committed.index <= end.index);
        // Entries up to the base are committed too, so they cannot differ.
        committed.index <= self.base.index
            || run.is_some_and(|end| (end.term, end.leader) == (committed.term, committed.leader))
    }
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self { term: id.ballot.term, leader: id.ballot.replica, index: id.index }
    }
}

impl From<LogSummary> for LogSurvey {
    fn from(log: LogSummary) -> Self {
        Self {
            term: log.term,
            is_leader: log.is_leader,
            base: log.base.into(),
            run_ends: log.run_ends.into_iter().map(EntryId::from).collect(),
            committed: log.committed.into(),
            voter_sets: log.voter_sets,
        }
    }
}

/// This node's part in a recovery.
#[derive(Clone)]
pub(crate) struct Survivor {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) network: Option<TcpTransport>,
    pub(crate) resolver: Resolver,
}

impl Survivor {
    /// Handles a request from the coordinator of a recovery.
    pub(crate) async fn serve(&self, request: RecoveryRequest) -> Result<RecoveryResponse, String> {
        let node = self.clone();
        let blocking = match request {
            RecoveryRequest::Ban { nodes } => {
                self.ban(nodes).await.map_err(|error| error.to_string())?;
                return Ok(RecoveryResponse::Done);
            }
            RecoveryRequest::Force(force) => {
                return self.force(force).map(|()| RecoveryResponse::Done);
            }
            RecoveryRequest::Transactions => {
                let aborted = self.resolver.resolve_now().await.map_err(|it| it.to_string())?;
                return Ok(RecoveryResponse::Transactions { aborted });
            }
            RecoveryRequest::Survey => {
                tokio::task::spawn_blocking(move || node.survey().map(RecoveryResponse::Survey))
            }
            RecoveryRequest::Tables { catalog } => tokio::task::spawn_blocking(move || {
                let survey = node.survey_tables(&catalog);
                survey.map(RecoveryResponse::Tables).map_err(|error| error.to_string())
            }),
        };
        blocking.await.map_err(|error| error.to_string())?
    }

    /// May block on the disk.
    fn survey(&self) -> Result<NodeSurvey, String> {
        let state = self.replicas.cluster.state().ok_or("it does not know its cluster yet")?;
        let shards = self.replicas.shards.load_full();
        Ok(NodeSurvey {
            applied: state.applied,
            level: state.level,
            members: state.members.values().chain(state.banned.values()).cloned().collect(),
            recorded_bans: state.banned.keys().copied().collect(),
            bans: self.replicas.cluster.bans(),
            placement: state.placement.encode(),
            replicas: shards.values().map(|shard| self.survey_replica(shard)).collect(),
            owed_parts: owed_parts(shards.values()),
        })
    }

    fn survey_replica(&self, shard: &LocalShard) -> ReplicaSurvey {
        let group = &shard.group;
        // Before the log is read, so that a snapshot shows up in one or the other.
        let is_receiving = self.replicas.groups.is_receiving_snapshot(shard.id());
        let is_given_up = matches!(group.group_status().health, GroupHealth::Quarantined { .. });
        let caught_up = group.staleness().map(|age| self.clock.now().saturating_sub(age));
        // Timestamps increase along the log, so no earlier write can be missing.
        let applied = read_applied(shard.data.engine().as_ref()).ok();
        let last_write =
            applied.map(|applied| applied.timestamp).filter(|at| *at != Timestamp::MIN);
        ReplicaSurvey {
            shard: shard.id(),
            replica: group.replica(),
            is_damaged: is_given_up
                || group.is_diverged()
                || shard.data.health.quarantined().is_some(),
            is_serving: group.may_read(),
            is_receiving,
            complete_until: caught_up.max(last_write).max(group.logged_until()),
            log: group.log_summary().map(LogSurvey::from),
        }
    }

    fn force(&self, force: Force) -> Result<(), String> {
        let Force { shard, replica, last, term_seen, survivors, .. } = force;
        let shards = self.replicas.shards.load();
        let held = shards.get(&shard).filter(|held| held.group.replica() == replica);
        let held = held.ok_or_else(|| format!("it no longer holds {replica} of {shard}"))?;
        let last = LogId::new(Ballot::new(last.term, last.leader), last.index);
        let survivors = survivors.into_iter().collect();
        let forced = held.group.force_sole_voter(ForcedMembership { last, term_seen, survivors });
        forced.map_err(|_| format!("its replica of {shard} may still have a leader"))?;
        tracing::warn!(%shard, %replica, %last, "recovery made this replica the only voter");
        Ok(())
    }
}
