//! Sends the commands of a spill to all shards, through failures and splits.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_shard::transactions::spills::{Round, SpillCommand, SpillId};
use breccia_shard::transactions::{PlacedStep, Reply, Request};
use breccia_types::{RequestError, ShardId};
use futures::future::join_all;

use crate::Cluster;
use crate::coordinator::Failure;
use crate::delivery::{Backoff, exchange, is_transient, unexpected};
use crate::groups::{Group, group_in_all};

/// Gives each shard its share of a round's steps. The round's own `shard` is ignored.
///
/// # Errors
/// The reason why a shard has declined or not confirmed its share. The spill then cannot continue.
pub async fn spill(
    cluster: &impl Cluster,
    mut round: Round,
    timeout: Duration,
) -> Result<(), RequestError> {
    let steps = std::mem::take(&mut round.steps);
    let share = |shard, steps| SpillCommand::Write(Round { shard, steps, ..round.clone() });
    send_to_all(cluster, &steps, share, timeout).await
}

/// Sends a command other than a round to all shards, and repeats it for as long as they are draining.
///
/// # Errors
/// The last error of a shard that has made no progress within the timeout.
pub async fn change_spill(
    cluster: &impl Cluster,
    command: SpillCommand,
    timeout: Duration,
) -> Result<(), RequestError> {
    send_to_all(cluster, &[], |_, _| command.clone(), timeout).await
}

/// Drains a committed spill in one shard.
///
/// # Errors
/// The first error of the shard. The call may be repeated.
pub async fn drain(
    cluster: &impl Cluster,
    shard: ShardId,
    id: SpillId,
    timeout: Duration,
) -> Result<(), RequestError> {
    complete(cluster, shard, SpillCommand::Drain(id), timeout).await.0
}

async fn send_to_all(
    cluster: &impl Cluster,
    steps: &[PlacedStep],
    command_for: impl Fn(ShardId, Vec<PlacedStep>) -> SpillCommand,
    timeout: Duration,
) -> Result<(), RequestError> {
    let mut done = BTreeSet::new();
    let mut backoff = Backoff::default();
    let mut deadline = cluster.elapsed() + timeout;
    loop {
        let mut groups = group_in_all(&cluster.placement(), steps);
        groups.retain(|group| !done.contains(&group.shard));
        let shards = Vec::from_iter(groups.iter().map(|group| group.shard));
        let send = |Group { shard, steps, .. }| {
            complete(cluster, shard, command_for(shard, steps), timeout)
        };
        let results = join_all(groups.into_iter().map(send)).await;
        let mut failure = None;
        for (shard, (result, has_progressed)) in shards.into_iter().zip(results) {
            if has_progressed {
                deadline = cluster.elapsed() + timeout;
            }
            match result {
                Ok(()) => drop(done.insert(shard)),
                Err(error) if is_transient(&error) => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        let Some(error) = failure else { return Ok(()) };
        if !backoff.pause(cluster, deadline).await {
            return Err(error);
        }
    }
}

/// Sends a command until the shard is done with it, or fails. Also returns whether it has drained
/// any rows.
async fn complete(
    cluster: &impl Cluster,
    shard: ShardId,
    command: SpillCommand,
    timeout: Duration,
) -> (Result<(), RequestError>, bool) {
    let command = Request::Spill(command).command(None);
    let mut has_progressed = false;
    loop {
        let result =
            match exchange(cluster, shard, command.clone(), cluster.elapsed() + timeout).await {
                Ok(Reply::Draining) => {
                    has_progressed = true;
                    continue;
                }
                Ok(Reply::Done { .. }) => Ok(()),
                Ok(reply) => Err(match Failure::of_reply(shard, &reply) {
                    Failure::Final(error)
                    | Failure::Rejected(error)
                    | Failure::Transient(error) => error,
                    Failure::Violated { violation, .. } => violation.into(),
                    Failure::Guard { .. } => unexpected(&reply),
                }),
                Err(error) => Err(error),
            };
        return (result, has_progressed);
    }
}
