//! Clusters whose nodes are in zones, and whose shards have three replicas however many nodes there
//! are. [`Cluster::until_whole`] does not apply to them, because it expects a replica on every node.

use anyhow::{Result, bail};

use super::{Cluster, ClusterConfig};
use crate::process::Signal;

impl Cluster {
    /// Prepares a cluster without starting a node. The nodes are assigned to the zones in turn, and
    /// join the first node.
    ///
    /// # Errors
    /// If the directories or disks cannot be created.
    pub fn prepare_in_zones(config: ClusterConfig, zones: &[&str]) -> Result<Self> {
        let mut cluster = Self::set_up(config, &[])?;
        for (node, zone) in cluster.nodes.iter_mut().zip(zones.iter().cycle()) {
            node.zone = Some((*zone).to_owned());
        }
        Ok(cluster)
    }

    /// Returns the numbers of the nodes in a zone, whether or not they are running.
    #[must_use]
    pub fn nodes_in(&self, zone: &str) -> Vec<usize> {
        let nodes = self.nodes.iter().filter(|node| node.zone.as_deref() == Some(zone));
        nodes.map(|node| node.number).collect()
    }

    /// Kills all nodes of a zone at the same moment, and waits until they have exited.
    ///
    /// # Errors
    /// If one of them was not running.
    pub async fn kill_zone(&mut self, zone: &str) -> Result<()> {
        let numbers = self.nodes_in(zone);
        for &number in &numbers {
            let node = self.node(number)?;
            if let Some(how) = node.ended_by_itself() {
                bail!("node {number} exited before it was killed: {how}");
            }
            node.signal(Signal::KILL)?;
        }
        for number in numbers {
            self.node(number)?.kill().await?;
        }
        Ok(())
    }
}
