//! How a replica starts: from what its machine and its log hold.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use breccia_raft::{Content, LogIds, Moment, Raft, Restored, StoredMembership};
use breccia_types::{LogIndex, ReplicaId, ShardId};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::clock;
use super::freshness::{Freshness, Run};
use super::log::{GroupLog, LogError, SharedLog};
use super::machine::{MachineSource, Position, unreadable};
use super::peers::Peers;
use super::pool::ApplyPool;
use super::progress::Progress;
use super::published::{Published, Seen};
use super::replica::{Replica, State};
use super::shared::Shared;
use super::snapshot::Exports;
use super::transfer::Traffic;
use super::vouchers::Vouchers;
use crate::consensus::ApplyError;

/// Bytes of the log that are looked through at a time for members.
const SCANNED_BYTES: usize = 4 << 20;

/// Why a replica cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Its state machine cannot be.
    #[error("the state machine cannot be opened: {0}")]
    Machine(#[from] ApplyError),
    /// Its log cannot be.
    #[error("the log cannot be opened: {reason}")]
    Log {
        /// What was found.
        reason: String,
    },
    /// The timing contradicts itself.
    #[error("no leader could be elected with such a timing")]
    Timing,
    /// A folder for snapshots cannot be made.
    #[error("a folder cannot be made: {reason}")]
    Folder {
        /// Why.
        reason: String,
    },
    /// Another replica of the shard is on the node already.
    #[error("{replica} of the shard is on the node already")]
    Occupied {
        /// Which.
        replica: ReplicaId,
    },
}

impl From<LogError> for OpenError {
    fn from(error: LogError) -> Self {
        Self::Log { reason: error.to_string() }
    }
}

/// What all replicas of a node share.
pub(crate) struct Surroundings {
    pub(crate) log: Arc<SharedLog>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) machines: Arc<dyn MachineSource>,
    pub(crate) pool: ApplyPool,
    pub(crate) traffic: Arc<Traffic>,
    /// Where exports lie.
    pub(crate) outgoing: PathBuf,
}

impl Surroundings {
    /// Starts a run of a replica.
    pub(crate) async fn open(&self, shared: &Arc<Shared>) -> Result<Arc<Replica>, OpenError> {
        let Shared { shard, id, timing, .. } = **shared;
        let machine = self.pool.open(Arc::clone(&self.machines), shard, id).await?;
        let position = machine.with(|machine| machine.position()).await?;
        let position = position.map(Position::decode).transpose().map_err(unreadable)?;
        let position = position.unwrap_or_default();
        let (log, at) = (Arc::clone(&self.log), position.clone());
        let opened = tokio::task::spawn_blocking(move || restore(&log, shard, id, &at)).await;
        let lost = |error: tokio::task::JoinError| OpenError::Log { reason: error.to_string() };
        let (log, restored) = opened.map_err(lost)??;
        shared.clock.advance_past(position.timestamp);
        let progress = Arc::new(Progress::default());
        // What a machine holds when it is opened has not all survived: it may have been opened
        // before, by the same process.
        progress.on_durable(restored.log.base().index);
        progress.on_applied(position.log_id.index);
        progress.on_bytes_applied(usize::try_from(log.bytes()).unwrap_or(usize::MAX));
        let raft = Raft::start(id, timing.pace(), rand::random(), restored, clock::now());
        let exports = Exports::new(shard, id, self.outgoing.clone(), timing.reply_timeout());
        Ok(Arc::new_cyclic(|me| Replica {
            shared: Arc::clone(shared),
            log,
            machine,
            peers: Arc::clone(&self.peers),
            traffic: Arc::clone(&self.traffic),
            runtime: Handle::current(),
            freshness: Freshness::start(Run::new(rand::random()), Arc::clone(&progress)),
            progress,
            exports: Arc::new(exports),
            published: Published::default(),
            is_asked: AtomicBool::new(false),
            moved: Notify::new(),
            ended: watch::Sender::new(None),
            state: Mutex::new(State::new(raft, position)),
            me: me.clone(),
        }))
    }

    /// Removes a closed replica's log.
    pub(crate) async fn destroy(&self, shard: ShardId, replica: ReplicaId) -> io::Result<()> {
        self.log.destroy(shard, replica).await.map_err(io::Error::other)
    }
}

impl State {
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
            vouchers: Vouchers::default(),
            last_led_at: None,
            addresses: BTreeMap::new(),
            seen: Seen::default(),
        }
    }
}

/// Reads what a replica's log holds, and brings it to where the machine is. Blocks.
fn restore(
    log: &SharedLog,
    shard: ShardId,
    replica: ReplicaId,
    position: &Position,
) -> Result<(GroupLog, Restored), OpenError> {
    let log = log.group(shard, replica)?;
    let (promised, ids) = log.restore()?;
    let applied = position.log_id;
    let ids = match ids {
        Some(ids) if ids.base().index > applied.index => {
            let first = ids.base().index;
            let reason = format!("it begins after {first}, and the shard holds only {applied}");
            return Err(OpenError::Log { reason });
        }
        Some(ids) if ids.has(applied) => ids,
        // The shard is ahead: of a snapshot whose log was not begun yet, or of a log that was not
        // synced. What the log has beyond is not known to follow.
        _ => {
            log.begin(applied)?;
            LogIds::new(applied)
        }
    };
    let memberships = memberships_after(&log, applied.index, &ids)?;
    let membership = position.membership.clone();
    Ok((log, Restored { promised, log: ids, applied: applied.index, membership, memberships }))
}

/// The memberships that the log brings after an entry.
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
