//! An open replica.

use std::sync::Arc;
use std::time::Duration;

use breccia_replication::raft::{Leadership, RaftGroup};
use breccia_store::StoreError;
use breccia_types::{RequestError, ShardId};

use super::replica::ShardData;

/// How long a follower may go without contact with its leader, or a leader with a majority, before
/// the shard is reported as leaderless. This is longer than an election takes.
pub(crate) const LEADERLESS_AFTER: Duration = Duration::from_secs(3);

/// This node's replica of one shard: its data and its Raft group.
#[derive(Clone)]
pub(crate) struct LocalShard {
    pub(crate) data: Arc<ShardData>,
    pub(crate) group: Arc<RaftGroup>,
}

impl LocalShard {
    pub(crate) fn id(&self) -> ShardId {
        self.data.id
    }

    pub(crate) fn has_leader(&self) -> bool {
        matches!(self.group.leadership(), Leadership::Own | Leadership::Other(Some(_)))
    }

    /// Whether the replica has recently heard from its leader or, as the leader, from a majority.
    pub(crate) fn is_in_contact(&self) -> bool {
        self.has_leader() && self.group.since_contact().is_some_and(|it| it < LEADERLESS_AFTER)
    }

    pub(crate) fn is_led_here(&self) -> bool {
        self.group.leadership() == Leadership::Own
    }

    /// Converts the error of a failed read, and takes the replica out of service if it is damaged.
    pub(crate) fn on_read_error(&self, error: &StoreError) -> RequestError {
        match error {
            StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. } => {
                self.data.quarantine(error);
                RequestError::ShardUnavailable { shard: self.id(), reason: error.to_string() }
            }
            error => RequestError::Storage { reason: error.to_string() },
        }
    }
}
