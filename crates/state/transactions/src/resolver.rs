//! Completes transactions. Any number of nodes may do so at once, even beside the coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_shard::transactions::{Attempt, Decision, Finish, Reply, Request, Verdict};
use breccia_types::{RequestError, Slot, Timestamp};
use futures::future::join_all;

use crate::Cluster;
use crate::delivery::{deliver, exchange, finish_part, unexpected};

/// Ends an old part, which has a row in `slot` and was stored at `prepared_at`, as the attempt's home
/// says. The home aborts an attempt that it has not decided. Returns `None`, and does nothing, if the
/// coordinator is still working. The deadline is a reading of [`Cluster::elapsed`].
///
/// # Errors
/// The last error of a shard that did not reply by the deadline. The call may be repeated.
pub async fn resolve(
    cluster: &impl Cluster,
    attempt: Attempt,
    slot: Slot,
    prepared_at: Timestamp,
    deadline: Duration,
) -> Result<Option<Verdict>, RequestError> {
    if cluster.is_working(&attempt).await {
        return Ok(None);
    }
    let finish = match ask_home(cluster, attempt, deadline).await? {
        // A settled decision lists no parts. A duplicate prepare recreates a part only after the
        // decision, so an older part has lost its finish with the end of its log.
        Reply::Committed(Decision { at, participants, .. })
            if participants.is_empty() && prepared_at < at =>
        {
            Finish { attempt, verdict: Verdict::Commit { prepared_at, decided_at: at } }
        }
        Reply::Committed(decision) => decision.finish_at(slot),
        // A commit is forgotten only after all its parts are finished, so this is not one of them.
        Reply::Aborted | Reply::Expired { .. } => Finish { attempt, verdict: Verdict::Discard },
        reply => return Err(unexpected(&reply)),
    };
    finish_part(cluster, &(slot.get()..=slot.get()), finish, deadline).await?;
    Ok(Some(finish.verdict))
}

/// Returns the home's final word on an attempt.
pub(crate) async fn ask_home(
    cluster: &impl Cluster,
    attempt: Attempt,
    deadline: Duration,
) -> Result<Reply, RequestError> {
    deliver(cluster, attempt.home, &Request::Resolve(attempt).command(None), deadline).await
}

/// Applies all parts of a committed attempt, which may then be [settled](settle). The deadline is a
/// reading of [`Cluster::elapsed`].
///
/// # Errors
/// The last error of a shard that did not reply by the deadline. The other parts are still applied,
/// and the call may be repeated.
pub async fn finish(
    cluster: &impl Cluster,
    decision: &Decision,
    deadline: Duration,
) -> Result<(), RequestError> {
    let parts = decision.participants.iter();
    let finishing = parts.map(|it| finish_part(cluster, &it.slots, decision.finish(it), deadline));
    join_all(finishing).await.into_iter().collect()
}

/// Lets the homes forget attempts, with one command per shard. **[`finish`] must have succeeded for
/// each attempt,** because any part that remains will be discarded. The deadline is a reading of
/// [`Cluster::elapsed`].
///
/// # Errors
/// The error of a shard whose decisions may still be open. The call may be repeated.
pub async fn settle(
    cluster: &impl Cluster,
    attempts: Vec<Attempt>,
    deadline: Duration,
) -> Result<(), RequestError> {
    let placement = cluster.placement();
    let mut homes = BTreeMap::<_, Vec<_>>::new();
    for attempt in attempts {
        homes.entry(placement.shard_of(attempt.home)).or_default().push(attempt);
    }
    let settling = homes.into_iter().map(|(shard, attempts)| {
        exchange(cluster, shard, Request::Settle(attempts).command(None), deadline)
    });
    join_all(settling).await.into_iter().try_for_each(|reply| reply.map(drop))
}
