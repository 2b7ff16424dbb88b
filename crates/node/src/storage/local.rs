//! An open replica.

use std::sync::Arc;
use std::time::Duration;

use breccia_replication::raft::{Leadership, RaftGroup};
use breccia_store::{Reader, StoreError};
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

    /// Whether this node runs the shard's index builds and passes.
    pub(crate) fn takes_background_work(&self) -> bool {
        self.id() != ShardId::META
            && self.is_led_here()
            && !self.data.is_sealed()
            && self.data.health.quarantined().is_none()
    }

    /// Reads a snapshot of the replica on a thread that may block.
    pub(crate) async fn read_snapshot<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Reader) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let shard = self.clone();
        let reading = move || {
            let engine = shard.data.engine();
            let snapshot = engine.snapshot();
            read(snapshot.as_ref()).map_err(|error| shard.on_read_error(&error))
        };
        tokio::task::spawn_blocking(reading).await.map_err(RequestError::internal)?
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
