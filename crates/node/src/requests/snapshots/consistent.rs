//! Takes snapshots that have every transaction completely or not at all.

use std::sync::Arc;

use breccia_types::reduce::{Gaps, Scope};
use breccia_types::{RequestError, ShardId, Table};
use tokio::time::{Instant, sleep_until};

use super::Snapshots;
use crate::node::Node;

impl Snapshots {
    /// Like [`Snapshots::take`], but no transaction is only partly in the snapshots. This needs
    /// every shard of the cluster, because any of them may have decided a transaction.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the scope allows gaps or the node's handle allows stale
    /// reads; [`RequestError::ShardUnavailable`] for a shard that prevents such snapshots.
    pub async fn take_consistent(
        node: &Node,
        tables: &[Arc<Table>],
        shards: &[ShardId],
        scope: &Scope,
    ) -> Result<Self, RequestError> {
        check_options(node, scope)?;
        let deadline = Instant::now() + scope.within;
        let gate = &node.inner.requests.gate;
        loop {
            let closed = gate.close(deadline).await?;
            let began = Instant::now();
            let rest = Scope { within: deadline.duration_since(began), ..scope.clone() };
            let taken = Self::take(node, tables, shards, &rest).await?;
            let Some(shard) = closed.reopen(deadline).await? else { return Ok(taken) };
            drop(taken);
            // Transactions get at least as much time as the failed attempt has taken.
            let retry_at = Instant::now() + began.elapsed();
            if retry_at >= deadline {
                let reason = "it was split or committed a transaction while the query took its \
                              snapshots; run the query again";
                return Err(RequestError::ShardUnavailable { shard, reason: reason.into() });
            }
            sleep_until(retry_at).await;
        }
    }
}

fn check_options(node: &Node, scope: &Scope) -> Result<(), RequestError> {
    let reason = if scope.gaps == Gaps::Allow {
        "a consistent query cannot return a partial result"
    } else if matches!(node.consistency(), breccia_router::Consistency::Stale { .. }) {
        "a consistent query cannot read stale rows"
    } else {
        return Ok(());
    };
    Err(RequestError::InvalidArgument { argument: "consistency", reason: reason.to_owned() })
}
