//! Faults that last until they are healed, so that other things can happen in the meantime.

use anyhow::{Context, Result, bail, ensure};
use breccia_testkit::faults::Syncs;

use super::corrupt::damage;
use super::diagnosis::{DIAGNOSED_WITHIN, Diagnosis};
use super::fault::Fault;
use super::inject::Patience;
use super::plan::Step;
use super::retry::retry;
use crate::cluster::Cluster;

/// A fault whose nodes have been chosen.
pub(super) struct Lasting {
    pub(super) step: Step,
    /// The victim.
    pub(super) node: usize,
    /// The second node, for a fault that needs one.
    pub(super) other: usize,
    /// A node that the fault does not touch.
    pub(super) observer: usize,
    pub(super) diagnosis: Diagnosis,
}

impl Lasting {
    /// Prepares a fault while the cluster is healthy.
    pub(super) async fn new(cluster: &Cluster, step: Step, node: usize) -> Result<Self> {
        let other = step.other_node(node, cluster.len());
        let observer = (0..cluster.len()).find(|it| ![node, other].contains(it));
        let observer = observer.context("the fault requires at least three nodes")?;
        let diagnosis = Diagnosis {
            fault: step.fault,
            id: cluster.operator(node)?.id().await?,
            peer: cluster.peer(node)?,
            other: cluster.peer(other)?,
        };
        Ok(Self { step, node, other, observer, diagnosis })
    }

    /// Whether a node is the victim, or at the other end of its broken link.
    pub(super) fn affects(&self, node: usize) -> bool {
        let is_link = matches!(self.step.fault, Fault::Link | Fault::OneWayLink);
        node == self.node || (is_link && node == self.other)
    }

    pub(super) async fn begin(&self, cluster: &mut Cluster, patience: Patience) -> Result<()> {
        let Self { step, node, .. } = *self;
        match step.fault {
            Fault::Kill => cluster.kill(node).await,
            Fault::Terminate => cluster.terminate(node, patience.end).await,
            Fault::Pause => cluster.pause(node),
            Fault::Partition | Fault::OneWay | Fault::Link => {
                let cuts = step.cuts(node, cluster.len());
                cuts.into_iter().try_for_each(|(from, to)| cluster.cut(from, to))
            }
            Fault::OneWayLink => cluster.block_peer_port(node, self.other),
            Fault::Disk => cluster.fill_disk(node, step.fill()),
            Fault::SlowDisk => cluster.set_syncs(node, Syncs::Slow),
            Fault::HungDisk => cluster.set_syncs(node, Syncs::Hung),
            Fault::Corrupt => damage(cluster, self, patience).await,
            Fault::Wipe => {
                cluster.kill(node).await?;
                cluster.wipe(node)?;
                cluster.join(node, patience.ready).await
            }
            Fault::Clock => {
                cluster.kill(node).await?;
                cluster.set_clock(node, step.clock_ahead())?;
                cluster.start_node(node)?;
                cluster.until_ready(node, patience.ready).await
            }
            fault => bail!("{fault} is not a lasting fault"),
        }
    }

    /// Waits until `doctor` on `observer` names the fault. Returns whether it has a diagnosis.
    pub(super) async fn diagnose(&self, cluster: &Cluster, observer: usize) -> Result<bool> {
        let operator = cluster.operator(observer)?;
        match self.step.fault {
            // The new node has nothing wrong with it.
            Fault::Wipe => Ok(false),
            // The diagnosis was checked before the rebuild could start.
            Fault::Corrupt => Ok(true),
            _ => retry(DIAGNOSED_WITHIN, || self.diagnosis.check(&operator)).await.map(|()| true),
        }
    }

    /// Fails unless every shard has a leader other than the victim.
    pub(super) async fn check_leaders_moved(&self, cluster: &Cluster) -> Result<()> {
        for shard in cluster.operator(self.observer)?.shards().await? {
            ensure!(!shard.leader.is_empty(), "{} has no leader", shard.name);
            ensure!(shard.leader != self.diagnosis.id, "node {} leads {}", self.node, shard.name);
        }
        Ok(())
    }

    /// Removes the cause of the fault. The caller then starts the nodes that are down.
    pub(super) async fn heal(&self, cluster: &mut Cluster) -> Result<()> {
        let node = self.node;
        match self.step.fault {
            Fault::Pause if cluster.is_started(node) => cluster.resume(node),
            Fault::Partition | Fault::OneWay | Fault::Link => cluster.mend_network(),
            Fault::OneWayLink => cluster.unblock_peer_port(node, self.other),
            Fault::Disk => cluster.empty_disk(node),
            Fault::SlowDisk | Fault::HungDisk => cluster.set_syncs(node, Syncs::Normal),
            Fault::Clock => {
                cluster.set_clock(node, 0)?;
                cluster.kill(node).await
            }
            _ => Ok(()),
        }
    }
}
