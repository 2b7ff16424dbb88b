//! The control protocol: requests between nodes other than client requests and replication. Nodes
//! use it to join, to report their status and to change the replicas of shards.
//!
//! Each message is a version byte followed by JSON, because the messages are rare and small.

mod serving;

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_activity::slots::SlotPeriod;
use breccia_tls::{Invitation, Keyring};
use breccia_transport::{Call, Method, Refusal, Transport, TransportError};
use breccia_types::connection::Connection;
use breccia_types::lock::Lock;
use breccia_types::{ClusterId, KeysHeld, LogIndex, Member, NodeId, ReplicaId, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(crate) use self::serving::Control;
use crate::backup::{BackupRequest, BackupResponse};
use crate::cluster::connections::ConnectionRequest;
use crate::cluster::driver::preview::{MovePlan, PlannedChange};
use crate::cluster::driver::shortages::SpaceShortage;
use crate::cluster::leaders::LeaderReport;
use crate::cluster::leases::LeaseRequest;
use crate::cluster::probe::Probe;
use crate::cut::{CutRequest, CutResponse};
use crate::handles::ClusterHandle;
use crate::inspect::protocol::{InspectRequest, InspectResponse};
use crate::recovery::protocol::{RecoveryRequest, RecoveryResponse};
use crate::report::backlog::ShardBacklog;
use crate::report::methods::MethodHealth;
use crate::report::programs::ProgramReport;
use crate::report::status::NodeStatus;
pub(crate) use crate::rpc::AskError;
use crate::split::{BlockedSplit, SplitAt, SplitOutcome, SplitStatus};
use crate::storage::disk_health::DiskReport;
pub(crate) use crate::storage::led::{LedShard, MembersSeen};
use crate::transactions::advisory;
use crate::transactions::locks::Succession;
use crate::transactions::status::Overdue;

/// The transport method for [`Ask::Join`], which a node may call before it belongs to a cluster.
pub(crate) const JOIN: Method = Method(0x50);
/// The transport method for all control requests except joining and fetching keys.
pub(crate) const ASK: Method = Method(0x51);

/// The transport method for [`Ask::Keys`], which any TLS peer may call.
pub(crate) const ENTER: Method = Method(0x52);

/// The version of the message format.
const VERSION: u8 = 1;
/// The code that starts the refusal of a request which the receiver does not know. It is part of
/// the protocol: all released versions send these bytes.
const UNSUPPORTED_CODE: &str = "unknown variant";

/// A control request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(crate) enum Ask {
    /// Join the cluster. An existing member sends this to receive the response again.
    Join {
        /// The joining node.
        member: Member,
        /// The keys that a new node has. A member that rejoins sends none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keys: Option<KeysHeld>,
    },
    /// Fetch the private keys of the cluster.
    Keys {
        /// Proves that the node may have the keys.
        invitation: Option<Invitation>,
    },
    /// Report the shards that the node leads, and their state.
    Led,
    /// Report only what clients need to find the leaders.
    Leaders,
    /// Report the requests that the node has recently received for each slot.
    Load,
    /// Report the node's status.
    Status,
    /// Report the unfinished work of services in the shards that the node leads.
    Backlog,
    /// Report the node's release, and the warnings of its services.
    Program,
    /// Report the node's wall-clock time.
    Clock,
    /// Report the state of the node's disk.
    Disk,
    /// Try to reach these nodes, and report the result.
    Probe { peers: BTreeSet<NodeId> },
    /// Change the replicas of a shard that the node leads.
    Change {
        /// The shard.
        shard: ShardId,
        /// The replicas on which the change was planned. It fails if they differ now.
        seen: MembersSeen,
        /// The change.
        change: Change,
    },
    /// Transfer leadership of a shard to another replica.
    Transfer {
        /// The shard.
        shard: ShardId,
        /// The new leader.
        to: ReplicaId,
    },
    /// Take part in a recovery.
    Recover {
        /// The step of the recovery.
        request: RecoveryRequest,
    },
    /// Take part in a cut, or in a check of replicas.
    Cut {
        /// The step.
        request: CutRequest,
    },
    /// Take part in a backup or a restore drill.
    Backup {
        /// The step.
        request: BackupRequest,
    },
    /// Report the moves that the placement driver on this node would make.
    Plan {
        /// The hypothetical change.
        change: PlannedChange,
    },
    /// Have a shard split, unless the placement driver on this node sees an obstacle.
    Split {
        /// The shard.
        shard: ShardId,
        /// How to choose the slot.
        at: SplitAt,
    },
    /// Split a shard that the node leads.
    Seal {
        /// The shard.
        shard: ShardId,
        /// How to choose the slot.
        at: SplitAt,
    },
    /// Prepare the children of a shard of which the node has a replica.
    PrepareSplit {
        /// The shard.
        shard: ShardId,
        /// The ids that its children will probably get.
        children: [ShardId; 2],
    },
    /// Report on splits, as the placement driver on this node sees them.
    SplitStatus,
    /// Report the copies that wait for disk space, as the placement driver on this node sees them.
    Shortages,
    /// Report statistics, or compact a table.
    Inspect {
        /// What to do.
        request: InspectRequest,
    },
    /// Cancel the statement of the PostgreSQL connection that has this key.
    Cancel { key: u64 },
    /// List or interrupt PostgreSQL connections.
    Connections { request: ConnectionRequest },
    /// List the locks of all connections.
    Locks,
    /// Keep the row locks of a leader that is about to hand over or split its shard.
    InheritLocks { succession: Succession },
    /// Report whether a claim on an advisory lock has ended.
    Claim { probe: advisory::Probe },
    /// Report whether the node still coordinates the attempt of a transaction that has this id.
    Attempt { attempt: u64 },
    /// Report the old transactions and long waits in the shards that the node leads.
    Transactions,
    /// Take part in the leases on the catalog.
    Lease { request: LeaseRequest },
}

