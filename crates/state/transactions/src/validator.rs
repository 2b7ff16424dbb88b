//! The check that a transaction with a snapshot passes between its prepares and its decision.

use std::fmt::Debug;

use breccia_shard::transactions::{Attempt, Participant};
use breccia_types::{RequestError, Timestamp};
use futures::future::BoxFuture;

/// Compares the rows of a transaction with the writes since its snapshot.
pub trait Validator: Debug + Send + Sync {
    /// Succeeds if no other commit since the snapshot has written a row of the attempt's parts, or
    /// another row that the transaction depends on.
    ///
    /// Such other rows can change after their validation. If there are any, this returns the
    /// timestamp that the commit must have: one after all prepares, before which none can change.
    ///
    /// # Errors
    /// [`RequestError::GuardFailed`] for a conflict, or the reason why a shard cannot tell.
    fn validate<'a>(
        &'a self,
        attempt: Attempt,
        participants: &'a [Participant],
    ) -> BoxFuture<'a, Result<Option<Timestamp>, RequestError>>;
}
