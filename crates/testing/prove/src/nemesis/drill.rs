//! Holds one fault or two at once, and checks what the cluster tells an operator meanwhile.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, sleep_until};

use super::advice::{AdviceCounts, stop_if_safe, until_safe};
use super::corrupt::until_rebuilt;
use super::fault::Fault;
use super::inject::{Happened, PROBE_FOR, Patience, until_well, victim};
use super::lasting::Lasting;
use super::plan::Incident;
use super::retry::retry;
use crate::cluster::Cluster;
use crate::workload::Workload;

/// How long the cluster gets to notice a fault whose diagnosis cannot be awaited. `safe-to-stop`
/// cannot account for a fault before then.
const NOTICED_WITHIN: Duration = Duration::from_secs(6);
const SLOW_DISK_NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// Carries out an [`Incident`] of lasting faults.
pub(crate) struct Drill<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) workload: &'a mut Workload,
    pub(crate) patience: Patience,
    pub(crate) counts: &'a mut AdviceCounts,
}

impl Drill<'_> {
    /// Injects the faults, heals them, and waits until the cluster is healthy. The result describes
    /// the first fault. If `safe-to-stop` is tested, its gap covers only the time before that.
    pub(crate) async fn run(mut self, incident: Incident) -> Result<Happened> {
        let node = victim(self.cluster, incident.first.victim).await;
        let mut faults = vec![Lasting::new(self.cluster, incident.first, node).await?];
        if let Some(second) = incident.second {
            let mut chosen = victim(self.cluster, second.victim).await;
            // Two faults of one node's process and disk, or two of its links, would mask each other.
            if chosen == node
                && second.fault.needs_network() == incident.first.fault.needs_network()
            {
                chosen = second.other_node(node, self.cluster.len());
            }
            faults.push(Lasting::new(self.cluster, second, chosen).await?);
        }
        self.workload.forget_gaps();
        let begun = self.begin(&faults).await;
        let gap_before_stop = incident.tests_stop.then(|| self.workload.longest_gap());
        let needed = match begun {
            Ok(()) if incident.tests_stop => {
                stop_if_safe(self.cluster, &faults, self.patience.writable, self.counts).await
            }
            begun => begun.map(|()| Vec::new()),
        };
        let healed = self.heal(&faults, needed.as_deref().unwrap_or_default()).await;
        let names = faults.iter().map(|it| format!("{} on node {}", it.step.fault, it.node));
        let names = names.collect::<Vec<_>>().join(" and ");
        needed.and(healed).with_context(|| format!("fault {names}"))?;
        let gap = gap_before_stop.unwrap_or_else(|| self.workload.longest_gap());
        Ok(Happened { fault: incident.first.fault, node, gap })
    }

    async fn begin(&mut self, faults: &[Lasting]) -> Result<()> {
        let Some(first) = faults.first() else { return Ok(()) };
        let start = Instant::now();
        first.begin(self.cluster, self.patience).await?;
        if first.step.fault == Fault::Corrupt {
            // Until now a second node was down, so the shard was not promised a majority.
            self.workload.forget_gaps();
        }
        self.counts.diagnoses += usize::from(first.diagnose(self.cluster, first.observer).await?);
        if let Some(second) = faults.get(1) {
            return self.overlap(first, second).await;
        }
        if let Some(within) = first.step.fault.leaders_move_within() {
            let left = within.saturating_sub(start.elapsed());
            let moved = retry(left, || first.check_leaders_moved(self.cluster)).await;
            moved.with_context(|| format!("the leaders did not move within {within:?}"))?;
        }
        sleep_until(start + first.step.hold).await;
        Ok(())
    }

    async fn overlap(&mut self, first: &Lasting, second: &Lasting) -> Result<()> {
        let end = Instant::now() + second.step.hold;
        second.begin(self.cluster, self.patience).await?;
        let mut nodes = 0..self.cluster.len();
        let is_masked = nodes.clone().any(|node| first.affects(node) && second.affects(node));
        match nodes.find(|node| !first.affects(*node) && !second.affects(*node)) {
            // A disk is slow only in comparison with the others, which the first fault may prevent.
            _ if second.step.fault == Fault::SlowDisk => sleep(SLOW_DISK_NOTICED_WITHIN).await,
            Some(observer) if !is_masked => {
                self.counts.diagnoses +=
                    usize::from(second.diagnose(self.cluster, observer).await?);
            }
            _ => sleep(NOTICED_WITHIN).await,
        }
        sleep_until(end).await;
        Ok(())
    }

    /// Heals the faults. `needed` are the nodes that were not safe to stop during them.
    async fn heal(&mut self, faults: &[Lasting], needed: &[usize]) -> Result<()> {
        let mut healed = Ok(());
        for fault in faults {
            self.workload.probe(fault.node, PROBE_FOR);
            healed = healed.and(fault.heal(self.cluster).await);
        }
        for node in 0..self.cluster.len() {
            if !self.cluster.is_started(node) {
                self.cluster.start_node(node)?;
            }
        }
        healed?;
        if let Some(fault) = faults.iter().find(|it| it.step.fault == Fault::Corrupt) {
            until_rebuilt(self.cluster, fault, self.patience).await?;
        }
        until_well(self.cluster, self.workload, self.patience).await?;
        for node in needed {
            until_safe(self.cluster, *node, self.patience.whole).await?;
            self.counts.no += 1;
        }
        Ok(())
    }
}