/// A control response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(crate) enum Answer {
    /// The node is a member.
    Joined {
        /// The cluster.
        cluster: ClusterId,
        /// The joining node's replica of the meta shard.
        meta_replica: ReplicaId,
        /// The nodes of the cluster.
        members: Vec<Member>,
        /// The nodes that recoveries have banned.
        #[serde(default)]
        bans: Vec<NodeId>,
    },
    /// The node's report on its leadership and health.
    Led {
        /// The shards that the node leads.
        shards: Vec<LedShard>,
        /// The node's damaged replicas, whether or not it leads their shards.
        #[serde(default)]
        damaged: Vec<(ShardId, ReplicaId)>,
        /// Whether the node rejects writes, temporarily or until it is restarted.
        #[serde(default)]
        is_read_only: bool,
        /// Whether the node's storage has failed, so that it stores nothing until it is restarted.
        #[serde(default)]
        has_failed: bool,
        /// The first background task that has failed on the node, and why.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        task_failure: Option<String>,
        /// Whether the node is about to shut down.
        #[serde(default)]
        is_stopping: bool,
        /// Whether the node's clock is wrong.
        #[serde(default)]
        is_off_time: bool,
        /// The keys that the node has.
        #[serde(default)]
        keys: KeysHeld,
        /// Whether the node is registering a new node, during which the CA must not change.
        #[serde(default)]
        is_registering: bool,
        /// The state of the node's disk and of its new replicas.
        #[serde(default)]
        storage: StorageReport,
        /// Whether the node has requests to report in response to [`Ask::Load`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_load: bool,
    },
    /// The response to [`Ask::Leaders`].
    Leaders { report: LeaderReport },
    /// The private keys of the cluster.
    Keys {
        /// All keys that are in use.
        keys: Box<Keyring>,
    },
    /// The node may not have the keys.
    NotInvited {
        /// The reason for the rejection.
        reason: String,
    },
    /// The node's time.
    Clock {
        /// The uncorrected wall-clock time, in microseconds since 1970.
        micros: i64,
    },
    /// The response to [`Ask::Load`].
    Load { periods: Vec<SlotPeriod> },
    /// The response to [`Ask::Disk`].
    Disk { disk: DiskReport },
    /// The response to [`Ask::Probe`].
    Probe { probe: Probe },
    /// The node's status.
    Status {
        /// The complete status.
        status: Box<NodeStatus>,
    },
    /// The response to [`Ask::Backlog`].
    Backlog {
        /// The shards that the node leads.
        shards: Vec<ShardBacklog>,
        /// The methods that are stuck or have crashed on the node.
        #[serde(default)]
        methods: Vec<MethodHealth>,
    },
    /// The response to [`Ask::Program`].
    Program { report: ProgramReport },
    /// The response to [`Ask::Connections`] and [`Ask::Locks`].
    Connections { connections: Vec<Connection>, locks: Vec<Lock> },
    /// The response to [`Ask::Claim`].
    Claim { state: advisory::ClaimState },
    /// The response to [`Ask::Attempt`].
    Attempt { is_working: bool },
    /// The response to [`Ask::Transactions`].
    Transactions { overdue: Vec<Overdue> },
    /// A lease on the catalog, which began `age` before it was requested. It is valid once the holder
    /// has applied the entry at `index`.
    Lease { index: LogIndex, age: Duration },
    /// The request succeeded.
    Done,
    /// The response to [`Ask::Recover`].
    Recover {
        /// The result of the step.
        response: RecoveryResponse,
    },
    /// The response to [`Ask::Cut`].
    Cut {
        /// The result of the step.
        response: CutResponse,
    },
    /// The response to [`Ask::Backup`].
    Backup {
        /// The result of the step.
        response: BackupResponse,
    },
    /// The response to [`Ask::Plan`].
    Plan {
        /// The planned moves.
        plan: MovePlan,
    },
    /// The response to [`Ask::Split`] and [`Ask::Seal`].
    Split {
        /// The split, or the reason why there was none.
        result: Result<SplitOutcome, BlockedSplit>,
    },
    /// The response to [`Ask::SplitStatus`].
    SplitStatus {
        /// The report.
        status: SplitStatus,
    },
    /// The response to [`Ask::Shortages`].
    Shortages {
        /// The shortages, the most urgent first.
        shortages: Vec<SpaceShortage>,
    },
    /// The response to [`Ask::Inspect`].
    Inspect {
        /// The result.
        response: InspectResponse,
    },
    /// The request failed, and may be retried when conditions have changed.
    NotDone {
        /// The reason for the failure.
        reason: String,
    },
}

