//! Checks the sums of the accounts in restored tables and clusters.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_client::Timestamp;

use super::accounts::{Accounts, TABLES};
use super::ledger::{Ledger, Sums, Tally};
use super::{Shared, TELLERS};
use crate::clients::Address;
use crate::cluster::Cluster;
use crate::example::connect;
use crate::gauges::{OPEN_TRANSACTIONS, until_zero};
use crate::pipelines::moments::{back_up, run};
use crate::retry::until_passed;

/// The backup after which the next moment is chosen.
pub(super) struct Restores {
    taken_at: Timestamp,
    completed: Instant,
    /// The number of transfers that were acknowledged when the backup was complete.
    acknowledged: usize,
}

impl Restores {
    /// Takes a backup.
    pub(super) async fn start(cluster: &Cluster, shared: &Shared) -> Result<Self> {
        let taken_at = until_passed(shared.patience, async || back_up(cluster).await).await?;
        Ok(Self { taken_at, completed: Instant::now(), acknowledged: shared.ledger.acknowledged() })
    }

    /// Takes another backup, and restores the tables from it and to a moment before it.
    pub(super) async fn check(&mut self, cluster: &Cluster, shared: &Shared) -> Result<()> {
        let ledger = &shared.ledger;
        // Some transfer must lie entirely between the backups.
        shared.until_above(Tally::Transfers, self.acknowledged + 2 * TELLERS).await?;
        let acknowledged = ledger.acknowledged();
        let requested = Instant::now();
        let earlier = std::mem::replace(self, Self::start(cluster, shared).await?);

        let sums = restore(cluster, shared, None).await?;
        ledger.check(sums, acknowledged).context("in the tables of the newest backup")?;
        ledger.add(Tally::TableRestores, 1);

        // At the timestamp of a decision, its other shards have not written their parts yet. The
        // slowest transfer is the most likely to have been interrupted by a fault.
        let moment = ledger.slowest(earlier.completed..requested, earlier.taken_at..self.taken_at);
        let moment = moment.context("no transfer has a timestamp between two backups")?;
        let sums = restore(cluster, shared, Some(moment)).await?;
        ledger.check_at(sums, moment).with_context(|| format!("in a restore to {moment:?}"))?;
        ledger.add(Tally::Moments, 1);
        Ok(())
    }
}

/// Restores copies of both tables, to a moment or from the newest backup, and returns their sums.
async fn restore(cluster: &Cluster, shared: &Shared, moment: Option<Timestamp>) -> Result<Sums> {
    let server = cluster.addresses().first().context("there is no node")?.http;
    let at = moment.map(|at| format!(" --at {}", at.as_micros())).unwrap_or_default();
    let options = format!("--backup-url backups --backup-key none --server {server}{at}");
    until_passed(2 * shared.patience, async || {
        // A failed attempt may leave its copies behind.
        let suffix = format!("_{}", rand::random::<u32>());
        for table in TABLES {
            run(cluster, &format!("backup restore {table} --as {table}{suffix} {options}")).await?;
        }
        let sums = Accounts::open(&shared.client, &suffix).await?.sums().await?;
        for table in TABLES {
            shared.client.drop_table(&format!("{table}{suffix}")).await?;
        }
        Ok(sums)
    })
    .await
}

/// Checks that a cluster without clients releases all locks, and then has whole transfers, including
/// the first `acknowledged`.
pub(crate) async fn audit_nodes(
    nodes: &[Address],
    ledger: &Ledger,
    acknowledged: usize,
    within: Duration,
) -> Result<()> {
    let read = async || Accounts::open(&connect(nodes).await?, "").await?.sums().await;
    // Only leaders report their locks, and a read waits until they are elected.
    until_passed(within, &read).await.context("cannot read the accounts")?;
    let addresses: Vec<_> = nodes.iter().map(|node| node.http).collect();
    until_zero(&addresses, &OPEN_TRANSACTIONS, within).await?;
    ledger.check(until_passed(within, &read).await?, acknowledged)
}
