//! Sends commands, and repeats the idempotent ones through failures and splits.

use std::ops::RangeInclusive;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use breccia_shard::transactions::{Finish, Reply, Request};
use breccia_types::{Command, Outcome, Rejected, RequestError, ShardId, Slot};

use crate::Cluster;

const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Random pauses between retries, which grow exponentially.
pub(crate) struct Backoff(ExponentialBackoff);

impl Default for Backoff {
    fn default() -> Self {
        let pauses =
            ExponentialBuilder::new().with_min_delay(BACKOFF_MIN).with_max_delay(BACKOFF_MAX);
        Self(pauses.without_max_times().build())
    }
}

impl Backoff {
    /// Pauses, or returns `false` at once if no time would remain for a retry.
    pub(crate) async fn pause(&mut self, cluster: &impl Cluster, deadline: Duration) -> bool {
        let pause = self.0.next().unwrap_or(BACKOFF_MAX);
        // The jitter comes from the cluster, so that a seed reproduces a simulation.
        let percent = u32::try_from(50 + cluster.random() % 50).unwrap_or(100);
        let has_time = cluster.elapsed() + pause < deadline;
        if has_time {
            cluster.sleep(pause * percent / 100).await;
        }
        has_time
    }
}

/// Finishes a part in all shards that now have some of its slots.
pub(crate) async fn finish_part(
    cluster: &impl Cluster,
    slots: &RangeInclusive<u16>,
    finish: Finish,
    deadline: Duration,
) -> Result<(), RequestError> {
    let command = Request::Finish(vec![finish]).command(None);
    let mut next = *slots.start();
    while let Some(slot) = Slot::new(next).filter(|_| slots.contains(&next)) {
        let reply = deliver(cluster, slot, &command, deadline).await?;
        let Reply::Done { shard } = reply else { return Err(unexpected(&reply)) };
        let covered = cluster.placement().slots_ever(shard).filter(|it| it.contains(&next));
        next = covered.ok_or_else(|| unexpected(&reply))?.end() + 1;
    }
    Ok(())
}

/// Repeats an idempotent command until the shard that has a slot replies. After an error, the
/// command may or may not have been applied.
pub(crate) async fn deliver(
    cluster: &impl Cluster,
    slot: Slot,
    command: &Command,
    deadline: Duration,
) -> Result<Reply, RequestError> {
    let mut backoff = Backoff::default();
    loop {
        let shard = cluster.placement().shard_of(slot);
        let result = exchange(cluster, shard, command.clone(), deadline).await;
        if !result.as_ref().is_err_and(is_transient) || !backoff.pause(cluster, deadline).await {
            return result;
        }
    }
}

/// Sends a command once.
pub(crate) async fn exchange(
    cluster: &impl Cluster,
    shard: ShardId,
    command: Command,
    deadline: Duration,
) -> Result<Reply, RequestError> {
    reply_of(shard, cluster.send(shard, command, deadline).await?)
}

pub(crate) fn reply_of(shard: ShardId, outcome: Outcome) -> Result<Reply, RequestError> {
    match outcome {
        Ok(reply) => Reply::decode(reply).map_err(RequestError::internal),
        Err(Rejected::Locked { .. }) => Err(RequestError::LockTimeout { shard }),
        Err(Rejected::TooMuch { .. }) => Err(RequestError::Busy { shard }),
        Err(Rejected::RequestIdReused { .. }) => Err(RequestError::RequestIdReused),
        Err(Rejected::Sealed { .. }) => Err(unavailable(shard, "it is being split")),
        Err(rejected) => Err(RequestError::internal(rejected)),
    }
}

/// Whether a failure can pass while this node keeps trying.
pub(crate) const fn is_transient(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Busy { .. }
            | RequestError::LockTimeout { .. }
            | RequestError::ShardUnavailable { .. }
            | RequestError::OutcomeUnknown { .. }
            | RequestError::DeadlineExceeded
    )
}

pub(crate) fn unavailable(shard: ShardId, cause: &str) -> RequestError {
    let reason = format!("{cause}; the request had no effect, so it is safe to retry");
    RequestError::ShardUnavailable { shard, reason }
}

pub(crate) fn unexpected(reply: &Reply) -> RequestError {
    RequestError::internal(format_args!("a transaction received the unexpected reply {reply:?}"))
}
