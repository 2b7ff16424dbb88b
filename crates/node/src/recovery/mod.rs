//! Recovery from the permanent loss of a majority of replicas.
//!
//! An operator names the lost nodes, and the node that receives the request coordinates the rest.
//! It surveys the surviving nodes directly, because the meta shard may have no leader, and takes
//! the step that the survey calls for (`decision.rs`) until none is left:
//!
//! 1. Every survivor bans the lost nodes on its disk and in its transport (`bans.rs`). From then on
//!    the log of a shard without a majority cannot change.
//! 2. If the meta shard has lost its majority, its best replica becomes the only voter.
//! 3. The meta shard records the ban, and skips the ids that the lost nodes may have assigned.
//!    Until then the placement driver is paused, and no tables are created.
//! 4. The best replica of every other shard without a majority becomes the only voter.
//! 5. The tables of the shards are reconciled with the catalog (`tables.rs`).
//! 6. The store of backups records the ban, and keeps its newest backup (`backups.rs`).
//! 7. The leaders finish or abort the remaining parts of transactions (`transactions.rs`).
//!
//! The placement driver then copies the new memberships from the logs, removes the lost nodes, and
//! adds replicas as it always does. Each step is atomic and shows up in the next survey, so there
//! is no progress to record: an interrupted recovery is finished by running it again.

mod backups;
pub(crate) mod bans;
mod coordinator;
mod decision;
pub(crate) mod protocol;
mod tables;
mod transactions;

use breccia_types::{Member, ShardId, Timestamp};

pub(crate) use coordinator::{Caller, Coordinator};
pub(crate) use protocol::Survivor;

/// A request to recover from the loss of nodes; see
/// [`ClusterHandle::recover`](crate::handles::ClusterHandle::recover).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoverOptions {
    /// The lost nodes, each by its id or one of its addresses.
    pub lost: Vec<String>,
    /// Whether to carry out the recovery. Otherwise it is only planned, and nothing changes.
    pub is_confirmed: bool,
    /// Whether shards of which no copy is left may continue without their rows.
    pub allows_empty: bool,
}

/// What a recovery has done or, if it was not confirmed, would do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// The lost nodes.
    pub lost: Vec<Member>,
    /// The shards that have lost their majority, the meta shard first.
    pub shards: Vec<RecoveredShard>,
    /// The newest backup, if there is one and it could be read.
    pub backup: Option<RecoveryBackup>,
    /// Why the backup store could not be read or, after a recovery, could not be protected.
    pub backup_failure: Option<String>,
    /// Describes each commit that may have lost its part in a shard and, except in a plan, each part
    /// that was aborted because it had no decision. Other shards may have applied the rest.
    pub aborted_transactions: Vec<String>,
}

/// The newest backup at the time of a recovery, which the recovery pins.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryBackup {
    /// The backup's number.
    pub number: u64,
    /// The instant that the backup captures.
    pub taken_at: Timestamp,
    /// The shards for which the backup may have writes that the surviving replica lacks.
    pub newer_than: Vec<ShardId>,
}

/// A shard that has lost its majority.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredShard {
    /// The shard.
    pub shard: ShardId,
    /// The node from whose replica the shard continues; `None` if no intact copy is left.
    pub source: Option<Member>,
    /// The replica has every write that was acknowledged before this time, and may be missing later
    /// ones. `None` if that is not known.
    pub complete_until: Option<Timestamp>,
}
