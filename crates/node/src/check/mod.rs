//! Compares the replicas of a shard by content while they serve; see
//! [`ClusterHandle::check`](crate::handles::ClusterHandle::check).
//!
//! All replicas of the shard are pinned at the same log index. Each computes a digest per table of
//! what a reader would see there, and the node that received the request compares the digests.

mod coordinator;
mod verdicts;

use breccia_types::{Member, ShardId};

/// The result of comparing the replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardCheck {
    /// The shard.
    pub shard: ShardId,
    /// The shard's replicas, sorted by the ids of their nodes.
    pub replicas: Vec<ReplicaCheck>,
    /// The names of the tables in which replicas differ. [`OWN_RECORDS`] stands for the shard's
    /// records that belong to no table.
    pub differing_tables: Vec<String>,
    /// The names of the tables with rows that are missing from an index on some replica, so that
    /// queries can miss them. A repair builds the indexes of these tables again in this shard.
    pub tables_missing_entries: Vec<String>,
    /// Whether a majority of the shard's replicas, including a majority of its voters, are equal.
    /// Without such a majority, it is unknown which replicas are correct, and none is repaired.
    pub has_majority: bool,
}

/// The name under which [`ShardCheck::differing_tables`] lists a shard's own records, such as its
/// scheduled calls and its feature level.
pub const OWN_RECORDS: &str = "(shard records)";

/// The result of checking one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaCheck {
    /// The node that holds the replica.
    pub node: Member,
    /// The number of rows that were compared. Each version of a versioned row counts as one, and
    /// the shard's own records do not count.
    pub rows: u64,
    /// The size of those rows' keys and values, in bytes and uncompressed.
    pub bytes: u64,
    /// How the replica compares with the others.
    pub verdict: Verdict,
    /// Whether the check took the replica out of service, so that the placement driver rebuilds it.
    pub is_quarantined: bool,
}

/// How a replica compares with the other replicas of its shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The replica belongs to a majority of equal replicas.
    Equal,
    /// The replica differs from a majority of equal replicas.
    Differs,
    /// The replica was read, but no majority of the shard's replicas are equal.
    Undecided,
    /// The replica could not be read: its node did not respond, it is too far behind, or it is
    /// damaged.
    Unreadable {
        /// A description of the cause.
        reason: String,
    },
}

impl ShardCheck {
    /// Whether every replica was read, all are equal, and no index lacks an entry.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.tables_missing_entries.is_empty()
            && self.replicas.iter().all(|replica| replica.verdict == Verdict::Equal)
    }
}

impl Verdict {
    /// The verdict as one word: `equal`, `differs`, `undecided` or `unreadable`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Differs => "differs",
            Self::Undecided => "undecided",
            Self::Unreadable { .. } => "unreadable",
        }
    }
}
