//! Keeps the retry of a switch from failing because its first attempt succeeds meanwhile.

use breccia_types::{Actor, RequestError, TableId};
use futures::future::BoxFuture;

use super::{Replacer, Switched};

impl Replacer {
    /// Runs a switch, and runs it again if it was rejected although `copy` is live by then. A
    /// rejection would tell the client that its copy has not replaced the table.
    pub(super) fn repeat_if_overtaken<'a, F>(
        &'a self,
        name: &'a str,
        copy: Option<TableId>,
        switch: impl Fn() -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<Switched, RequestError>>
    where
        F: Future<Output = Result<Switched, RequestError>> + Send + 'a,
    {
        Box::pin(async move {
            let result = switch().await;
            if let Some(copy) = copy
                && result.as_ref().is_err_and(|error| error.actor() == Actor::Fix)
                && self.catalog.table_now(name).await.is_ok_and(|live| live.id == copy)
            {
                return switch().await;
            }
            result
        })
    }
}
