//! Tests `safe-to-stop` by acting on its answers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;

use super::lasting::Lasting;
use super::retry::retry;
use super::shards::{data_shards, write_each};
use crate::cluster::Cluster;

/// How much of the cluster's advice to operators was checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdviceCounts {
    /// How often `safe-to-stop` said yes, and every shard accepted a write without that node.
    pub yes: usize,
    /// How often `safe-to-stop` said no during a fault, and yes once the fault was healed.
    pub no: usize,
    /// How often `doctor` named the node and the cause of a fault.
    pub diagnoses: usize,
}

/// Asks about every node, kills one that is said to be safe to stop, and writes to every shard.
/// Returns the nodes for which the answer was no.
pub(super) async fn stop_if_safe(
    cluster: &mut Cluster,
    faults: &[Lasting],
    within: Duration,
    counts: &mut AdviceCounts,
) -> Result<Vec<usize>> {
    // The healthiest nodes come first, because a wrong yes for them does the most harm.
    let mut nodes: Vec<usize> = (0..cluster.len()).collect();
    nodes.sort_by_key(|node| {
        (faults.iter().any(|it| it.node == *node), faults.iter().any(|it| it.affects(*node)))
    });
    let operator = &cluster.operator(*nodes.first().context("there are no nodes")?)?;
    let peers = nodes.iter().map(|node| cluster.peer(*node)).collect::<Result<Vec<_>>>()?;
    let asking =
        peers.into_iter().map(|peer| retry(within, move || operator.is_safe_to_stop(peer)));
    let listing = retry(within, || data_shards(operator));
    let (answers, shards) = tokio::try_join!(try_join_all(asking), listing)
        .context("cannot ask whether the nodes are safe to stop")?;
    let (safe, needed): (Vec<_>, Vec<_>) = nodes.into_iter().zip(answers).partition(|it| it.1);
    if let Some(&(node, _)) = safe.first() {
        cluster.kill(node).await?;
        let written = write_each(cluster, &shards, within).await;
        written.with_context(|| format!("node {node} was stopped after safe-to-stop said yes"))?;
        counts.yes += 1;
    }
    Ok(needed.into_iter().map(|(node, _)| node).collect())
}

/// Waits for a yes in a healed cluster. Without this check, always saying no would pass.
pub(super) async fn until_safe(cluster: &Cluster, node: usize, within: Duration) -> Result<()> {
    let (operator, peer) = (cluster.operator(node)?, cluster.peer(node)?);
    retry(within, || async {
        let is_safe = operator.is_safe_to_stop(peer).await?;
        ensure!(is_safe, "safe-to-stop says no for node {node}, although the fault is healed");
        Ok(())
    })
    .await
}
