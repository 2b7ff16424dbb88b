//! Ties the changes of a connection to its advisory locks, and gives their errors SQLSTATEs.

use breccia_node::{AdvisoryLocks, LockError};
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::RequestError;
use futures::future::BoxFuture;

/// Runs a change, unless the connection has lost advisory locks.
pub(super) fn fenced<'a, T: 'a>(
    locks: &'a AdvisoryLocks,
    change: impl FnOnce() -> BoxFuture<'a, Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<T>> {
    if locks.is_empty() {
        return change();
    }
    Box::pin(async move {
        let context = locks.fence().await.map_err(error_of_lock)?;
        context.scope(async move { change().await }).await
    })
}

pub(super) fn error_of_lock(error: LockError) -> Error {
    let message = error.to_string();
    match error {
        LockError::Deadlock => Error::new(SqlState::DEADLOCK_DETECTED, message)
            .with_detail("Connections were waiting for each other's advisory locks.")
            .with_hint("Take locks in the same order, or run the transaction again."),
        LockError::Timeout => Error::new(SqlState::LOCK_NOT_AVAILABLE, message),
        LockError::TooMany(_) => Error::new(SqlState::OUT_OF_MEMORY, message),
        LockError::Lost => Error::new(SqlState::ADMIN_SHUTDOWN, message),
        LockError::Request(RequestError::DeadlineExceeded | RequestError::Busy { .. }) => {
            let message = "the shard of an advisory lock did not respond in time";
            Error::new(SqlState::SERIALIZATION_FAILURE, message)
        }
        LockError::Request(error) => breccia_sql::postgres::error_of(error.into()),
    }
}
