//! Ties the changes of a connection to its advisory locks.

use breccia_node::AdvisoryLocks;
use breccia_postgres_values::Result;
use breccia_statements::error_of_lock;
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
