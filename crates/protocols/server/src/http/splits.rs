//! Splits of shards, as the messages that gRPC sends and REST writes as JSON.

use breccia_api::v1;
use breccia_types::RequestError;

use super::app::App;
use super::maintenance::parse_shard;

pub(super) async fn split(
    app: &App,
    request: v1::SplitRequest,
) -> Result<v1::SplitResponse, RequestError> {
    let at = request.at.map(|slot| u16::try_from(slot).unwrap_or(u16::MAX));
    let outcome = app.node.splits().split(parse_shard(&request.shard)?, at).await?;
    let children = outcome.children.iter().zip(outcome.slots).map(|(shard, (first, last))| {
        v1::NewShard { shard: shard.to_string(), slot_first: first.into(), slot_last: last.into() }
    });
    Ok(v1::SplitResponse {
        shard: outcome.parent.to_string(),
        children: children.collect(),
        disk_bytes: outcome.bytes,
        pause_micros: u64::try_from(outcome.pause.as_micros()).unwrap_or(u64::MAX),
    })
}

pub(super) async fn set_policy(
    app: &App,
    request: v1::SplitPolicyRequest,
) -> Result<v1::SplitStatusResponse, RequestError> {
    let mut policy = app.node.splits().split_policy().await?;
    if let Some(bytes) = request.above_bytes {
        policy.above_bytes = (bytes > 0).then_some(bytes);
    }
    policy.shards_min = request.shards.unwrap_or(policy.shards_min);
    app.node.splits().set_split_policy(policy).await?;
    status(app).await
}

pub(super) async fn status(app: &App) -> Result<v1::SplitStatusResponse, RequestError> {
    let status = app.node.splits().split_status().await?;
    let blocked = status.blocked.into_iter().map(|blocked| v1::BlockedSplit {
        shard: blocked.shard.to_string(),
        reason: blocked.reason,
        advice: blocked.advice,
    });
    Ok(v1::SplitStatusResponse {
        shards: u32::try_from(status.shards).unwrap_or(u32::MAX),
        shards_requested: status.policy.shards_min,
        above_bytes: status.policy.above_bytes,
        unfinished: status.unfinished.iter().map(ToString::to_string).collect(),
        blocked: blocked.collect(),
    })
}
