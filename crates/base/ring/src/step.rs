//! A step: one change to the replicas of one shard, and the unit in which data is moved.
//!
//! Each step is one configuration change in the shard's log (a joint change if several replicas are
//! affected) and one change of the placement. Between steps, the shard's membership is stable.

use std::fmt;

use breccia_types::{NodeId, ReplicaId, ShardId};

/// One change of one shard's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Step {
    /// Adds a non-voting replica on a node that has no replica of this shard.
    AddLearner {
        /// The shard.
        shard: ShardId,
        /// The node for the new replica.
        node: NodeId,
    },
    /// Promotes learners to voters, all at once. The learners must have caught up with the log.
    Promote {
        /// The shard.
        shard: ShardId,
        /// The learners.
        replicas: Vec<ReplicaId>,
    },
    /// Promotes a learner in place of a voter, which is removed. The learner must have caught up
    /// with the log, and the voter must not be the leader.
    Replace {
        /// The shard.
        shard: ShardId,
        /// The learner.
        add: ReplicaId,
        /// The voter.
        remove: ReplicaId,
    },
    /// Demotes voters to learners, all at once. None of them may be the leader.
    Demote {
        /// The shard.
        shard: ShardId,
        /// The voters.
        replicas: Vec<ReplicaId>,
    },
    /// Removes a learner or a damaged voter, which must not be the leader.
    Remove {
        /// The shard.
        shard: ShardId,
        /// The replica to remove.
        replica: ReplicaId,
    },
}

impl Step {
    /// The shard that changes.
    #[must_use]
    pub const fn shard(&self) -> ShardId {
        match self {
            Self::AddLearner { shard, .. }
            | Self::Promote { shard, .. }
            | Self::Replace { shard, .. }
            | Self::Demote { shard, .. }
            | Self::Remove { shard, .. } => *shard,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddLearner { shard, node } => write!(f, "{shard}: copy to {node}"),
            Self::Promote { shard, replicas } => write!(f, "{shard}: promote {}", List(replicas)),
            Self::Replace { shard, add, remove } => {
                write!(f, "{shard}: replace {remove} with {add}")
            }
            Self::Demote { shard, replicas } => write!(f, "{shard}: demote {}", List(replicas)),
            Self::Remove { shard, replica } => write!(f, "{shard}: remove {replica}"),
        }
    }
}

/// Displays replica ids separated by spaces.
struct List<'a>(&'a [ReplicaId]);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, replica) in self.0.iter().enumerate() {
            let space = if position == 0 { "" } else { " " };
            write!(f, "{space}{replica}")?;
        }
        Ok(())
    }
}
