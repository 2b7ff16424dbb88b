//! Starts a replica from the contents of its state machine and its log.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use breccia_raft::{Content, LogId, LogIds, Moment, Raft, Restored, StoredMembership};
use breccia_types::{LogIndex, ReplicaId, ShardId};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::clock;
use super::cut::CutState;
use super::freshness::{Freshness, RunId};
use super::log::{GroupLog, LogError, SharedLog};
use super::machine::{MachineSource, Position, unreadable};
use super::peers::Peers;
use super::pool::ApplyPool;
use super::progress::ApplyProgress;
use super::proofs::ProofIssuer;
use super::published::{PublishedState, WatchedState};
use super::replica::{Replica, ReplicaState};
use super::shared::ReplicaShared;
use super::snapshot::Exports;
use super::transfer::Traffic;
use crate::consensus::ApplyError;

/// Bytes of the log that are read at a time when scanning for membership entries.
const SCANNED_BYTES: usize = 4 << 20;

/// The reason why a replica cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The replica's state machine cannot be opened.
    #[error("cannot open the state machine: {0}")]
    Machine(#[from] ApplyError),
    /// The replica's log cannot be opened.
    #[error("cannot open the log: {reason}")]
    Log {
        /// A description of the cause.
        reason: String,
    },
    /// The timing parameters are inconsistent.
    #[error("the timing parameters would not allow a leader to be elected")]
    Timing,
    /// A snapshot directory cannot be created, or an apply thread cannot be started.
    #[error("cannot create a snapshot directory or start an apply thread: {reason}")]
    Folder {
        /// A description of the cause.
        reason: String,
    },
    /// The node already has another replica of the shard.
    #[error("this node already has replica {replica} of the shard")]
    Occupied {
        /// The existing replica.
        replica: ReplicaId,
    },
}

impl From<LogError> for OpenError {
    fn from(error: LogError) -> Self {
        Self::Log { reason: error.to_string() }
    }
}

/// The resources that all replicas of a node share.
pub(crate) struct NodeContext {
    pub(crate) log: Arc<SharedLog>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) machines: Arc<dyn MachineSource>,
    pub(crate) pool: ApplyPool,
    pub(crate) traffic: Arc<Traffic>,
    /// The directory for exported snapshots.
    pub(crate) outgoing: PathBuf,
}

impl NodeContext {
    /// Starts a run of a replica.
    pub(crate) async fn open(
        &self,
        shared: &Arc<ReplicaShared>,
    ) -> Result<Arc<Replica>, OpenError> {
        let ReplicaShared { shard, id, timing, .. } = **shared;
        let machine = self.pool.open(Arc::clone(&self.machines), shard, id).await?;
        let position = machine.with(|machine| machine.position()).await?;
        let position = position.map(Position::decode).transpose().map_err(unreadable)?;
        let position = position.unwrap_or_default();
        let (log, at) = (Arc::clone(&self.log), position.clone());
        let opened = tokio::task::spawn_blocking(move || restore(&log, shard, id, &at)).await;
        let lost = |error: tokio::task::JoinError| OpenError::Log { reason: error.to_string() };
        let (log, restored, committed) = opened.map_err(lost)??;
        shared.clock.advance_past(position.timestamp);
        let progress = Arc::new(ApplyProgress::default());
        // The data in a newly opened state machine is not necessarily durable, because the same
        // process may have had it open before.
        progress.on_durable(restored.log.base().index);
        progress.on_applied(position.log_id.index);
        progress.on_bytes_applied(usize::try_from(log.bytes()).unwrap_or(usize::MAX));
        let mut raft = Raft::start(id, timing.pace(), rand::random(), restored, clock::now());
        raft.recall_committed(committed);
        // Every node acts on its own replica of the meta shard, for example to finish a drop. A node
        // that sees the effect, and then catches up with the leader, must also find the cause.
        raft.set_applies_first(shard == ShardId::META);
        let exports = Exports::new(shard, id, self.outgoing.clone(), timing.reply_timeout());
        Ok(Arc::new_cyclic(|me| Replica {
            shared: Arc::clone(shared),
            log,
            machine,
            peers: Arc::clone(&self.peers),
            traffic: Arc::clone(&self.traffic),
            runtime: Handle::current(),
            freshness: Freshness::start(RunId::new(rand::random()), Arc::clone(&progress)),
            progress,
            exports: Arc::new(exports),
            published: PublishedState::default(),
            is_supply_requested: AtomicBool::new(false),
            is_backlogged: AtomicBool::new(false),
            moved: Notify::new(),
            ended: watch::Sender::new(None),
            state: Mutex::new(ReplicaState::new(raft, position)),
            me: me.clone(),
        }))
    }

    /// Removes a closed replica's log.
    pub(crate) async fn destroy(&self, shard: ShardId, replica: ReplicaId) -> io::Result<()> {
        self.log.destroy(shard, replica).await.map_err(io::Error::other)
    }
}

impl ReplicaState {
    fn new(raft: Raft, position: Position) -> Self {
        Self {
            raft,
            position,
            is_applying: false,
            applied_at: Moment::default(),
            apply_from: Moment::default(),
            proposed: VecDeque::new(),
            stuck_since: None,
            unready_since: None,
            reads: Vec::new(),
            proofs: ProofIssuer::default(),
            last_led_at: None,
            addresses: BTreeMap::new(),
            seen: WatchedState::default(),
            cut: CutState::default(),
        }
    }
}

/// Reads a replica's log and aligns it with the state machine's position. Also returns the last
/// entry that was recorded as committed. Blocks on disk I/O.
fn restore(
    log: &SharedLog,
    shard: ShardId,
    replica: ReplicaId,
    position: &Position,
) -> Result<(GroupLog, Restored, LogId), OpenError> {
    let log = log.group(shard, replica)?;
    let (promised, ids) = log.restore()?;
    let applied = position.log_id;
    let ids = match ids {
        Some(ids) if ids.base().index > applied.index => {
            let first = ids.base().index;
            let reason = format!(
                "it begins after entry {first}, but the shard has applied only up to {applied}"
            );
            return Err(OpenError::Log { reason });
        }
        Some(ids) if ids.has(applied) => ids,
        // The shard is ahead of the log, either because the log was not yet reset after a snapshot
        // or because the log was not synced. Any later entries in the log are not known to follow
        // the shard's position.
        _ => {
            log.begin(applied)?;
            LogIds::new(applied)
        }
    };
    let memberships = memberships_after(&log, applied.index, &ids)?;
    let membership = position.membership.clone();
    let committed = log.saved_committed().unwrap_or(applied);
    let restored = Restored { promised, log: ids, applied: applied.index, membership, memberships };
    Ok((log, restored, committed))
}

/// The memberships in the entries after index `applied`.
fn memberships_after(
    log: &GroupLog,
    applied: LogIndex,
    ids: &LogIds,
) -> Result<Vec<StoredMembership>, LogError> {
    let (mut found, mut next, end) = (Vec::new(), applied.next(), ids.last().index.next());
    while next < end {
        let entries = log.read(next..end, SCANNED_BYTES)?;
        let missing = LogError::Missing { group: log.key(), index: next.get() };
        next = entries.last().ok_or(missing)?.id.index.next();
        found.extend(entries.into_iter().filter_map(|entry| match entry.content {
            Content::Members(membership) => {
                Some(StoredMembership { log_id: Some(entry.id), membership })
            }
            Content::Blank | Content::Commands(_) => None,
        }));
    }
    Ok(found)
}
