//! The interface between the protocol and the node, or the simulation, that runs it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::Placement;
use breccia_shard::transactions::Attempt;
use breccia_types::{Command, NodeId, Outcome, RequestError, ShardId, Timestamp};

/// A node's access to the shards, to time and to randomness.
///
/// Deadlines are readings of [`Cluster::elapsed`].
pub trait Cluster: Sync {
    /// The node that runs the protocol.
    fn node(&self) -> NodeId;

    /// The newest placement that the node knows, which may be outdated.
    fn placement(&self) -> Arc<Placement>;

    /// Appends a command to the log of exactly this shard, never to that of a successor. The
    /// future completes by the deadline.
    ///
    /// After an unknown outcome, the implementation may retry only a command with a request id.
    ///
    /// # Errors
    /// If any copy of the command may have been applied, or still may be, the error must be one
    /// for which [`is_unknown`] holds.
    fn send(
        &self,
        shard: ShardId,
        command: Command,
        deadline: Duration,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;

    /// The monotonic time since an arbitrary start.
    fn elapsed(&self) -> Duration;

    /// The time of the node's clock. Safety does not depend on its accuracy.
    fn now(&self) -> Timestamp;

    /// Completes after a duration.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// A random number. Attempts are identified by these, so no two processes may share a sequence.
    fn random(&self) -> u64;

    /// Records that this node has begun to coordinate an attempt across shards.
    fn begin(&self, attempt: &Attempt);

    /// Records that this node no longer works on an attempt, also if its future was dropped.
    fn end(&self, attempt: &Attempt);

    /// Asks an attempt's coordinator whether it is between [`Cluster::begin`] and [`Cluster::end`].
    /// Returns `false` unless it responds promptly. A wrong `false` only costs another attempt.
    fn is_working(&self, attempt: &Attempt) -> impl Future<Output = bool> + Send;

    /// Queues an attempt whose parts are all finished for a later call of [`settle`](crate::settle).
    /// The queue may lose it, because the home's leader also finishes old open decisions.
    fn settle_later(&self, attempt: Attempt);
}

/// Whether a write that failed with this error may have been applied, or still may be.
#[must_use]
pub const fn is_unknown(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::OutcomeUnknown { .. }
            | RequestError::DeadlineExceeded
            | RequestError::ShuttingDown
            | RequestError::Storage { .. }
            | RequestError::Internal { .. }
    )
}
