//! The router's interface to the shards on this node.

use breccia_types::{Command, NodeId, Outcome, RequestError, ServiceId, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::time::Instant;

use crate::route::{Consistency, LocalRole};

/// Resolves to the outcomes of commands that are queued for a shard's log.
pub type Queued = BoxFuture<'static, Result<Vec<Outcome>, LocalError>>;

/// The shards on this node. The node implements this trait for its replicas.
pub trait LocalShards: Send + Sync + 'static {
    /// This node's role in a shard. Called for every request, so it must be cheap and must not
    /// block.
    fn role(&self, shard: ShardId) -> LocalRole;

    /// Whether the local replica has recently heard from the leader that [`LocalShards::role`]
    /// names. If not, no client is redirected to that leader. Must also be cheap.
    fn hears_leader(&self, shard: ShardId) -> bool;

    /// Appends commands to the shard's log, consecutively and in this order. The commands are
    /// already queued when this method returns, so calls take effect in order. The future only
    /// waits for the outcomes, one per command; dropping it does not withdraw the commands.
    ///
    /// Commands that wait for the locks of a transaction are an exception: writes of other rows
    /// overtake them, and dropping the future withdraws them.
    ///
    /// # Errors
    /// The reason why the commands were not queued.
    fn write(&self, shard: ShardId, commands: Vec<Command>) -> Result<Queued, LocalError>;

    /// Like [`LocalShards::write`], with a limit on the wait for the locks of transactions.
    /// Commands that are still waiting shortly before `deadline` fail with
    /// [`RequestError::LockTimeout`], and never enter the log.
    ///
    /// # Errors
    /// The reason why the commands were not queued.
    fn write_before(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        _deadline: Instant,
    ) -> Result<Queued, LocalError> {
        self.write(shard, commands)
    }

    /// Serves a read from the local replica, with the requested consistency.
    fn read(
        &self,
        shard: ShardId,
        read: ShardRead,
    ) -> BoxFuture<'static, Result<Bytes, LocalError>>;

    /// Serves a request for a route method, if this node is certain that it leads the shard. Once
    /// the method has started, the only possible errors are [`LocalError::Unknown`] and
    /// [`LocalError::Failed`].
    fn route(
        &self,
        shard: ShardId,
        request: ShardRoute,
    ) -> BoxFuture<'static, Result<Bytes, LocalError>>;
}

/// A read of one shard, in the encoding of its service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRead {
    /// The service that serves the read.
    pub service: ServiceId,
    /// The request, in the service's encoding.
    pub request: Bytes,
    /// The writes that the read must observe.
    pub consistency: Consistency,
}

/// A request for a route method, which runs on the leader of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRoute {
    /// The method's name.
    pub method: Bytes,
    /// The request, in the method's encoding.
    pub request: Bytes,
    /// Whether the request is safe to execute twice.
    pub may_repeat: bool,
}

/// Why this node did not serve a request. The variant determines whether a retry is safe.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LocalError {
    /// The request must go to another replica. It had no effect.
    #[error("this node is not the leader of the shard")]
    NotLeader {
        /// The leader, if the replica knows it.
        leader: Option<NodeId>,
    },
    /// This replica cannot serve the request at the moment, for example because it has no majority,
    /// its log is closed or it is too far behind. The request had no effect, and a retry on this or
    /// another node may succeed.
    #[error("{reason}")]
    NotNow {
        /// Why the replica cannot serve the request.
        reason: String,
    },
    /// The request may or may not have taken effect, and its outcome will never be reported.
    #[error("the outcome is unknown")]
    Unknown,
    /// The request failed. The error is returned to the client unchanged.
    #[error(transparent)]
    Failed(#[from] RequestError),
}