/// A change of a shard's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub(crate) enum Change {
    /// Starts sending the log to a new replica.
    AddLearner { replica: ReplicaId, node: NodeId },
    /// Turns learners into voters.
    Promote { replicas: BTreeSet<ReplicaId> },
    /// Replaces a voter with a learner.
    Replace { old: ReplicaId, new: ReplicaId },
    /// Exchanges the roles of a voter and a learner. Only the meta shard's leader requests this, of
    /// itself.
    Swap { old: ReplicaId, new: ReplicaId },
    /// Turns voters into learners.
    Demote { replicas: BTreeSet<ReplicaId> },
    /// Removes a learner.
    Remove { replica: ReplicaId },
}

/// What the placement driver needs to know about a node's storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StorageReport {
    /// The free disk space above the reserve, if the node has a disk.
    pub(crate) spare_bytes: Option<u64>,
    /// The space that the log gives up as the disk fills.
    #[serde(default)]
    pub(crate) retained_log_bytes: u64,
    /// The size of the rows that are not in files yet, for the replicas that have any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) buffered_bytes: Vec<(ShardId, u64)>,
    /// The node's replicas that have their data, among the children of unfinished splits.
    pub(crate) filled: Vec<ReplicaId>,
    /// The shards whose replicas on the node are not trimmed yet.
    pub(crate) untrimmed: Vec<ShardId>,
    /// The node's replicas that have a damaged file, whether or not they are still in service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) damaged_files: Vec<(ShardId, ReplicaId)>,
    /// The node's replicas that do not keep up with their leaders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lagging: Vec<(ShardId, ReplicaId)>,
    /// The node's replicas that have not caught up since they were opened, or all its replicas
    /// while it starts or replays a long log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaying: Vec<(ShardId, ReplicaId)>,
    #[serde(default)]
    pub(crate) disk: DiskReport,
}

