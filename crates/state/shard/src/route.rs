//! Route methods: requests that a shard's leader serves from its memory.

use breccia_types::RequestError;
use bytes::Bytes;

/// The in-memory state that a node keeps for a shard that it leads, such as a cache, a rate limiter
/// or a session, and the method that uses that state. The state is not replicated.
///
/// Each value of this type belongs to one shard. The node creates it for the first request after
/// becoming the shard's leader, and drops it when it loses leadership; the next leader starts with
/// a new value. A method therefore learns of the loss of leadership in `Drop`, which must not
/// block.
///
/// ```
/// use std::collections::HashMap;
/// use std::sync::{Mutex, PoisonError};
///
/// use breccia_shard::Route;
/// use breccia_types::RequestError;
/// use bytes::Bytes;
///
/// /// The number of requests for each key of a shard.
/// #[derive(Default)]
/// struct Visits(Mutex<HashMap<Bytes, u64>>);
///
/// impl Route for Visits {
///     const NAME: &'static str = "visits";
///
///     async fn answer(&self, key: Bytes) -> Result<Bytes, RequestError> {
///         let mut visits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
///         let visits = visits.entry(key).or_default();
///         *visits += 1;
///         Ok(visits.to_string().into())
///     }
/// }
/// ```
///
/// # One at a time
///
/// Before each request, the node confirms that it is still the leader, as it does for a
/// linearizable read. If two nodes both believe that they lead a shard, only one of them accepts
/// requests. The other node's state may exist for a moment longer: a node checks its leadership ten
/// times a second, and on losing it drops the state and cancels the requests in progress.
///
/// - A leader that is partitioned from the other replicas drops its state before they elect a new
///   leader.
/// - When leadership is transferred, to balance leaders or because a node shuts down, the old
///   leader drops its state within 100 ms of learning of the new leader.
/// - A process that was paused, for example by a suspended machine or a debugger, drops its state
///   within 100 ms of resuming, regardless of the length of the pause.
///
/// Work is canceled at its next `await`. Code that never awaits is not canceled, and neither are
/// tasks that the method has spawned. If two nodes must never access some data at the same time,
/// even briefly, store the data in a row and change it with conditional writes.
pub trait Route: Send + Sync + 'static {
    /// The name that identifies the method between nodes. It must be unique and must never change.
    const NAME: &'static str;

    /// Serves a request. The request and the response use this method's encoding, and each is
    /// limited to [`ROUTE_BYTES_MAX`](breccia_types::limits::ROUTE_BYTES_MAX) bytes.
    ///
    /// Many requests are served concurrently. The future is dropped when the caller stops waiting
    /// or the node loses leadership.
    ///
    /// # Errors
    /// Any error is returned to the caller unchanged, and no other node is tried. The exception is
    /// [`RequestError::ShuttingDown`], which the node itself returns when it shuts down and which
    /// counts as a lost response. Encode application errors in the response.
    fn answer(&self, request: Bytes) -> impl Future<Output = Result<Bytes, RequestError>> + Send;

    /// Whether this request is safe to execute twice, possibly the second time on a new leader with
    /// fresh state. If so, the request is retried when its response is lost. Otherwise the caller
    /// gets [`RequestError::OutcomeUnknown`], and the request is never executed twice.
    #[must_use]
    fn may_repeat(_request: &[u8]) -> bool {
        false
    }

    /// Whether a request that is safe to retry has an effect, which the method applies only once
    /// because it recognizes retries. If so, the caller gets [`RequestError::OutcomeUnknown`] when
    /// a response was lost and no retry received one.
    #[must_use]
    fn is_recognised(_request: &[u8]) -> bool {
        false
    }

    /// Whether the state is created as soon as the node becomes the shard's leader, rather than for
    /// the first request. Use this for a method that does background work.
    #[must_use]
    fn begins_with_lead() -> bool {
        false
    }
}
