//! Restores the counters to moments between two backups, and compares them with the record of their
//! feed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use breccia_client::Timestamp;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

use super::feed::TABLE;
use super::record::Record;
use crate::cluster::Cluster;
use crate::nemesis::output;
use crate::retry::until_passed;

/// The state of the checks of `backup export --at`.
pub(super) struct Moments {
    /// The time of the last backup, and how often the feed had restarted by then.
    last: Option<(Timestamp, u32)>,
    random: StdRng,
    restored: u32,
    rejected: u32,
}

impl Moments {
    pub(super) const fn new(random: StdRng) -> Self {
        Self { last: None, random, restored: 0, rejected: 0 }
    }

    /// Takes a backup, and checks moments since the one of the last call. The record must have been
    /// updated since the last recovery, so that its initial copy precedes the backup.
    pub(super) async fn check(
        &mut self,
        cluster: &Cluster,
        record: &mut Record,
        within: Duration,
    ) -> Result<()> {
        let later = until_passed(within, async || back_up(cluster).await).await?;
        record.update(within).await?;
        let Some((earlier, restarts)) = self.last.replace((later, record.restarts)) else {
            return Ok(());
        };
        if restarts != record.restarts {
            self.rejected += 1;
            return match export(cluster, later.saturating_sub(Duration::from_micros(1))).await {
                Err(error) if format!("{error:#}").contains("restarted") => Ok(()),
                other => bail!("a restore across a recovery was not rejected: {other:?}"),
            };
        }
        let timestamps = record.timestamps_between(earlier, later);
        // The changes next to a backup are the most likely to be missed or applied twice.
        let edge = if self.random.random() { timestamps.first() } else { timestamps.last() };
        for change in edge.into_iter().chain(timestamps.choose(&mut self.random)) {
            let moment =
                change.saturating_sub(Duration::from_micros(self.random.random_range(0..2)));
            let (found, expected) = (export(cluster, moment).await?, record.counters_at(moment));
            let expected = expected.values();
            ensure!(
                found == expected,
                "at {moment:?}, the feed has {expected:?}, but the restore has {found:?}"
            );
            self.restored += 1;
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        let Self { restored, rejected, .. } = self;
        format!(
            "{restored} restores to a moment agreed with the feed, and {rejected} across a \
             recovery were rejected"
        )
    }
}

/// Takes a backup, and returns its time.
pub(crate) async fn back_up(cluster: &Cluster) -> Result<Timestamp> {
    let server = cluster.addresses().first().context("there is no node")?.http.to_string();
    let backup = run(cluster, &format!("backup now --json --server {server}")).await?;
    let taken_at = serde_json::from_str::<Value>(&backup)?.get("taken_at_micros").cloned();
    let taken_at = taken_at.as_ref().and_then(Value::as_i64).context("the backup has no time")?;
    Ok(Timestamp::from_micros(taken_at))
}

async fn export(cluster: &Cluster, moment: Timestamp) -> Result<BTreeMap<Bytes, i64>> {
    let (store, at) = ("--backup-url backups --backup-key none", moment.as_micros());
    let rows =
        run(cluster, &format!("backup export {TABLE} --at {at} --format csv {store}")).await?;
    let counter = |line: &str| {
        let mut fields = line.split(',');
        Some((fields.next()?.to_owned().into(), fields.next()?.parse().ok()?))
    };
    let lines = rows.lines().skip(1);
    lines.map(|line| counter(line).with_context(|| format!("{line:?} is not a counter"))).collect()
}

/// Runs a command of the nodes' binary, whose arguments are separated by spaces.
pub(crate) async fn run(cluster: &Cluster, line: &str) -> Result<String> {
    output(&cluster.config().binary, cluster.folder(), &line.split(' ').collect::<Vec<_>>()).await
}
