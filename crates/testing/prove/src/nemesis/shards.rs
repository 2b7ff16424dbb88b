//! Addresses the shards that exist now. The workload knows only those from before any split.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_api::v1::Shard;
use breccia_testkit::faults::Operator;
use futures::future::{select_ok, try_join_all};
use hyper::Request;

use super::retry::retry;
use super::rows::Rows;
use crate::cluster::Cluster;
use crate::workload::slot_of;

/// Long enough for a write whose majority includes a slow disk.
const WRITE_DEADLINE: Duration = Duration::from_secs(10);

pub(super) async fn data_shards(operator: &Operator) -> Result<Vec<Shard>> {
    let mut shards = operator.shards().await?;
    shards.retain(|shard| shard.name != "meta");
    ensure!(!shards.is_empty(), "the node lists no data shards");
    Ok(shards)
}

/// Returns the name of the shard that holds a Redis key.
pub(super) async fn shard_with(operator: &Operator, key: &str) -> Result<String> {
    let found = data_shards(operator).await?.into_iter().find(|shard| holds(shard, key));
    Ok(found.with_context(|| format!("no shard holds {key}"))?.name)
}

fn holds(shard: &Shard, key: &str) -> bool {
    (shard.slot_first..=shard.slot_last).contains(&slot_of(key))
}

/// Writes a key in each of the shards.
pub(super) async fn write_each(
    cluster: &Cluster,
    shards: &[Shard],
    within: Duration,
) -> Result<()> {
    let writes = shards.iter().map(|shard| async move {
        let mut keys = (0..u32::MAX).map(|number| format!("after-stop-{number}"));
        let key = keys.find(|key| holds(shard, key)).context("a shard has no slots")?;
        let written = write(cluster, &key, b"written", within).await;
        written.with_context(|| format!("{} accepts no write", shard.name))
    });
    try_join_all(writes).await.map(drop)
}

/// Writes a Redis key through all nodes at once, until one of them acknowledges it.
pub(super) async fn write(
    cluster: &Cluster,
    key: &str,
    value: &[u8],
    within: Duration,
) -> Result<()> {
    let targets = &cluster.targets(WRITE_DEADLINE);
    let through = |node| async move {
        let request = Request::put(format!("/v1/tables/redis/rows/{key}"));
        let status = Rows::ask(targets, node, request, value.to_vec()).await;
        let status = status.with_context(|| format!("node {node} does not respond"))?;
        ensure!(status == 200, "node {node} responds with status {status}");
        Ok(())
    };
    let attempts = (0..cluster.len()).map(|node| Box::pin(retry(within, move || through(node))));
    select_ok(attempts).await.map(drop)
}