/// Sends a control request to another node.
pub(crate) async fn ask(
    transport: &dyn Transport,
    to: NodeId,
    question: &Ask,
    timeout: Duration,
) -> Result<Answer, AskError> {
    let call = Call { method: question.method(), body: encode(question), timeout };
    let answered = transport.call(to, call).await;
    let answer = match answered {
        Ok(answer) => answer,
        Err(TransportError::Refused { refusal, .. }) => {
            return Err(decode_refusal(&refusal));
        }
        Err(error) => return Err(error.into()),
    };
    match decode(&answer) {
        Ok(Answer::NotDone { reason }) | Err(reason) => Err(AskError::NotDone { reason }),
        Ok(answer) => Ok(answer),
    }
}

impl Ask {
    const fn method(&self) -> Method {
        match self {
            Self::Join { .. } => JOIN,
            Self::Keys { .. } => ENTER,
            _ => ASK,
        }
    }
}

impl ClusterHandle {
    /// Sends a control request to a member, which may be this node.
    pub(crate) fn ask_node(
        &self,
        to: NodeId,
        request: Ask,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Answer, AskError>> {
        Box::pin(async move {
            if to != self.node.id() {
                return ask(self.node.inner.shared.transport.as_ref(), to, &request, timeout).await;
            }
            let answering = self.node.inner.cluster.control.answer(request);
            match tokio::time::timeout(timeout, answering).await {
                Ok(Answer::NotDone { reason }) => Err(AskError::NotDone { reason }),
                Ok(answer) => Ok(answer),
                Err(_) => Err(AskError::NotDone { reason: "the request timed out".to_owned() }),
            }
        })
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    let mut encoded = vec![VERSION];
    // Only a map with non-string keys could fail to serialize, and the messages have none.
    encoded.extend(serde_json::to_vec(value).unwrap_or_default());
    encoded.into()
}

fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, json)) => serde_json::from_slice(json).map_err(|error| error.to_string()),
        Some((version, _)) => Err(format!("unknown control message version {version}")),
        None => Err("the control message is empty".to_owned()),
    }
}

/// A well-formed message that is not a known request must come from a newer version.
fn decode_request(bytes: &[u8]) -> Result<Ask, Refusal> {
    decode(bytes).map_err(|reason| {
        if decode::<serde::de::IgnoredAny>(bytes).is_ok() {
            Refusal(format!("{UNSUPPORTED_CODE}: {reason}").into())
        } else {
            Refusal(reason.into())
        }
    })
}

fn decode_refusal(refusal: &Refusal) -> AskError {
    if refusal.0.starts_with(UNSUPPORTED_CODE.as_bytes()) {
        return AskError::Unsupported;
    }
    AskError::NotDone { reason: String::from_utf8_lossy(&refusal.0).into_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_of_a_newer_version_is_unsupported_and_a_truncated_one_is_not() {
        let error = |bytes: &[u8]| decode_refusal(&decode_request(bytes).expect_err("rejects"));
        assert_eq!(error(b"\x01{\"ask\":\"novelty\"}"), AskError::Unsupported);
        assert_eq!(error(b"\x01{\"ask\":\"probe\",\"peers\":\"all\"}"), AskError::Unsupported);
        assert!(matches!(error(b"\x01{\"ask\":"), AskError::NotDone { .. }));
        let released = Refusal("unknown variant `probe`, expected one of `join`, `keys`".into());
        assert_eq!(decode_refusal(&released), AskError::Unsupported);
    }
}
