//! Key-value writes and imports that give rows unique values, which needs a transaction.

use std::collections::BTreeSet;

use breccia_shard::kv::codec::encode_write;
use breccia_shard::unique::needs_transaction;
use breccia_types::kv::{KvReply, KvWrite};
use breccia_types::{RequestError, RequestId, ShardId, Table};
use futures::future::BoxFuture;

use super::write::write_to_slot;
use crate::base::context;
use crate::base::outcome::no_reply;
use crate::node::Node;
use crate::transactions::StatementId;
use crate::transactions::unique::{Guarded, Retries};

/// The most rows of an import that share a transaction.
const GROUP_ROWS_MAX: usize = 1_024;

type Written = Result<KvReply, RequestError>;

/// Whether a write must continue with [`finish`] after this result from its shard.
pub(super) fn is_unfinished(node: &Node, table: &Table, result: &Written) -> bool {
    match result {
        Err(RequestError::Violation(violation)) => needs_transaction(violation),
        // An earlier attempt may have used the id for its transaction.
        Err(RequestError::RequestIdReused) => node.inner.shared.view.schema(table.id).is_some(),
        _ => false,
    }
}

/// Alternates between a transaction and a plain command until one of them has a result. Both store
/// it under the request id in the same shard, so at most one takes effect.
pub(super) fn finish<'a>(
    node: &'a Node,
    table: &'a Table,
    write: &'a KvWrite,
    request_id: Option<RequestId>,
    mut result: Written,
) -> BoxFuture<'a, Written> {
    Box::pin(async move {
        let parts: Vec<&KvWrite> =
            if let KvWrite::Batch(all) = write { all.iter().collect() } else { vec![write] };
        let key = parts.first().and_then(|it| it.key()).cloned().unwrap_or_default();
        let id =
            request_id.map(|id| StatementId::new(id, &encode_write(write)).beside(table, &key));
        let mut retries = Retries::until(context::write_deadline());
        while is_unfinished(node, table, &result) {
            if let Some(id) = id.filter(|_| result == Err(RequestError::RequestIdReused)) {
                return reply_to(write, node.transactions().recall_writes(&parts, id).await?);
            }
            match commit_all(node, table, &parts, id).await {
                Err(
                    RequestError::GuardFailed { .. }
                    | RequestError::SchemaChanged { .. }
                    | RequestError::RequestIdReused,
                ) => {}
                committed => return reply_to(write, committed?),
            }
            retries.pause().await?;
            result = write_to_slot(node, table, write, request_id).await;
        }
        result
    })
}

async fn commit_all(
    node: &Node,
    table: &Table,
    parts: &[&KvWrite],
    id: Option<StatementId>,
) -> Result<Vec<KvReply>, RequestError> {
    let guarded = node.transactions().guard_writes(table, parts).await?;
    let guarded: Option<Vec<Guarded<'_>>> = guarded.into_iter().collect();
    let guarded = guarded.ok_or(RequestError::GuardFailed { index: 0 })?;
    node.transactions().commit_writes(table, &guarded, id).await
}

fn reply_to(write: &KvWrite, mut replies: Vec<KvReply>) -> Written {
    if let KvWrite::Batch(_) = write {
        return Ok(KvReply::Batch(replies));
    }
    replies.pop().ok_or_else(no_reply)
}

/// Applies checked writes in order, and returns a result for each. A group with a rejected row is
/// halved until that row is alone.
pub(super) fn import<'a>(
    node: &'a Node,
    table: &'a Table,
    writes: &'a [&'a KvWrite],
) -> BoxFuture<'a, Vec<Written>> {
    Box::pin(async move {
        let mut results: Vec<Written> = Vec::with_capacity(writes.len());
        let mut limit = GROUP_ROWS_MAX;
        // No group reaches beyond a rejected one, because a later row could free the value.
        let mut rejected_end = 0;
        while let Some(rest @ [first, ..]) = writes.get(results.len()..) {
            let end = if results.len() < rejected_end { rejected_end } else { writes.len() };
            let group = next_group(rest, limit.min(end - results.len()));
            limit = GROUP_ROWS_MAX.min(2 * limit);
            if group.len() <= 1 {
                let result = write_to_slot(node, table, first, None).await;
                results.push(finish(node, table, first, None, result).await);
            } else {
                match commit_group(node, table, group).await {
                    Ok(written) => results.extend(written),
                    Err(error) if depends_on_rows(&error) => {
                        rejected_end = results.len() + group.len();
                        limit = group.len() / 2;
                    }
                    Err(error) => results.extend(vec![Err(error); group.len()]),
                }
            }
            // The caller may retry the failed rows, which later ones must not overtake.
            if matches!(results.last(), Some(Err(error)) if !depends_on_rows(error)) {
                results.resize(writes.len(), Err(RequestError::Busy { shard: ShardId::META }));
            }
        }
        results
    })
}

/// Lets the caller retry the imported rows that a new constraint has rejected on their way, unless a
/// later write to the same row has been applied.
pub(super) fn defer_unclaimed(writes: &[&KvWrite], results: &mut [Option<Written>]) {
    let is_unclaimed = |result: &Option<Written>| match result {
        Some(Err(RequestError::Violation(violation))) => needs_transaction(violation),
        _ => false,
    };
    if !results.iter().any(is_unclaimed) {
        return;
    }
    let mut overtaken = BTreeSet::new();
    for (write, result) in writes.iter().zip(results).rev() {
        if matches!(result, Some(Ok(_))) {
            overtaken.insert(write.key());
        } else if is_unclaimed(&*result) && !overtaken.contains(&write.key()) {
            *result = Some(Err(RequestError::Busy { shard: ShardId::META }));
        }
    }
}

/// Returns the first writes that each have a row of their own, so that no guard depends on another.
fn next_group<'w>(writes: &'w [&'w KvWrite], limit: usize) -> &'w [&'w KvWrite] {
    let mut keys = BTreeSet::new();
    for write in writes.iter().take(limit) {
        if !write.key().is_some_and(|key| keys.insert(key)) {
            break;
        }
    }
    writes.split_at(keys.len()).0
}

async fn commit_group(
    node: &Node,
    table: &Table,
    group: &[&KvWrite],
) -> Result<Vec<Written>, RequestError> {
    let guarded = node.transactions().guard_writes(table, group).await?;
    let applying: Vec<_> = guarded.iter().flatten().cloned().collect();
    let mut replies = Vec::new().into_iter();
    if !applying.is_empty() {
        replies = node.transactions().commit_writes(table, &applying, None).await?.into_iter();
    }
    let results = guarded.iter().map(|write| match write {
        Some(_) => replies.next().ok_or_else(no_reply),
        None => Err(RequestError::GuardFailed { index: 0 }),
    });
    Ok(results.collect())
}

/// Whether nothing was written, and a smaller group may succeed.
const fn depends_on_rows(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Violation(_)
            | RequestError::GuardFailed { .. }
            | RequestError::SchemaChanged { .. }
            | RequestError::TransactionTooLarge { .. }
    )
}
