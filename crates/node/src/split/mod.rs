//! Online splits: a shard ends, and two new shards take over its slots on the same nodes.
//!
//! 1. The placement driver decides that a shard is due and that nothing is in the way
//!    (`cluster/driver/splits.rs`).
//! 2. The shard's leader chooses the slot (`point.rs`), has every node *prepare* the children,
//!    *seals* the shard with a command in its log, and then *switches*
//!    the placement to the children (`seal.rs`).
//! 3. Each node *derives* the children from its sealed replica, and opens them
//!    (`storage/deriving.rs`). Requests wait from the seal until the children have leaders.
//! 4. The driver *retires* the parent once the children no longer need it.
//! 5. Each node *trims* the other child's rows from the files of each child
//!    (`storage/maintenance.rs`).
//!
//! No step is recorded except by its result, so any node can continue after a crash.

mod point;
pub(crate) mod seal;

use std::time::Duration;

pub use breccia_meta::SplitPolicy;
use breccia_ring::Placement;
use breccia_types::ShardId;
use serde::{Deserialize, Serialize};

/// How long a split may take, most of which is for preparing the children.
pub(crate) const SPLIT_WITHIN: Duration = Duration::from_secs(90);

/// A completed split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitOutcome {
    /// The shard that has ended.
    pub parent: ShardId,
    /// The shards that have its lower and its upper slots.
    pub children: [ShardId; 2],
    /// The first and the last slot of each child.
    pub slots: [(u16, u16); 2],
    /// The size of the parent on disk, in bytes.
    pub bytes: u64,
    /// The time from the seal until both children served a read.
    pub pause: Duration,
}

impl SplitOutcome {
    /// Returns the split of a shard that has just ended, without its size and its pause.
    pub(crate) fn recorded(placement: &Placement, parent: ShardId) -> Option<Self> {
        let children: [ShardId; 2] = placement.successors(parent).try_into().ok()?;
        let [lower, upper] = children.map(|child| placement.slots_ever(child));
        let slots = [lower?.into_inner(), upper?.into_inner()];
        Some(Self { parent, children, slots, bytes: 0, pause: Duration::ZERO })
    }
}

/// The progress of splits in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitStatus {
    /// When shards are split automatically.
    pub policy: SplitPolicy,
    /// The number of shards.
    pub shards: usize,
    /// The new shards that some replica has not created or trimmed yet.
    pub unfinished: Vec<ShardId>,
    /// The shards that are due for a split, but cannot be split.
    pub blocked: Vec<BlockedSplit>,
}

/// The reason why a shard is not split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BlockedSplit {
    /// The shard.
    pub shard: ShardId,
    /// A description of the obstacle.
    pub reason: String,
    /// What an operator can do, or `None` if the obstacle usually passes by itself.
    pub advice: Option<String>,
}

/// How the slot of a split is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SplitAt {
    /// This slot becomes the first of the upper child.
    Slot(u16),
    /// The slot that halves the bytes. The split is declined if one slot has nearly all of them.
    Half,
    /// Like `Half`, but the slots are halved if the bytes cannot be.
    Anywhere,
}

impl BlockedSplit {
    /// An obstacle that usually passes by itself.
    pub(crate) fn for_now(shard: ShardId, reason: impl ToString) -> Self {
        Self { shard, reason: reason.to_string(), advice: None }
    }

    /// An obstacle that an operator must remove.
    pub(crate) fn until(shard: ShardId, reason: impl ToString, advice: &str) -> Self {
        Self { shard, reason: reason.to_string(), advice: Some(advice.to_owned()) }
    }
}
