//! Damages a data file of a running node, and waits for the replica to be rebuilt.

use anyhow::{Context, Result, ensure};
use breccia_testkit::data::random_bytes;
use breccia_testkit::faults::Operator;

use super::diagnosis::DIAGNOSED_WITHIN;
use super::inject::Patience;
use super::lasting::Lasting;
use super::retry::retry;
use super::shards::{shard_with, write};
use crate::cluster::Cluster;

/// The size of the row that is damaged. Its value does not compress, so it can be found in a file.
const ROW_BYTES: usize = 64 << 10;
const PATTERN_BYTES: usize = 32;

/// Damages a live file of a data shard or of the meta shard on the victim, and runs `check` until
/// `doctor` names the damage.
///
/// A small replica is rebuilt too quickly for `doctor` to see the damage reliably. Another node is
/// therefore down until then, which postpones the rebuild.
pub(super) async fn damage(
    cluster: &mut Cluster,
    fault: &Lasting,
    patience: Patience,
) -> Result<()> {
    let is_meta = fault.step.form.is_multiple_of(3);
    match is_meta {
        true => damage_meta(cluster, fault).await?,
        false => damage_row(cluster, fault, patience).await?,
    }
    cluster.start_node(fault.other)?;
    cluster.until_ready(fault.other, patience.ready).await?;
    // A node cannot start from a damaged replica of the meta shard, and the caller may restart it.
    if is_meta { until_rebuilt(cluster, fault, patience).await } else { Ok(()) }
}

async fn damage_meta(cluster: &mut Cluster, fault: &Lasting) -> Result<()> {
    let operator = cluster.operator(fault.observer)?;
    cluster.kill(fault.other).await?;
    retry(DIAGNOSED_WITHIN, || async {
        ensure!(cluster.damage_meta(fault.node)?, "the meta shard has no data file");
        check_and_diagnose(&operator, "meta", fault).await
    })
    .await
}

async fn damage_row(cluster: &mut Cluster, fault: &Lasting, patience: Patience) -> Result<()> {
    let operator = cluster.operator(fault.observer)?;
    let key = format!("damaged-{}", fault.step.form);
    // The value must differ from those of earlier faults, which may still be in other shards.
    let value = random_bytes(rand::random(), ROW_BYTES);
    let pattern: Vec<u8> = value.iter().skip(ROW_BYTES / 2).take(PATTERN_BYTES).copied().collect();
    write(cluster, &key, &value, patience.writable).await?;
    retry(patience.writable, || async {
        operator.compact("redis", &shard_with(&operator, &key).await?).await?;
        ensure!(cluster.has_in_data_file(fault.node, &pattern)?, "{key} is in no data file");
        Ok(())
    })
    .await?;

    cluster.kill(fault.other).await?;
    retry(DIAGNOSED_WITHIN, || async {
        let shard = shard_with(&operator, &key).await?;
        // This is repeated because a running compaction may replace the file with an intact one.
        cluster.damage(fault.node, &pattern)?;
        check_and_diagnose(&operator, &shard, fault).await
    })
    .await
}

async fn check_and_diagnose(operator: &Operator, shard: &str, fault: &Lasting) -> Result<()> {
    let checked = operator.check(shard).await.map_err(|error| error.to_string());
    fault.diagnosis.check(operator).await.with_context(|| format!("check gave {checked:?}"))
}

/// Waits until every shard has an intact and equal replica on every node.
pub(super) async fn until_rebuilt(
    cluster: &Cluster,
    fault: &Lasting,
    patience: Patience,
) -> Result<()> {
    retry(patience.whole, || check_all(cluster, fault.observer)).await
}

/// Checks all shards, because a split may have passed the damaged file on.
pub(crate) async fn check_all(cluster: &Cluster, observer: usize) -> Result<()> {
    let operator = cluster.operator(observer)?;
    for shard in operator.shards().await? {
        let check = operator.check(&shard.name).await?;
        let is_intact = check.equal && check.replicas.len() == cluster.len();
        ensure!(is_intact, "{} lacks an intact replica: {check:?}", shard.name);
    }
    Ok(())
}
